"""Comparisons of states: the rules on made-up data, and the readers on real servers and files."""

import contextlib
import dataclasses
import random
import shutil
import sqlite3
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from splitbrain.campaigns.sweep.applications.application import ProgramFiles
from splitbrain.campaigns.sweep.applications.directories import read_directory
from splitbrain.campaigns.sweep.calls import NO_FAULTS, AttemptSchedule
from splitbrain.campaigns.sweep.planning.verdict import Finished
from splitbrain.campaigns.sweep.states.changes import StateChange
from splitbrain.campaigns.sweep.states.leads import AttemptOutcome, StateComparison
from splitbrain.campaigns.sweep.states.reading import ApplicationState, change_between
from splitbrain.campaigns.sweep.states.starter import starter_check
from splitbrain.campaigns.sweep.states.tables import TableName, TableRows
from splitbrain.campaigns.sweep.states.variation import Dismissals
from splitbrain.results.sweeps import AttemptRecord

FAULT = AttemptSchedule.parse(["lost-reply at after-request(web->db COMMIT => data)#1"])


def outcome(schedule, change, *, ok=True, **keywords):
    finished = Finished(AttemptRecord(purpose="sweep"), schedule, "", ())
    return AttemptOutcome(finished=finished, acknowledged=(ok,), change=change, **keywords)


def tables(data):
    return {
        TableName("db", name, "row"): TableRows(
            Counter(tuple(row.items()) for row in rows), frozenset({"id"})
        )
        for name, rows in data.items()
    }


def shop(generator, *, orders=1, charges=1, stock=1, first_id=1, status="paid"):
    """Return the change of a shop with tokens, times, a sequence, and heartbeats among its charges."""
    before = {"stock": [{"item": "tea", "left": 10}]}
    beats = [{"kind": "ping", "order": n} for n in range(generator.randrange(9))]
    after = {
        "stock": [{"item": "tea", "left": 10 - stock}],
        "orders": [
            {
                "id": first_id + n,
                "token": "".join(generator.choices("abcdefghij0123", k=6)),
                "created": 1_800_000_000 + generator.randrange(10**6),
                "status": status,
            }
            for n in range(orders)
        ],
        "ledger": [{"kind": "charge", "order": 7}] * charges + beats,
        "items": [{"order_id": first_id + n} for n in range(orders)],
    }
    change = StateChange()
    change.add_tables(tables(before), tables(after))
    return change


def leads(seed, *, ok=True, dismiss=(), **damage):
    generator = random.Random(seed)
    idle = StateChange()
    idle.add_tables({}, tables({"ledger": [{"kind": "ping", "order": 0}]}))
    outcomes = [outcome(NO_FAULTS, shop(generator), idle=idle) for _ in range(3)]
    outcomes.append(outcome(FAULT, shop(generator, **damage), ok=ok))
    groups = StateComparison(outcomes, Dismissals(dismiss)).leads()
    return [(each.harm, each.text) for group in groups for each in group[0].differences]


@pytest.mark.parametrize("seed", range(3))
def test_there_is_a_lead_exactly_if_the_effects_are_neither_complete_nor_absent(seed):
    generator = random.Random(seed)
    for number in range(60):
        effects = {
            name: generator.choice([0, 1, 1, 2]) for name in ("orders", "charges", "stock")
        }
        ok = generator.random() < 0.5
        is_legitimate = set(effects.values()) in ([{1}] if ok else [{0}, {1}])
        found = leads(100 * seed + number, ok=ok, first_id=1, **effects)
        assert bool(found) != is_legitimate, (effects, ok, found)


def test_a_lead_names_the_difference_and_its_harm():
    assert leads(0, charges=2) == [("duplicate", "`ledger` in db gained 2 rows instead of 1")]
    assert leads(0, stock=2) == [
        ("duplicate", "`stock.left` in db changed by -2 instead of -1")
    ]
    assert leads(0, stock=0, status="new") == [
        ("lost", "`stock.left` in db did not change"),
        ("wrong", "`orders.status` in db has another value"),
    ]
    assert leads(0, ok=False, charges=0) == [
        ("partial", "`ledger` in db gained 0 rows instead of 1")
    ]


def test_gaps_in_sequences_and_dismissed_columns_are_no_leads():
    assert not leads(0, first_id=2)
    assert leads(0, first_id=2, stock=2) == leads(0, stock=2)
    assert not leads(0, status="retried", dismiss=["orders.status"])
    assert not leads(0, ok=False, orders=0, stock=0, dismiss=["db:ledger"])


