"""The front end workloads are valid with correct front ends, and find bugs in incorrect ones."""

import asyncio
import importlib.util

import pytest

from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.cluster.client.txn import Transaction
from splitbrain.cluster.frontends import mongo_sessions
from splitbrain.cluster.frontends.sql import sessions
from splitbrain.cluster.frontends.tables import SNAPSHOT, Tables
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import NotInstalled
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from tests.runs import run_in_memory

CATALOG = catalogs.builtin()
MYSQL, MONGODB = "mysql-front-end", "mongodb-front-end"


def run(workload, options, time_limit_s=1.0):
    spec = TestSpec(
        workload=workload,
        substrate="sim",
        nodes=("n1",),
        concurrency=4,
        time_limit_s=time_limit_s,
        options={"keys": 3, "txn-length": 3, "min-response-fraction": 0.5, **options},
    )
    return run_in_memory(spec, CATALOG)


@pytest.mark.parametrize(
    ("workload", "inner"),
    [(MYSQL, "append"), (MYSQL, "predicate"), (MONGODB, "append"), (MONGODB, "bank")],
)
def test_correct_front_end_is_valid_and_deterministic(workload, inner):
    options = {"front-end-workload": inner, "front-end-drops": 0.1, "isolation": "serializable"}
    first, second = run(workload, options), run(workload, options)
    assert (first.verdict, first.exceptions) == ("valid", ()), str(first)
    assert first.digest == second.digest


def test_serializable_sql_that_runs_at_snapshot_isolation_is_found(monkeypatch):
    monkeypatch.setitem(sessions.LEVELS, "SERIALIZABLE", SNAPSHOT)
    result = run(MYSQL, {"isolation": "serializable", "sim-delay-ms": 3.0}, time_limit_s=3.0)
    assert result.verdict == "invalid"
    assert "G2-item" in str(result)


def test_retried_write_that_is_applied_twice_is_found(monkeypatch):
    monkeypatch.setattr(Tables, "note_write", lambda *_: None)
    result = run(MONGODB, {"front-end-drops": 0.2, "txn-length": 1})
    assert result.verdict == "invalid"
    assert any("duplicate" in anomaly.kind for anomaly in result.result.anomalies)


def test_retried_commit_is_not_reported_as_aborted_while_the_first_attempt_runs(monkeypatch):
    commit, find_commit, blocked = Transaction.commit, mongo_sessions.Sessions._find_commit, []

    async def slow_commit(txn):
        if txn.facts.for_update_ts:  # it holds locks
            await asyncio.sleep(0.5)
        return await commit(txn)

    async def watched_find_commit(*arguments):
        try:
            await find_commit(*arguments)
        except Exception as error:
            blocked.append(getattr(error, "code", None) == "lock-timeout")
            raise

    monkeypatch.setattr(Transaction, "commit", slow_commit)
    monkeypatch.setattr(mongo_sessions.Sessions, "_find_commit", watched_find_commit)
    options = {"front-end-drops": 0.3, "op-timeout": 0.3, "lock-ttl-ms": 3000, "keys": 50}
    result = run(MONGODB, options, time_limit_s=5.0)
    assert any(blocked)
    assert result.verdict == "valid", str(result)


def test_hunts_skip_the_front_ends_if_their_packages_are_missing(monkeypatch):
    find_spec = importlib.util.find_spec
    monkeypatch.setattr(
        importlib.util, "find_spec", lambda name: None if name == "sqlglot" else find_spec(name)
    )
    workloads = set(Target((), {}, CATALOG).workloads)
    assert "edge" in workloads
    assert workloads.isdisjoint((MYSQL, MONGODB))
    with pytest.raises(NotInstalled, match=r"To install it, run: .*'sqlglot"):
        resolve(TestSpec(workload=MYSQL, substrate="sim"), CATALOG)
