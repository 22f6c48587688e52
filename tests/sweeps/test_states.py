"""Comparisons of states: the rules on made-up data, and the readers on real servers and files."""

import contextlib
import dataclasses
import json
import pickle
import random
import sqlite3
import subprocess
import sys
import uuid
from collections import Counter

import pytest

from splitbrain.results.sweeps import AttemptRecord
from splitbrain.sweeps.applications.application import ProgramFiles
from splitbrain.sweeps.applications.directories import read_directory
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.states.changes import StateChange
from splitbrain.sweeps.states.leads import AttemptOutcome, StateComparison
from splitbrain.sweeps.states.probes import probes_of
from splitbrain.sweeps.states.reading import ApplicationState, change_between
from splitbrain.sweeps.states.side_by_side import SideBySide
from splitbrain.sweeps.states.tables import TableAccess, TableName, TableRows
from splitbrain.sweeps.states.variation import Dismissals

FAULT = AttemptSchedule.parse(["lost-reply at after-request(web->db COMMIT => data)#1"])


def outcome(schedule, change, *, ok=True, **keywords):
    finished = Finished(AttemptRecord(purpose="sweep"), schedule, "", ())
    return AttemptOutcome(finished=finished, acknowledged=(ok,), change=change, **keywords)


def tables(data):
    return {
        TableName("db", name, "row"): TableRows(
            Counter(tuple(row.items()) for row in rows),
            key=("id",) if any("id" in row for row in rows) else (),
            generated=frozenset({"id"}),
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


@pytest.mark.parametrize(
    ("first", "steps", "texts"),
    [
        (0, [10, 10, 10, 20], ["`accounts.cents` in db changed by +20 instead of +10"]),
        (0, [10, 10, 10, 10], []),
        (0, [10, 11, 10, 20], []),
        (1_800_000_000, [1, 1, 1, 2], []),
    ],
)
def test_the_step_of_a_counter_is_compared_although_it_is_never_reset(first, steps, texts):
    outcomes, cents = [], first
    for schedule, step in zip([NO_FAULTS] * 3 + [FAULT], steps, strict=True):
        change = StateChange()
        before, after = ({"accounts": [{"id": 1, "cents": cents + each}]} for each in (0, step))
        change.add_tables(tables(before), tables(after))
        outcomes.append(outcome(schedule, change))
        cents += step
    found = StateComparison(outcomes, Dismissals(())).leads()
    assert [group[0].differences[0].text for group in found] == texts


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
        ("lost", "`stock.left` in db stayed 10 instead of becoming 9"),
        ("wrong", '`orders.status` in db is "new" instead of "paid"'),
    ]
    assert leads(0, ok=False, charges=0) == [
        ("partial", "`ledger` in db gained 0 rows instead of 1")
    ]


def test_gaps_in_sequences_and_dismissed_columns_are_no_leads():
    assert not leads(0, first_id=2)
    links = [change_of({}, {"links": [{"id": n, "slug": "abc"[n]}]}) for n in (1, 1, 2)]
    comparison, deviation = compare(links[:2], links[2])
    assert (deviation, comparison.variation.after_gaps) == (None, {"db:links.slug"})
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


def change_of(before, after):
    change = StateChange()
    change.add_tables(tables(before), tables(after))
    return change


def compare(recordings, change, *, ok=True):
    outcomes = [outcome(NO_FAULTS, each) for each in recordings]
    comparison = StateComparison(outcomes, Dismissals(()))
    return comparison, comparison.deviation(outcome(FAULT, change, ok=ok))


def rows_of(recordings, change, *, shows_all=False):
    comparison, deviation = compare(recordings, change)
    rows = SideBySide(comparison.variation, shows_all=shows_all).rows(deviation)
    return [(row.subject, row.before, row.actual, row.expected) for row in rows]


NOISES = {
    "uuid": lambda generator: str(uuid.UUID(int=generator.getrandbits(128))),
    "letters": lambda generator: "".join(generator.choices("abcdefghijklmnop", k=12)),
    "time": lambda generator: 1_800_000_000 + 1e6 * generator.random(),
}
ENCODINGS = {
    "columns": lambda cents, noise: {"cents": cents, "stamp": noise},
    "json": lambda cents, noise: {"body": json.dumps({"a": [{"cents": cents, "at": noise}]})},
    "text": lambda cents, noise: {"body": f"{noise} has {cents} since {noise}"},
    "csv": lambda cents, noise: {"body": f"{noise},{cents},{noise}"},
    "path": lambda cents, noise: {"body": f"accounts/{cents}/{noise}.bin"},
}


@pytest.mark.parametrize("has_key", [True, False])
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_balances_are_compared_exactly_beside_any_varying_value(encoding, has_key):
    """The oracle compares the balances, from which the rows are generated."""
    for seed in range(40):
        generator = random.Random(seed)
        noise = NOISES[generator.choice(list(NOISES))]
        start = {number: generator.choice([25000, 31000]) for number in range(4)}

        def mutated(balances, generator=generator):
            balances = dict(balances)
            for number in generator.sample(range(6), generator.randint(1, 2)):
                balances[number] = balances.get(number, 20000) + generator.choice([-1000, 500])
                if generator.random() < 0.2:
                    del balances[number]
            return balances

        def attempt(balances, generator=generator, noise=noise, start=start):
            def row(number, cents):
                identity = {"id": number} if has_key else {}
                fields = ENCODINGS[encoding](cents, noise(generator))
                return {**identity, "owner": "abcdef"[number], **fields}

            before = {number: row(number, cents) for number, cents in start.items()}
            after = [
                before[number] if start.get(number) == cents else row(number, cents)
                for number, cents in balances.items()
            ]
            generator.shuffle(after)
            return change_of({"accounts": list(before.values())}, {"accounts": after})

        complete = mutated(start)
        recordings = [attempt(complete) for _ in range(3)]
        for balances in (complete, start, mutated(complete), mutated(start)):
            for ok in (True, False):
                is_legitimate = balances == complete or (balances == start and not ok)
                _, deviation = compare(recordings, attempt(balances), ok=ok)
                assert (deviation is None) == is_legitimate, (
                    seed,
                    start,
                    complete,
                    balances,
                    ok,
                )


def test_rows_are_matched_by_their_keys_and_private_values_are_hidden():
    def users(first="open", second="open", password="old", owner="Ann"):
        rows = [{"id": 1, "status": first, "password": password, "owner": owner}]
        return {"users": [*rows, {"id": 2, "status": second, "password": "x", "owner": "Bob"}]}

    once = [change_of(users(), users("paid", password="hunter", owner="Anne"))] * 2
    assert sorted(rows_of(once, change_of(users(), users(second="paid")))) == [
        ("db:users.owner where id=1", "<3 characters>", "unchanged", "<4 characters>"),
        ("db:users.password where id=1", "<3 characters>", "unchanged", "<6 characters>"),
        ("db:users.status where id=1", '"open"', '"open"', '"paid"'),
        ("db:users.status where id=2", '"open"', '"paid"', '"open"'),
    ]
    shown = rows_of(once, change_of(users(), users()), shows_all=True)
    assert ("db:users.password where id=1", '"old"', '"old"', '"hunter"') in shown


def test_a_second_copy_is_a_duplicate_even_if_the_table_usually_keeps_its_size():
    old, new = {"id": 1, "alarm": "old"}, {"id": 2, "alarm": "new"}
    once = [change_of({"alarms": [old]}, {"alarms": [new]})] * 2
    for rows in ([new, {**new, "id": 3}], [old, {**old, "id": 3}, new]):
        _, deviation = compare(once, change_of({"alarms": [old]}, {"alarms": rows}))
        assert deviation.differences[0].harm == "duplicate"


def test_no_probe_counts_the_rows_of_a_table_that_grows_by_itself():
    generator = random.Random(0)
    recordings = [shop(generator) for _ in range(4)]
    worst = compare(recordings, shop(generator, charges=2))[1].differences[0]
    probes = probes_of(worst, TableAccess("sqlite", ("sqlite3",), "ledger"))
    assert [probe.pipeline[0][1].partition("ledger")[2] for probe in probes] == [
        " WHERE \"kind\" = 'charge'",
        ' WHERE "order" = 7',
    ]


def test_a_varying_pickle_is_compared_loosely_and_a_stable_one_exactly():
    def stored(*value):
        return change_of({}, {"jobs": [{"data": pickle.dumps(value)}]})

    comparison, deviation = compare([stored(5, "a"), stored(5, "b")], stored(6, "c"))
    (field,) = comparison.variation.varying(TableName("db", "jobs", "row"))
    assert (deviation, field.path, field.is_loose) == (None, ("data",), True)
    assert compare([stored(5), stored(5)], stored(6))[1] is not None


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


def test_a_temporary_file_is_not_mistaken_for_one_with_a_random_name():
    def attempt(schedule, *names, **keywords):
        files = {f"uploads/{name}": b"one\ntwo\n" for name in names}
        return outcome(schedule, files_change({}, files), **keywords)

    recordings = [attempt(NO_FAULTS, name) for name in ("0a1b2c3d4e5f", "9f8e7d6c5b4a")]
    comparison = StateComparison(recordings, Dismissals(()))

    def harm(*names, ok):
        deviation = comparison.deviation(attempt(FAULT, *names, ok=ok, has_restart=True))
        return deviation and deviation.differences[0].harm

    assert harm("tmp3x7k", ok=False) is harm("tmp3x7k", "aa11bb22cc33", ok=True) is None
    assert harm("tmp3x7k", ok=True) == "lost"
    assert harm("aa11bb22cc33", "dd44ee55ff66", ok=True) == "duplicate"


def test_a_file_with_one_line_of_json_may_get_a_second():
    once = [files_change({}, {"ledger": b'{"cents": 5}\n'})] * 2
    twice = files_change({}, {"ledger": b'{"cents": 5}\n' * 2})
    assert rows_of(once, twice) == [("new lines of web:ledger with cents=5", "0", "2", "1")]


def test_a_word_beside_the_name_of_a_secret_is_hidden():
    def changed(secret):
        return files_change({"conf": b"password = old"}, {"conf": b"password = " + secret})

    assert rows_of([changed(b"hunter")] * 2, changed(b"swordfish")) == [
        ("a part of web:conf", "<3 characters>", "<9 characters>", "<6 characters>")
    ]


def test_a_file_that_has_moved_without_its_record_is_partial():
    before = {"blobs/1a2b": b"text", "index": b"old"}
    once = outcome(NO_FAULTS, files_change(before, {"blobs/3c4d": b"text", "index": b"new"}))
    moved = outcome(
        FAULT, files_change(before, {"blobs/3c4d": b"text", "index": b"old"}), ok=False
    )
    ((deviation,),) = StateComparison([once, moved], Dismissals(())).leads()
    assert deviation.differences[0].harm == "partial"
    assert {each.table.name for each in deviation.applied} == {"blobs/?"}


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
    assert (table.growth, table.new_ids) == (1, {1})


def test_names_that_differ_in_each_recording_are_one_table():
    def uploaded(*names):
        return files_change({}, {f"uploads/{name}.txt": b"text" for name in names})

    recordings = [uploaded("banana"), uploaded("cherry")]
    assert compare(recordings, uploaded("orange"))[1] is None
    worst = compare(recordings, uploaded("orange", "papaya"))[1].differences[0]
    assert (worst.harm, worst.table.name) == ("duplicate", "uploads/?.txt")


@pytest.mark.parametrize(("usual", "faulty"), [(1, 0), (-1, 0), (0, 1), (1, 2)])
def test_a_change_is_compared_whatever_earlier_attempts_have_left(usual, faulty):
    """Attempts alternate as in a suite, where a fixture may add a row before each of them."""
    generator = random.Random(0)
    for prepared in range(max(0, -usual), 2):
        notes = []

        def attempt(growth, notes=notes, prepared=prepared):
            notes += [{"text": generator.random()} for _ in range(prepared)]
            before = list(notes)
            if growth < 0:
                notes.pop()
            notes += [{"text": generator.random()} for _ in range(growth)]
            return change_of({"notes": before}, {"notes": notes})

        changes, recordings = [], []
        for _ in range(3):
            changes.append(attempt(faulty))
            recordings.append(attempt(usual))
            assert all(compare(recordings, change)[1] for change in changes)


def test_a_write_that_moves_across_the_beginning_of_the_test_is_no_lead():
    seeded = {"plans": [{"name": "free"}], "orders": []}
    final = {"plans": [{"name": "free"}, {"name": "paid"}], "orders": [{"item": "tea"}]}
    assert compare([change_of(seeded, final)] * 2, change_of({}, final))[1] is None


def test_data_that_may_hide_a_lead_is_named_unless_it_is_dismissed():
    recording = outcome(NO_FAULTS, files_change({"index": b"\0a"}, {"index": b"\0b"}))
    faulty = outcome(FAULT, StateChange(unread={"db": "timeout"}))

    def uncompared(*patterns):
        comparison = StateComparison([recording, faulty], Dismissals(patterns))
        return list(map(str, comparison.uncompared()))

    assert uncompared() == ["db:*", "web:index"]
    assert not uncompared("db:*", "web:index")
