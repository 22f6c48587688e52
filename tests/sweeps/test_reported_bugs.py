"""Races of workers, double submissions, outages, demotions and warm caches."""

import shutil
from pathlib import Path

import pytest

from splitbrain.substrates.tools.procfs import find_program
from tests.sweeps.test_operations import INVALID, require
from tests.sweeps.test_sweeps import execute, run_tests

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(not find_program("redis-server"), reason="requires Redis"),
]
TEST = """
from urllib.request import urlopen
import pytest, redis
import splitbrain as sb

def program(role, **options):
    port = 0 if role == "worker" else "{{port}}"
    return sb.Service(command=f"{{{{python}}}} receipts.py {{role}} {design} {{port}}", **options)

services = {{"db": sb.Service("redis"), "web": program("web", passive=True)}}
env = {{"DB": "{{db}}"}}
if {workers}:
    services["mail"] = program("mail", passive=True, faults=False)
    services["worker"] = program("worker", nodes={workers}, env={{"MAIL": "{{mail}}"}})

@pytest.mark.sweep(
    sb.Stack(services, env=env), nemesis="{faults}", depth="writes", double=not {workers},
    controls=False, recovery_s=2, quiet_s=0.6,
)
def test_order(sweep):
    order = sweep.act(lambda: int(urlopen(sweep.url("web"), b"-").read()))

    @sweep.eventually
    def has_receipt():
        with redis.Redis.from_url(sweep.url("db")) as db:
            assert not order.ok or order.value == int(db.get("receipts") or 0) == 1
"""
CASES = {
    "claim": (
        "overtake",
        2,
        f"{INVALID}has_receipt failed after a race with a worker.*SET claim",
    ),
    "claim-fixed": ("overtake", 2, "VALID: .*races with workers"),
    "lockstep": ("overtake", 2, f"{INVALID}has_receipt failed after a race with a worker"),
    "early": (
        "overtake",
        1,
        f"{INVALID}has_receipt failed after a race with a worker.*SET order",
    ),
    "early-fixed": ("overtake", 1, "VALID: .*races between workers .give worker two nodes"),
    "retries": ("all", 1, f"{INVALID}has_receipt failed after an outage.*mail was unreachable"),
    "retries-fixed": ("outage,long-outage", 1, "VALID: .* outages and .* long outages"),
    "demotion": ("read-only", 1, f"{INVALID}has_receipt failed after a read-only error"),
    "demotion-fixed": ("read-only", 1, "VALID: .*read-only errors"),
    "double": ("none", 0, f"{INVALID}has_receipt failed in a race.*two submissions in a row"),
    "double-fixed": (
        "none",
        0,
        "VALID: .*submitted twice: in sequence, and in 2 interleavings",
    ),
    "winner": ("none", 0, "VALID: .*but not with the result of each submission"),
    "script": (
        "server-restart",
        0,
        f"{INVALID}action 1 failed after a server restart.*NOSCRIPT",
    ),
    "script-fixed": ("server-restart", 0, "VALID: .*3 server restarts"),
}


def write_project(directory, design, faults, workers):
    shutil.copy(Path(__file__).with_name("receipts.py"), directory)
    text = TEST.format(design=design, faults=faults, workers=workers)
    (directory / "test_order.py").write_text(text)


@pytest.mark.deep_except("claim", "double")
@pytest.mark.parametrize("design", CASES)
def test_verdict(tmp_path, design):
    faults, workers, expected = CASES[design]
    write_project(tmp_path, design, faults, workers)
    require(expected, run_tests(tmp_path, ["order"], file="test_order.py")["order"])


@pytest.mark.deep
@pytest.mark.parametrize("design", ["claim", "double", "script"])
def test_a_failure_recurs_in_every_replay(tmp_path, design):
    faults, workers, _ = CASES[design]
    write_project(tmp_path, design, faults, workers)
    execute(tmp_path, "pytest", "test_order.py")
    (sweep,) = (tmp_path / "store/sweep").iterdir()
    for _ in range(2):
        assert "INVALID: " in execute(tmp_path, "splitbrain", "replay", sweep).stdout


SHARED_CONNECTION = """
import time
import psycopg, pytest
import splitbrain as sb

SETUP = "psql {db} -c 'CREATE TABLE carts AS SELECT 0 AS orders, 0 AS visits'"

@pytest.mark.sweep(sb.Stack({"db": sb.Service("postgres", setup=SETUP)}), nemesis="none")
def test_order(sweep):
    with psycopg.connect(sweep.url("db"), autocommit=True) as db:
        def order():
            db.execute("SELECT pg_advisory_lock(1)")  # it excludes only other sessions
            if db.execute("SELECT orders FROM carts").fetchone() == (0,):
                db.execute("UPDATE carts SET visits = 1")
                time.sleep(0.5)  # the other submission gets the connection
                db.execute("UPDATE carts SET orders = orders + 1")
            db.execute("SELECT pg_advisory_unlock(1)")
        sweep.act(order)
        assert db.execute("SELECT orders FROM carts").fetchone() == (1,)
"""


@pytest.mark.deep
@pytest.mark.skipif(not find_program("postgres"), reason="requires PostgreSQL")
def test_two_submissions_on_one_connection_are_not_blamed(tmp_path):
    (tmp_path / "test_order.py").write_text(SHARED_CONNECTION)
    text = run_tests(tmp_path, ["order"], file="test_order.py")["order"]
    require("VALID: .*both used one connection of the test", text)
