"""Actions on each kind of server, with a bug or without. Usage: stores.py CASE URL wrong|right."""

import json
import os
import sys
import time
from urllib.parse import urlsplit

EMAIL = "ann@example.com"
TOKENS = [f"{os.getpid()}x{number}" for number in range(2)]


def postgres(url, is_right):
    """Debit an account in a partition. The wrong version loses a concurrent debit."""
    import psycopg

    while time.process_time() < 1.2:  # a race must not take a slow start for a wait
        pass
    with psycopg.connect(url) as db:
        lock = "FOR UPDATE" if is_right else ""
        (body,) = db.execute(f"SELECT body FROM accounts {lock}").fetchone()
        body = {"cents": body["cents"] - 1000, "at": TOKENS[0], "by": EMAIL}
        db.execute("UPDATE accounts SET body = %s", [json.dumps(body)])


def mysql(url, is_right):
    import pymysql

    parts = urlsplit(url)
    login = {"user": parts.username, "password": parts.password or "", "database": "app"}
    with pymysql.connect(host=parts.hostname, port=parts.port, autocommit=True, **login) as db:
        guard = "WHERE cents = 25000" if is_right else ""
        db.cursor().execute(f"UPDATE accounts SET cents = cents - 1000, token = uuid() {guard}")


def redis(url, is_right):
    from redis import from_url
    from redis.backoff import NoBackoff
    from redis.retry import Retry

    client = from_url(url, retry=Retry(NoBackoff(), 0))
    name = f"order:{TOKENS[0] if is_right else TOKENS.pop()}"
    client.hset(name, mapping={"status": "new", "email": EMAIL})


if __name__ == "__main__":
    case, url, version = sys.argv[1:]
    try:
        globals()[case](url, version == "right")
    except Exception:  # noqa: BLE001 - each driver has its own errors
        globals()[case](url, version == "right")
else:
    import splitbrain as sb

    POSTGRES = """CREATE TABLE accounts (id int PRIMARY KEY, body jsonb) PARTITION BY HASH (id);
        CREATE TABLE even PARTITION OF accounts FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE odd PARTITION OF accounts FOR VALUES WITH (MODULUS 2, REMAINDER 1);
        INSERT INTO accounts VALUES (1, jsonb_build_object('cents', 25000))"""
    MYSQL = """CREATE DATABASE IF NOT EXISTS app;
        CREATE TABLE app.accounts (id int PRIMARY KEY, cents int, token text);
        INSERT INTO app.accounts VALUES (1, 25000, uuid())"""
    LOGIN = [
        "-h",
        "{db.host}",
        "-P",
        "{db.port}",
        "-u",
        "{db.user}",
        "--password={db.password}",
    ]
    SERVICES = {
        "postgres": sb.Service("postgres", setup=["psql", "{db}", "-c", POSTGRES]),
        "mysql": sb.Service("mysql", setup=["mysql", *LOGIN, "-e", MYSQL]),
        "redis": sb.Service("redis"),
    }
    SYSTEMS = {f"{case}-app": sb.Stack({"db": service}) for case, service in SERVICES.items()}
