"""Sweeps with the events of ordinary operation: restarts, lag, locks and redeliveries."""

import queue
import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from splitbrain import TestSpec
from splitbrain.substrates.sandbox.busy_lock import BusyLock
from splitbrain.systems.mysql.oracle.launch import find_server
from tests.sweeps.test_sweeps import run_tests

pytestmark = pytest.mark.processes
TEST = """
import json
from urllib.request import urlopen
import psycopg, pytest
import splitbrain as sb

services = {servers}
services["web"] = sb.Service(command="{{python}} forgetful.py {design} {{port}} {{data}}")

@pytest.mark.sweep(
    sb.Stack(services, env={env}), nemesis="{fault}", depth="{depth}",
    controls=False, recovery_s=1, quiet_s=0.4, stall_s=0.8,
)
def test_values(sweep):
    {preparation}
    results = [sweep.act(lambda: urlopen(f"{{sweep.url('web')}}/{{n}}", b"-")) for n in {values}]

    @sweep.eventually
    def is_stored():
        {check}
        assert not results[-1].ok or {values}[-1] in json.load(urlopen(sweep.url("web")))
"""
TABLE = "CREATE TABLE items (id int)"
MYSQL = "mariadb -h {db.host} -P {db.port} -u {db.user} -p{db.password} -e"
SETUPS = {
    "postgres": f"psql {{db}} -c '{TABLE}'",
    "mysql": f"{MYSQL} 'CREATE DATABASE shop; USE shop; {TABLE}'",
}
SETUPS["oracle-mysql"] = SETUPS["mysql"]
PROGRAMS = {
    "oracle-mysql": "mariadb",  # the client of its setup
    "postgres": "psql",
    "mysql": "mariadbd",
    "redis": "redis-server",
    "rabbitmq": "rabbitmq-server",
}
INVALID = "failure INVALID: "


def verdict_of(
    directory, design, fault, system="", *, nodes=1, setup="", env=(), options=(), **parts
):
    servers, variables = "{}", dict(env)
    if system:
        if not shutil.which(PROGRAMS[system]):
            pytest.skip(f"{PROGRAMS[system]} is not installed")
        if system == "oracle-mysql" and not find_server(TestSpec(workload="append")):
            pytest.skip("install mysql-server from conda-forge")
        setup = setup or SETUPS.get(system, "")
        servers = f"{{'db': sb.Service({system!r}, nodes={nodes}, setup={setup!r})}}"
        urls = {"SERVER": "{db.primary}", "REPLICA": "{db.replica}"}
        variables = (urls if nodes > 1 else {"SERVER": "{db}"}) | variables
    shutil.copy(Path(__file__).with_name("forgetful.py"), directory)
    parts = {"values": [1], "depth": "writes", "preparation": "", "check": "", **parts}
    text = TEST.format(servers=servers, design=design, env=variables, fault=fault, **parts)
    (directory / "test_values.py").write_text(text)
    return run_tests(directory, ["values"], *options, file="test_values.py")["values"]


def require(pattern, text):
    assert re.match(pattern, text, re.DOTALL), text


@pytest.mark.deep
@pytest.mark.parametrize(
    ("design", "system", "expected"),
    [
        ("script", "redis", f"{INVALID}action 1 failed after a server restart\n.*NOSCRIPT"),
        ("script-fixed", "redis", "VALID: the test passed with 3 faults at 1 call and before"),
        ("pool", "postgres", f"{INVALID}action 1 failed after a server restart.*HTTP Error"),
        ("pool-fixed", "postgres", "VALID: (?!.*works again)"),
        ("subscriber", "postgres", f"{INVALID}is_stored failed .*before action 1, db was shut"),
        ("stream", "redis", "VALID: .*webhook-redelivery, data-loss,.*nemesis"),
        ("queue", "rabbitmq", f"{INVALID}is_stored failed .*deliver items +db had executed"),
        ("queue-fixed", "rabbitmq", "VALID: .*5 server restarts"),
    ],
)
def test_a_restart_ends_what_a_server_keeps_in_memory(tmp_path, design, system, expected):
    parts = (
        {"depth": "calls", "values": [1, 2]} if design.startswith(("script", "pool")) else {}
    )
    text = verdict_of(
        tmp_path, design, "server-restart", system, env={"PREFETCH": "1"}, **parts
    )
    require(expected, text)


@pytest.mark.deep
def test_an_action_waits_until_a_slow_subscriber_has_reconnected(tmp_path):
    option = "--splitbrain-attempt=server-restart at before-action(db)#1"
    text = verdict_of(
        tmp_path, "subscriber-fixed", "server-restart", "postgres", options=[option]
    )
    require("VALID: .*1 server restart", text)


@pytest.mark.deep
@pytest.mark.parametrize("design", ["sequence", "token", "exits"])
def test_a_refusal_or_an_exit_after_a_restart_is_not_a_failure(tmp_path, design):
    text = verdict_of(
        tmp_path, design, "server-restart", "postgres", values=[1, 2], depth="calls"
    )
    require("VALID: ", text)


@pytest.mark.deep
def test_a_sweep_whose_only_fault_is_given_up_is_vacuous(tmp_path):
    text = verdict_of(
        tmp_path,
        *("pool-fixed", "server-restart", "postgres"),
        preparation="own = psycopg.connect(sweep.url('db'), autocommit=True)",
        check="own.execute('SELECT 1')",
    )
    require("failure UNKNOWN: none of the chosen faults applies.*its own connection", text)


