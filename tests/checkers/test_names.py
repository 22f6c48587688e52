"""An anomaly has the same kind whichever checker finds it."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.runs.undecodable import UndecodableChecker
from splitbrain.checkers.transactions.evidence import (
    Dump,
    Footprint,
    Part,
    TxnStep,
    WriteRecord,
)
from splitbrain.checkers.transactions.invariants import InvariantChecker
from splitbrain.checkers.transactions.timestamps import TimestampChecker
from splitbrain.checkers.verdict import VALID
from splitbrain.checkers.workloads.queue import QueueChecker
from splitbrain.checkers.workloads.set_full import SetFullChecker
from splitbrain.checkers.workloads.staleness import StalenessChecker
from splitbrain.errors import Undecodable
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .scripts import scripted as keys

KEYS = LinearizableChecker("register")
STALENESS = StalenessChecker()
SET = SetFullChecker(linearizable=True)
QUEUE = QueueChecker()
REPLAY = TimestampChecker()
STORED = InvariantChecker()
UNDECODABLE = UndecodableChecker()

END = {"": "ok", "!": "fail", "?": "info"}


def txn(start_ts: int, commit_ts: int = 0, **steps: Any) -> Footprint:
    """Build the footprint of a transaction from reads (``x=("get", 1)``) and writes (``x=1``)."""
    listed = [
        TxnStep(value[0], key, value[1], 0, *value[2:])
        if isinstance(value, tuple)
        else TxnStep("put", key, value)
        for key, value in steps.items()
    ]
    return Footprint(
        start_ts=start_ts, commit_ts=commit_ts, steps=listed, primary="x", path="2pc"
    )


def txns(
    order: str, *footprints: Footprint, stored: tuple[WriteRecord, ...] | None = None
) -> History:
    """Build a history in the given event order.  In ``a b b a!``, a outlasts b and then fails."""
    ops: list[Op] = []
    open_names: set[str] = set()
    for token in order.split():
        name, outcome = token[0], token[1:]
        number = ord(name) - ord("a")
        ext = footprints[number].ext() if name in open_names else None
        kind: Any = END[outcome] if name in open_names else "invoke"
        open_names.add(name)
        ops.append(Op(process=number, type=kind, f="txn", ext=ext))
    if stored is not None:
        dump = Dump(node="n1", parts=(Part(fresh=True, writes=stored),)).plain()
        ops += [Op(process=99, type=kind, f="dump", value=dump) for kind in ("invoke", "ok")]  # type: ignore[arg-type]
    return History(ops)


def put(key: str, start_ts: int, commit_ts: int, value: Any) -> WriteRecord:
    return WriteRecord(key, commit_ts, start_ts, "put", value)


def undecodable() -> History:
    error = Undecodable(b"[1, 2", key="x")
    ops = [
        Op(process=0, type="invoke", f="read"),
        Op(process=0, type="fail", f="read", error=str(error), ext=error.ext),
    ]
    return History(ops)


ONE, TWO = txn(1, 3, x=1), txn(5, 9, x=2)
LATE, SAME = txn(1, 6, x=1), txn(1, 9, x=1)
BOTH = (put("x", 1, 3, 1), put("x", 5, 9, 2))
OLD = txn(12, x=("get", 1))
"""A transaction that should have read the value that TWO wrote."""
HALF = put("y", 5, 9, 2)
VERSIONED = txn(12, x=("get", 1, 3))
"""Like OLD, but the system also reported the version that was read."""
NEW = txn(14, x=("get", 2))
SOON = txn(11, x=("get", 2))
PAIR = txn(5, 9, x=2, y=2)

TABLE: list[tuple[str, Any, History]] = [
    # an old value is read while the newer one still exists
    ("stale-read", KEYS, keys("write 1, write 2, read 1, read 2")),
    ("stale-read", REPLAY, txns("a a b b c c d d", ONE, TWO, OLD, NEW)),
    ("stale-read", REPLAY, txns("a a b b c c", ONE, TWO, OLD, stored=BOTH)),
    ("stale-read", STORED, txns("a a b b c c", ONE, TWO, VERSIONED, stored=BOTH)),
    # the newer value was read before it was acknowledged, so its commit was visible
    ("stale-read", REPLAY, txns("a a b d d c c b", ONE, TWO, OLD, SOON)),
    ("stale-element", SET, keys("add 1, read [], read [1]")),
    # an old value is read and the newer one is gone
    ("lost-write", KEYS, keys("write 1, write 2, read 1, read 1")),
    ("lost-write", REPLAY, txns("a a b b c c", ONE, TWO, OLD, stored=BOTH[:1])),
    ("lost-write", REPLAY, txns("a a b b c c d d", ONE, TWO, OLD, txn(14, x=("get", 1)))),
    ("lost-write", REPLAY, txns("a a b b d d c c", ONE, TWO, OLD, SOON, stored=BOTH[:1])),
    ("lost-write", STORED, txns("a a b b", ONE, TWO, stored=BOTH[:1])),
    ("lost-element", SET, keys("add 1, read [], read []")),
    ("half-transaction", REPLAY, txns("a a b b c c", ONE, PAIR, OLD, stored=(BOTH[0], HALF))),
    # the read was correct, but a later commit has a lower timestamp
    ("commit-below-read", REPLAY, txns("a a b c c b", ONE, TWO, OLD, stored=BOTH)),
    ("commit-below-read", REPLAY, txns("a a c b b c", ONE, TWO, OLD, stored=BOTH)),
    ("commit-below-read", STORED, txns("a a b c c b", ONE, TWO, VERSIONED, stored=BOTH)),
    ("fractured-read", REPLAY, txns("a a b c c b", ONE, PAIR, txn(12, x=("get", 1), y=("get", 2)))),
    # a value is read before it is written
    ("future-read", KEYS, keys("read 1, write 1")),
    ("future-read", STALENESS, keys("read 1, write 1")),
    ("future-read", SET, keys("read [1], add 1, read [1]")),
    ("future-read", REPLAY, txns("a a b c b c", ONE, txn(4, x=("get", 2)), TWO)),
    # a write that was reported as failed is visible
    ("failed-write-visible", KEYS, keys("write! 1, read 1")),
    ("failed-write-visible", STALENESS, keys("write! 1, read 1")),
    ("failed-write-visible", SET, keys("add! 1, read [1]")),
    ("failed-write-visible", QUEUE, keys("enqueue! 1, dequeue 1")),
    ("failed-write-visible", REPLAY, txns("a a! b b", txn(1, x=2), NEW)),
    ("aborted-read", REPLAY, txns("a a! b b", txn(1, x=2), NEW, stored=())),
    ("ghost-commit", REPLAY, txns("a a! b b", txn(1, x=2), NEW, stored=(put("x", 1, 3, 2),))),
    # a value was never written
    ("garbage-read", KEYS, keys("write 1, read 7")),
    ("garbage-read", STALENESS, keys("write 1, read 7")),
    ("garbage-read", REPLAY, txns("a a b b", ONE, txn(12, x=("get", 7)))),
    ("garbage-read", STORED, txns("a a", ONE, stored=(put("x", 1, 3, 7),))),
    ("garbage-read", UNDECODABLE, undecodable()),
    ("phantom-element", SET, keys("add 1, read [1 7]")),
    ("phantom-element", QUEUE, keys("dequeue 7")),
    # two writers of one key
    ("write-overlap", REPLAY, txns("a b a b", LATE, TWO)),
    ("write-overlap", STORED, txns("a b a b", LATE, TWO, stored=(put("x", 1, 6, 1), BOTH[1]))),
    ("duplicate-commit-ts", REPLAY, txns("a b a b", SAME, TWO)),
    ("duplicate-commit-ts", STORED, txns("a b a b", SAME, TWO, stored=(put("x", 1, 9, 1), BOTH[1]))),
    # a wrong commit timestamp is reported
    ("commit-ts-mistold", STORED, txns("a a", txn(1, 4, x=1), stored=BOTH[:1])),
]  # fmt: skip


@pytest.mark.parametrize(
    ("kind", "checker", "history"),
    [
        pytest.param(*row, id=f"{row[0]}-{type(row[1]).__name__}-{n}")
        for n, row in enumerate(TABLE)
    ],
)
def test_every_checker_reports_the_same_kind(kind: str, checker: Any, history: History) -> None:
    result = checker.check(history, {}, Budget(10))
    assert not result_problems(result, history)
    assert {anomaly.kind for anomaly in result.anomalies} == {kind}, result.summary


def test_replay_uses_stored_timestamps_instead_of_reported_ones() -> None:
    late = txns("a a b b", txn(1, 9, x=1), txn(4, x=("get", 1)), stored=BOTH[:1])
    assert REPLAY.check(late, {}, Budget(5)).verdict == VALID