def test_an_attempt_is_compared_only_with_those_in_which_as_many_actions_failed():
    def compared(*acknowledged):
        """Compare an attempt that placed one order with a recording that placed two."""
        generator = random.Random(0)
        both = [shop(generator, orders=2, charges=2, stock=2) for _ in range(3)]
        outcomes = [outcome(NO_FAULTS, change) for change in both]
        outcomes.append(outcome(FAULT, shop(generator)))
        outcomes = [dataclasses.replace(each, acknowledged=(True, True)) for each in outcomes]
        outcomes[-1] = dataclasses.replace(outcomes[-1], acknowledged=acknowledged)
        comparison = StateComparison(outcomes, Dismissals(()))
        return len(comparison.leads()), comparison.undecided

    assert compared(True, True) == (1, 0)
    assert compared(True, False) == (0, 1)


def files_change(before, after):
    states = (
        ApplicationState(files={("web", "web-1"): ProgramFiles(files, "web.data")})
        for files in (before, after)
    )
    return change_between(*states)


def test_a_crash_may_leave_a_temporary_file_but_must_not_destroy_another():
    before = {"wallet": b"open\n", "other": b"kept\n", "server.log": b"INFO started\n"}
    once = files_change(before, {**before, "wallet": b"open\npaid\n"})

    def harms(after):
        crashed = outcome(FAULT, files_change(before, after), ok=False, has_restart=True)
        comparison = StateComparison([outcome(NO_FAULTS, once), crashed], Dismissals(()))
        return [group[0].differences[0][:2] for group in comparison.leads()]

    assert not harms({**before, "tmpbanana": b"open\n", "server.log": b"INFO again\n"})
    assert harms({**before, "wallet": b""}) == [("lost", ("web", "wallet", "line"))]
    assert harms({"wallet": b"open\n"}) == [("lost", ("web", "other", "line"))]


def test_a_file_that_has_moved_without_its_record_is_partial():
    before = {"blobs/1a2b": b"text", "index": b"old"}
    once = outcome(NO_FAULTS, files_change(before, {"blobs/3c4d": b"text", "index": b"new"}))
    moved = outcome(
        FAULT, files_change(before, {"blobs/3c4d": b"text", "index": b"old"}), ok=False
    )
    ((deviation,),) = StateComparison([once, moved], Dismissals(())).leads()
    assert (deviation.differences[0].harm, deviation.applied) == ("partial", ["blobs/?"])


def test_a_deletion_that_stops_halfway_is_partial_and_a_clock_is_ignored():
    before = {"items": b"tea\nmilk\n", "clock": b"12:00:01"}
    idle = files_change(before, {**before, "clock": b"12:00:02"})
    once = outcome(NO_FAULTS, files_change(before, {**before, "items": b""}), idle=idle)
    crashed = outcome(FAULT, files_change(before, {"items": b"tea\n", "clock": b""}), ok=False)
    ((deviation,),) = StateComparison([once, crashed], Dismissals(())).leads()
    assert [(each.harm, each.table.name) for each in deviation.differences] == [
        ("partial", "items")
    ]


@pytest.mark.skipif(sys.platform != "linux", reason="sweeps require Linux")
def test_sqlite_is_read_with_its_log_and_keeps_the_locks_of_the_test(tmp_path):
    path = tmp_path / "it's.db"
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.executescript(
            'PRAGMA journal_mode=WAL; CREATE TABLE "a""b" (id INTEGER PRIMARY KEY, x)'
        )
        before = read_directory(str(tmp_path))
        db.executescript('INSERT INTO "a""b" (x) VALUES (5); BEGIN IMMEDIATE')
        change = files_change(before, read_directory(str(tmp_path)))
        write = (
            "import sqlite3, sys; sqlite3.connect(sys.argv[1], 0).execute('BEGIN IMMEDIATE')"
        )
        other = subprocess.run(
            [sys.executable, "-c", write, path], capture_output=True, check=False
        )
    assert b"database is locked" in other.stderr
    ((name, table),) = change.tables.items()
    assert name.name.endswith('/a"b')
    assert (sum(table.rows.values()), table.new_ids) == (1, {1})


@pytest.mark.skipif(not shutil.which("awk"), reason="awk is not installed")
@pytest.mark.parametrize(
    ("orders", "charges", "act", "code"),
    [
        (1, 1, "ok", 0),
        (0, 0, "unknown", 0),
        (0, 0, "ok", 1),
        (1, 2, "ok", 1),
        (1, 0, "unknown", 1),
    ],
)
def test_the_starter_check_accepts_only_the_legitimate_states(
    tmp_path, orders, charges, act, code
):
    once = files_change({}, {"orders": b"1\n", "charges": b"1\n"})
    comparison = StateComparison([outcome(NO_FAULTS, once)], Dismissals(()))
    script, arguments = starter_check(comparison, ())
    Path(tmp_path, "orders").write_text("1\n" * orders)
    Path(tmp_path, "charges").write_text("1\n" * charges)
    argv = ["env", f"SPLITBRAIN_ACT={act}", "sh", "-c", script, "sh", tmp_path]
    assert (arguments, subprocess.run(argv, check=False).returncode) == (["{web.data}"], code)