@pytest.mark.deep
def test_a_restart_keeps_the_users_that_a_setup_has_made(tmp_path):
    setup = "redis-cli --no-auth-warning -u {db} acl setuser app on >secret ~* +@all"
    env = {"SERVER": "redis://app:secret@{db.host}:{db.port}"}
    text = verdict_of(tmp_path, "script-fixed", "server-restart", "redis", setup=setup, env=env)
    require("VALID: ", text)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("check", "reason"),
    [
        ("own.execute('SELECT 1')", "the test needs its own connection"),
        ("list(own.notifies(timeout=0.1))", "the test may subscribe there"),
    ],
)
def test_a_test_that_depends_on_its_own_connection_is_not_blamed(tmp_path, check, reason):
    preparation = (
        "own = psycopg.connect(sweep.url('db'), autocommit=True); own.execute('LISTEN items')"
    )
    design = "subscriber-fixed" if "notifies" in check else "pool-fixed"
    text = verdict_of(
        tmp_path,
        design,
        "server-restart,pause",
        "postgres",
        preparation=preparation,
        check=check,
    )
    require(rf"VALID: .*untested +server restarts at db \({reason}", text)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("design", "system", "expected"),
    [
        ("stream", "redis", f"{INVALID}is_stored failed after a data loss.*NOGROUP"),
        ("stream-fixed", "redis", "VALID: the test passed with 1 fault before actions"),
        ("queue-fixed", "rabbitmq", "VALID: the test passed with 1 fault before actions"),
    ],
)
def test_an_application_must_work_after_a_data_loss(tmp_path, design, system, expected):
    require(expected, verdict_of(tmp_path, design, "data-loss", system, env={"PREFETCH": "1"}))


@pytest.mark.deep
@pytest.mark.parametrize("system", ["postgres", "mysql", "oracle-mysql", "redis"])
@pytest.mark.parametrize(
    ("design", "expected"),
    [
        (
            "replica",
            f"{INVALID}is_stored failed after a lagging replica.*db-2 stayed behind",
        ),
        ("replica-fixed", "VALID: .*1 lagging replica"),
    ],
)
def test_a_read_from_a_lagging_replica_misses_a_write(tmp_path, system, design, expected):
    require(expected, verdict_of(tmp_path, design, "replica-lag", system, nodes=2))


@pytest.mark.deep
@pytest.mark.parametrize(
    ("design", "system", "prefetch", "expected"),
    [
        ("stream", "redis", 0, f"{INVALID}is_stored failed after a redelivery\n.*XACK items"),
        ("stream-fixed", "redis", 0, "VALID: (?!.*out of order).*1 redelivery"),
        ("queue", "rabbitmq", 10, f"{INVALID}is_stored failed after a redelivery\n.*ack items"),
        ("queue-fixed", "rabbitmq", 10, "VALID: (?!.*out of order).*1 redelivery"),
        (
            "queue",
            "rabbitmq",
            1,
            "VALID: .*1 redelivery.*old message first",
        ),
    ],
)
def test_an_old_message_arrives_after_a_newer_one(tmp_path, design, system, prefetch, expected):
    env = {"PREFETCH": str(prefetch)}
    require(
        expected, verdict_of(tmp_path, design, "redelivery", system, env=env, values=[1, 2])
    )


@pytest.mark.deep
@pytest.mark.parametrize(
    ("design", "expected"),
    [
        ("hook", f"{INVALID}is_stored failed after a repeated webhook.*sent again"),
        ("hook-fixed", "VALID: .*2 repeated webhooks"),
    ],
)
def test_a_webhook_is_repeated_after_the_last_action(tmp_path, design, expected):
    require(expected, verdict_of(tmp_path, design, "webhook-redelivery", values=[1, 2]))


@pytest.mark.deep
@pytest.mark.parametrize("journal", ["delete", "wal"])
@pytest.mark.parametrize(
    ("design", "expected"),
    [
        ("notes", f"{INVALID}is_stored failed after a busy SQLite.*passed with 1 other fault"),
        ("notes-fixed", "VALID: .*2 busy SQLite databases"),
    ],
)
def test_each_transaction_meets_a_lock_that_outlasts_its_timeout(
    tmp_path, journal, design, expected
):
    require(expected, verdict_of(tmp_path, design, "sqlite-busy", env={"JOURNAL": journal}))


def test_a_lock_excludes_sqlite_until_its_limit_while_a_thread_keeps_trying(tmp_path):
    path = str(tmp_path / "db")
    with closing(sqlite3.connect(path)) as connection:
        connection.execute(TABLE)
    insert = (
        f"import sqlite3; sqlite3.connect({path!r}, 0).execute('INSERT INTO items VALUES (1)')"
    )
    endings = queue.SimpleQueue()
    lock = BusyLock(path, 0x40000001, 0.1, 1.0, endings.put)
    lock.note_try(1)
    refused = subprocess.run([sys.executable, "-ISc", insert], capture_output=True, check=False)
    assert b"database is locked" in refused.stderr or not lock.is_held
    assert endings.get() is True
    subprocess.run([sys.executable, "-ISc", insert], check=True)
