"""Longer histories from databases with a known level, with and without an injected anomaly."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.checkers.isolation.levels import weaker
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History
from splitbrain.history.op import Op

SCHEDULERS = {
    "serial": "strong-serializable",
    "locking": "strong-serializable",
    "serializable-snapshot": "strong-serializable",
    "snapshot": "strong-snapshot-isolation",
    "read-committed": "strong-read-committed monotonic-atomic-view",
}


class Client:
    """Runs transactions in sequence, one micro-operation per step."""

    def __init__(self, database: Database, process: int) -> None:
        self.database = database
        self.process = process
        self.micros: list[list[Any]] | None = None

    def step(self) -> None:
        database, random = self.database, self.database.random
        if self.micros is None:
            self.micros = [database.random_micro() for _ in range(random.randint(1, 4))]
            requests = [[f, key, None if f == "r" else value] for f, key, value in self.micros]
            database.event(self.process, "invoke", requests)
            self.completed: list[list[Any]] = []
            self.snapshot = {key: list(values) for key, values in database.lists.items()}
            self.begin_index, self.waits = len(database.committed), 0
            return
        while len(self.completed) < len(self.micros):
            f, key, value = self.micros[len(self.completed)]
            if database.kind == "locking" and not database.lock(self, key, f):
                self.waits += 1
                if self.waits > 20:  # probably a deadlock
                    self.end("fail")
                return
            if f == "r":
                lists = self.snapshot if "snapshot" in database.kind else database.lists
                own_appends = [v for f, k, v in self.completed if f == "append" and k == key]
                value = [*lists[key], *own_appends]
            self.completed.append([f, key, value])
            if database.kind != "serial":
                return
        self.end("ok")

    def end(self, status: str) -> None:
        database = self.database
        appends = [(key, value) for f, key, value in self.completed if f == "append"]
        has_conflict = any(database.lists[key] != self.snapshot[key] for key, _ in appends)
        if database.random.random() < 0.05 or ("snapshot" in database.kind and has_conflict):
            status = "fail"
        if database.kind == "serializable-snapshot" and status == "ok":
            status = "ok" if database.certify(self) else "fail"
        if status == "ok":
            for key, value in appends:
                database.lists[key].append(value)
            if database.random.random() < 0.05:
                status = "info"
        database.event(self.process, status, self.completed if status == "ok" else self.micros)
        database.locks = [lock for lock in database.locks if lock[0] is not self]
        self.micros = None
        self.process += 10 if status == "info" else 0


@dataclass
class Committed:
    """The state that serializable snapshot isolation keeps for a committed transaction."""

    read_keys: set[int]
    written_keys: set[int]
    out_conflict: bool = False
    """Whether a concurrent transaction wrote a key that this one had read."""
    in_conflict: bool = False
    """Whether a concurrent transaction had read a key that this one wrote."""


class Database:
    def __init__(self, kind: str, seed: int, steps: int = 700) -> None:
        self.kind = kind
        self.random = Random(seed)
        self.lists: dict[int, list[int]] = {key: [] for key in range(4)}
        self.elements = 0
        self.events: list[Op] = []
        self.locks: list[tuple[Client, int, str]] = []
        self.committed: list[Committed] = []
        clients = [Client(self, process) for process in range(5)]
        for _ in range(steps):
            self.random.choice(clients).step()

    def random_micro(self) -> list[Any]:
        self.elements += 1
        return [self.random.choice(["r", "append"]), self.random.randrange(4), self.elements]

    def event(self, process: int, kind: Any, micros: Any) -> None:
        self.events.append(Op(process=process, type=kind, f="txn", value=micros))

    def lock(self, client: Client, key: int, f: str) -> bool:
        """Lock a key until the end of the transaction: shared for reads, exclusive for appends."""
        other_locks = [
            lock_f
            for holder, locked_key, lock_f in self.locks
            if locked_key == key and holder is not client
        ]
        if "append" in other_locks or (other_locks and f == "append"):
            return False
        self.locks.append((client, key, f))
        return True

    def certify(self, client: Client) -> bool:
        """Return whether the client may commit without giving any transaction both conflicts."""
        new = Committed(
            {key for f, key, _ in client.completed if f == "r"},
            {key for f, key, _ in client.completed if f == "append"},
        )
        concurrent = [replace(other) for other in self.committed[client.begin_index :]]
        for other in concurrent:
            if new.read_keys & other.written_keys:
                new.out_conflict = other.in_conflict = True
            if new.written_keys & other.read_keys:
                other.out_conflict = new.in_conflict = True
        if any(other.out_conflict and other.in_conflict for other in (new, *concurrent)):
            return False
        self.committed[client.begin_index :] = [*concurrent, new]
        return True


def check_level(events: list[Op], level: str | None = None) -> Result:
    return ListAppendChecker(level).check(History(events), {}, Budget())


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize(("kind", "levels"), SCHEDULERS.items())
def test_each_scheduler_satisfies_its_levels(kind: str, levels: str, seed: int) -> None:
    events = Database(kind, seed).events
    for level in levels.split():
        result = check_level(events, level)
        assert result.verdict == "valid", result.summary
    if levels != "strong-serializable":  # the histories are not accidentally serializable
        assert check_level(events, "serializable").verdict == "invalid"


# kind -> (transactions on fresh keys, the weakest level that they violate). ``|`` separates
# concurrent transactions from later ones. A transaction may be prefixed with its client number,
# with ``!`` if it failed, or with ``~`` if it ended after all others.
ANOMALIES = {
    "G0": ("ax1 ay1, ax2 ay2 | rx12 ry21", "read-uncommitted"),
    "G1a": ("!ax1 | rx1", "read-committed"),
    "G1b": ("ax1 ax2, rx1 | rx12", "read-committed"),
    "G1c": ("ax1 ry1, ay1 rx1", "read-committed"),
    "G-single": ("ax1 ay1, rx1 ry", "consistent-view"),
    "G-nonadjacent": ("ax1, ay1, rx1 ry, rx ry1", "snapshot-isolation"),
    "G2-item": ("rx ay1, ry ax1", "repeatable-read"),
    "G0-process": ("1:ax1 | 1:ax2 | rx21", "strong-session-read-uncommitted"),
    "G0-realtime": ("1:ax1 | 2:ax2 | rx21", "strong-read-uncommitted"),
    "G1c-process": ("1:rx1 ay1, 2:ry1 | 2:ax1", "strong-session-read-committed"),
    "G-single-process": ("1:ax1 | 1:rx", "strong-session-snapshot-isolation"),
    "G-single-realtime": ("1:ax1 | 2:rx", "strong-snapshot-isolation"),
    "G1c-realtime": ("1:rx1 | 2:ax1", "strong-read-committed"),
    "G-nonadjacent-process": (
        "1:ax1, 2:ay1 | 1:ry, 2:rx",
        "strong-session-snapshot-isolation",
    ),
    "G-nonadjacent-realtime": ("~2:ay1, ~4:ry1 rx, 1:ax1 | 3:ry", "strong-snapshot-isolation"),
    "G2-item-process": ("~2:ry ax1, 1:ay1 | 1:rx", "strong-session-serializable"),
    "G2-item-realtime": ("~2:ry ax1, 1:ay1 | 3:rx", "strong-serializable"),
    "G-monotonic": ("ax1 ay1, rx1 ry", "monotonic-atomic-view"),
    "fractured-read": ("ax1 ay1, ry rx1", "read-atomic"),
    "fractured-read-process": ("1:ax1 | 1:ay1 | 1:rx", "strong-session-read-atomic"),
    "causality-violation": ("ax1, rx1 ay1, ry1 rx", "causal"),
    "causality-violation-process": ("1:ax1 | 1:ay1, 2:ry1 rx", "strong-session-causal"),
    "internal": ("ax1 | rx1 ax2 rx1", "read-atomic"),
    "future-read": ("rx1 ax1", "read-committed"),
    "garbage-read": ("rx7", "read-committed"),
    "dirty-update": ("!ax1 | ax2 | rx12", "read-committed"),
    "duplicate-elements": ("ax1 | rx11", "read-uncommitted"),
    "incompatible-order": ("ax1, ax2 | rx12, rx21", "read-committed"),
    "lost-update": ("rx ax1, rx ax2 | rx12", "cursor-stability"),
}


def parse_transactions(notation: str) -> list[Op]:
    events, late_ends = [], []
    for concurrent in notation.split("|"):
        ends = []
        for number, txn in enumerate(concurrent.split(","), start=1):
            client, _, micros = txn.strip(" !~").rpartition(":")
            process = 1000 + int(client or number)
            status: Any = "fail" if "!" in txn else "ok"
            value = [
                ["append", 90 + ord(key), int("".join(digits))]
                if f == "a"
                else ["r", 90 + ord(key), list(map(int, digits))]
                for f, key, *digits in micros.split()
            ]
            events.append(Op(process=process, type="invoke", f="txn", value=value))
            end = Op(process=process, type=status, f="txn", value=value)
            (late_ends if "~" in txn else ends).append(end)
        events += ends
    return events + late_ends


@pytest.mark.parametrize("kind", ANOMALIES)
def test_an_anomaly_injected_into_a_long_history_is_found(kind: str) -> None:
    notation, level = ANOMALIES[kind]
    events = Database("serial", seed=7).events
    for index in (0, 300, len(events)):
        result = check_level(
            [*events[:index], *parse_transactions(notation), *events[index:]], level
        )
        assert result.verdict == "invalid"
        assert kind in {anomaly.kind for anomaly in result.anomalies}
        assert set(result.stats["ruled_out"]) & weaker(level)
        assert all(len(anomaly.ops) <= 8 for anomaly in result.anomalies)


def test_unread_appends_constrain_the_commit_order() -> None:
    """T3 missed ``x1``, so it appended to ``z`` before T1. But it read ``y2``, after ``y1``."""
    events = parse_transactions("az1 ax1 ay1, ay2, ry12 rx az2")
    assert check_level(events, "update-atomic").verdict == "invalid"
    assert check_level(events, "causal").verdict == "valid"
