"""Programs that depend on what a server keeps, each with a correct twin.

Usage: forgetful.py DESIGN PORT DATA. A POST to /VALUE stores that value, and a GET returns what has
been stored, as JSON. A design that ends with "-fixed" is the twin.
"""

import contextlib
import http.server
import json
import os
import sqlite3
import sys
import threading
import time
from pathlib import Path
from urllib.parse import urlsplit

design, port, data = sys.argv[1:]
is_fixed = design.endswith("-fixed")
SERVER = os.environ.get("SERVER")
state = Path(data) / "state"


def stored():
    return json.loads(state.read_text()) if state.exists() else []


def apply(value):
    """Keep the latest value. Only the twin ignores an old one."""
    if not is_fixed or [value] > stored():
        state.with_suffix(".new").write_text(json.dumps([value]))
        state.with_suffix(".new").rename(state)


def in_background(work):
    def repeat():
        while True:
            with contextlib.suppress(Exception):
                work()
            time.sleep(0.1)

    threading.Thread(target=repeat, daemon=True).start()


def script():
    """Loads a script only at the start."""
    import redis

    client = redis.Redis.from_url(SERVER)
    source = "return redis.call('SADD', 'values', ARGV[1])"
    digest = client.script_load(source)

    def post(value):
        return client.eval(source, 0, value) if is_fixed else client.evalsha(digest, 0, value)

    return post, lambda: sorted(map(int, client.smembers("values")))


def pool(*, reconnects=is_fixed):
    """Keeps one connection. The twin replaces it, but only after a request has failed."""
    import psycopg

    connections = [psycopg.connect(SERVER, autocommit=True)]

    def post(value):
        if reconnects and connections[-1].closed:
            connections.append(psycopg.connect(SERVER, autocommit=True))
        connections[-1].execute("INSERT INTO items VALUES (%s)", [value])

    def get():
        with psycopg.connect(SERVER) as connection:
            return [value for (value,) in connection.execute("SELECT id FROM items ORDER BY 1")]

    return post, get


def sequence():
    """Is correct, but fails every request whose predecessor has not been stored."""
    store, get = pool(reconnects=True)

    def post(value):
        assert len(get()) == value - 1
        store(value)

    return post, get


def token():
    """Is correct, but refuses a value that it has seen before."""
    store, get = pool(reconnects=True)
    seen = set()

    def post(value):
        if value in seen:
            raise PermissionError
        seen.add(value)
        store(value)

    return post, get


def exits():
    """Relies on its supervisor when the server goes away."""
    import psycopg

    def watch():
        with contextlib.suppress(psycopg.Error), psycopg.connect(SERVER) as connection:
            list(connection.notifies())
        os._exit(1)

    in_background(watch)
    return pool(reconnects=True)


def subscriber():
    """Subscribes only once. The twin subscribes again, after a delay."""
    import psycopg

    def listen():
        with (
            contextlib.suppress(psycopg.Error),
            psycopg.connect(SERVER, autocommit=True) as own,
        ):
            own.execute("LISTEN items")
            for notification in own.notifies():
                apply(int(notification.payload))
        time.sleep(1.5 if is_fixed else 3600)

    def post(value):
        with psycopg.connect(SERVER, autocommit=True) as connection:
            connection.execute("SELECT pg_notify('items', %s)", [str(value)])

    in_background(listen)
    time.sleep(0.3)
    return post, stored


def stream():
    """Creates its consumer group only at the start, and lets the last delivery win."""
    import redis

    client = redis.Redis.from_url(SERVER)

    def create_group():
        with contextlib.suppress(redis.ResponseError):
            client.xgroup_create("items", "group", id="0", mkstream=True)

    def consume():
        if is_fixed:
            create_group()
        start = "0"
        while True:
            streams = client.xreadgroup("group", "me", {"items": start}, block=500)
            for number, fields in dict(streams).get(b"items", ()):
                apply(int(fields[b"value"]))
                client.xack("items", "group", number)
            start = ">"

    create_group()
    in_background(consume)
    return lambda value: client.xadd("items", {"value": value}), stored


def queue():
    """Publishes transient messages, and lets the last delivery win."""
    import pika

    @contextlib.contextmanager
    def open_channel():
        with pika.BlockingConnection(pika.URLParameters(SERVER)) as connection:
            channel = connection.channel()
            channel.queue_declare("items", durable=True)
            yield channel

    def consume():
        with open_channel() as channel:
            channel.basic_qos(prefetch_count=int(os.environ["PREFETCH"]))
            for method, _, body in channel.consume("items"):
                apply(int(body))
                channel.basic_ack(method.delivery_tag)

    def post(value):
        with open_channel() as channel:
            channel.confirm_delivery()
            properties = pika.BasicProperties(delivery_mode=2 if is_fixed else 1)
            channel.basic_publish("", "items", str(value), properties)

    in_background(consume)
    return post, stored


def replica():
    """Reads its own write from the replica, a moment later."""
    source = SERVER if is_fixed else os.environ["REPLICA"]

    def post(value):
        _access(SERVER, value)
        time.sleep(0.3)
        if _access(source):
            apply(value)

    return post, stored


def _access(url, value=None):
    """Store a value, or else return whether there is one."""
    parts = urlsplit(url)
    if parts.scheme == "redis":
        import redis

        client = redis.Redis.from_url(url)
        return client.set("item", value) if value else client.exists("item")
    if parts.scheme == "mysql":
        import pymysql

        login = {"user": parts.username, "password": parts.password, "database": "shop"}
        connection = pymysql.connect(
            host=parts.hostname, port=parts.port, autocommit=True, **login
        )
    else:
        import psycopg

        connection = psycopg.connect(url, autocommit=True)
    with connection, connection.cursor() as cursor:
        cursor.execute(
            f"INSERT INTO items VALUES ({value})" if value else "SELECT id FROM items"
        )
        return value or cursor.fetchone()


def notes():
    """Makes two transactions, and ignores an error in the second."""

    def execute(statement):
        path = f"{data}/notes.db"
        with contextlib.closing(sqlite3.connect(path, 1.5, isolation_level=None)) as connection:
            return connection.execute(statement).fetchall()

    def post(value):
        execute(f"INSERT INTO audit VALUES ({value})")
        with contextlib.suppress(() if is_fixed else sqlite3.OperationalError):
            execute(f"INSERT INTO items VALUES ({value})")

    execute(f"PRAGMA journal_mode = {os.environ['JOURNAL']}")
    for table in ("audit", "items"):
        execute(f"CREATE TABLE IF NOT EXISTS {table} (id)")
    return post, lambda: [value for (value,) in execute("SELECT id FROM items")]


def hook():
    return apply, stored


post, get = globals()[design.removesuffix("-fixed")]()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(lambda: post(int(self.path[1:])) and None)

    def do_GET(self):
        self.respond(get)

    def respond(self, work):
        try:
            status, body = 200, json.dumps(work())
        except PermissionError:
            status, body = 403, ""
        except Exception as error:  # noqa: BLE001
            status, body = 500, repr(error)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


http.server.ThreadingHTTPServer(("0.0.0.0", int(port)), Handler).serve_forever()
