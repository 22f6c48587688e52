"""The sweeps that ``test_hidden_writes.py`` runs."""

import contextlib
import itertools
import time
from pathlib import Path
from urllib.request import urlopen

import psycopg
import pymysql
import pytest
import redis

import splitbrain as sb

ATTEMPTS = itertools.count(1)
FUNCTIONS = {
    "postgres": "LANGUAGE sql AS 'INSERT INTO payments VALUES (1) RETURNING 1'",
    "mariadb": "DETERMINISTIC BEGIN INSERT INTO payments VALUES (1); RETURN 1; END",
}


def timer(delay="", **settings):
    web = sb.Service(
        command=f"{{python}} timer.py {{port}} {{cache.port}} {{cache.password}} {delay}"
    )
    stack = sb.Stack(
        {"cache": sb.Service("redis"), "web": web}, directory=Path(__file__).parent
    )
    return pytest.mark.sweep(
        stack, nemesis="lost-reply", recovery_s=1, max_faults=1, **settings
    )


def visit(sweep, delay=""):
    urlopen(f"{sweep.url('web')}/{delay}", timeout=20).close()


def check_count(sweep, most):
    with redis.Redis.from_url(sweep.url("cache")) as cache:
        sweep.eventually(lambda: int(cache.get("count") or 0) <= most)


@timer(depth="writes")
def test_deferred(sweep):
    visit(sweep, 0.5)
    time.sleep(0 if next(ATTEMPTS) <= 3 else 1.5)
    sweep.act(lambda: visit(sweep))
    check_count(sweep, 1)


@timer(depth="writes")
def test_renumbered(sweep):
    """The action's write becomes the first one just after the fault has struck the first one."""
    visit(sweep, 0.5)
    time.sleep(0 if next(ATTEMPTS) <= 4 else 1.5)
    sweep.act(lambda: visit(sweep, 1.0))
    check_count(sweep, 2)


@timer(depth="writes")
def test_vanished(sweep):
    """The preparation always writes before the action, so it does not explain the missing write."""
    visit(sweep, 0.5)
    time.sleep(1.5)
    sweep.act(lambda: visit(sweep, 0.5 if next(ATTEMPTS) <= 3 else ""))
    check_count(sweep, 2)


@pytest.mark.parametrize(
    "most",
    [
        pytest.param(1, marks=timer(2.3), id="prelude"),
        pytest.param(1, marks=timer(4.2), id="watch"),
        pytest.param(2, marks=timer(2.3), id="tolerated"),
    ],
)
def test_late(sweep, most):
    time.sleep(5)  # the write always precedes the action
    sweep.act(lambda: visit(sweep))
    check_count(sweep, most)


def database(system):
    stack = sb.Stack({"db": sb.Service(system)})
    return pytest.param(
        system, marks=pytest.mark.sweep(stack, depth="writes", nemesis="lost-reply")
    )


@pytest.mark.parametrize("system", [database("postgres"), database("mariadb")])
def test_view(sweep, system):
    """Of all these queries, only the seven of ``receipt`` get a fault."""
    login = {field: sweep.url(f"db.{field}") for field in ("host", "user", "password")}
    login |= {"port": int(sweep.url("db.port")), "autocommit": True}
    if system == "postgres":
        connection = psycopg.connect(**login, dbname="postgres")
    else:
        connection = pymysql.connect(**login)
        connection.query("CREATE DATABASE shop")
        connection.select_db("shop")
    with contextlib.closing(connection):
        execute = connection.cursor().execute
        execute("CREATE TABLE payments (n int)")
        execute(f"CREATE FUNCTION pay() RETURNS int {FUNCTIONS[system]}")
        execute("CREATE VIEW payment AS SELECT pay() AS n")
        execute("CREATE VIEW receipt AS SELECT n FROM payment")
        execute(
            "CREATE VIEW total AS SELECT sum(a.n) AS n FROM payments a JOIN payments b ON a.n = b.n"
        )
        queries = ["SELECT n FROM receipt", "SELECT n FROM total"] * 7
        sweep.act(lambda: [execute(query) for query in queries])
    sweep.eventually(lambda: True)


ROUTINES = """
CREATE TABLE payments (n int);
CREATE SCHEMA billing;
CREATE FUNCTION pay() RETURNS int LANGUAGE sql AS 'INSERT INTO payments VALUES (1) RETURNING 1';
CREATE VIEW payment AS SELECT pay() AS n;
CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE RETURN n * 2;
CREATE FUNCTION billing."Total"() RETURNS int STABLE LANGUAGE plpgsql
    AS 'BEGIN IF (random() < 2) THEN RETURN (SELECT twice(count(*)::int) FROM payments); END IF; END';
CREATE VIEW total AS SELECT billing."Total"();
CREATE FUNCTION fee() RETURNS int STABLE RETURN 1;
CREATE FUNCTION billing.fee() RETURNS int RETURN pay();
CREATE FUNCTION nested() RETURNS int STABLE RETURN pay();
CREATE FUNCTION deeper() RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN nested(); END';
CREATE FUNCTION viewing() RETURNS int STABLE LANGUAGE sql AS 'SELECT n FROM payment';
CREATE FUNCTION dynamic() RETURNS void STABLE LANGUAGE plpgsql
    AS $$BEGIN EXECUTE 'SELECT p' || 'ay()'; END$$;
CREATE FUNCTION defaulting(n int DEFAULT pay()) RETURNS int STABLE RETURN n;
CREATE FUNCTION round(text, text) RETURNS int RETURN pay();
CREATE FUNCTION step(int, int) RETURNS int RETURN pay();
CREATE AGGREGATE summing(int) (sfunc = step, stype = int);
"""
READS = """twice(1) billing."Total"() public.fee() to_regrole('x') *FROM(TABLE"total")t"""
WRITES = (
    "billing.fee() nested() deeper() viewing() dynamic() defaulting() round('','') summing(1)"
)


@pytest.mark.sweep(
    sb.Stack({"db": sb.Service("postgres")}), depth="writes", nemesis="lost-reply"
)
def test_functions(sweep):
    """Each of ``WRITES`` gets a fault, and so does the commit."""
    with psycopg.connect(sweep.url("db"), autocommit=True) as connection:
        connection.execute(ROUTINES)
        queries = [f"SELECT {call}" for call in f"{READS} {WRITES}".split()]
        queries += ["BEGIN", *["INSERT INTO payments VALUES (twice(1))"] * 3, "COMMIT"]
        sweep.act(lambda: [connection.execute(query) for query in queries])
    sweep.eventually(lambda: True)


def slow(name, service, **settings):
    stack = sb.Stack({"cache": sb.Service("redis"), "slow": service})
    return pytest.param(name, marks=pytest.mark.sweep(stack, nemesis="lost-reply", **settings))


@pytest.mark.parametrize(
    "case",
    [
        slow("setup", sb.Service("redis", setup="sleep 30"), ready_s="3s"),
        slow("option", sb.Service("redis", setup="sleep 30", options={"ready-seconds": 1})),
        slow("program", sb.Service(command="sleep {port}"), ready_s=5),
        slow(
            "raised",
            sb.Service("redis", setup="sleep 2", options={"ready-seconds": 1}),
            ready_s=90,
        ),
    ],
)
def test_slow(sweep, case):
    with redis.Redis.from_url(sweep.url("cache")) as cache:
        sweep.act(lambda: cache.set("count", 1))
    check_count(sweep, 1)
