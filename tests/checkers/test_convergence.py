"""Convergence, in examples and compared with a check of every pair of settled reads."""

from __future__ import annotations

from itertools import combinations
from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.checkers.workloads.convergence import ConvergenceChecker
from splitbrain.env.random import Random, Stream
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

from .scripts import scripted, timed

SHAPE = HistoryProfile(calls=25, processes=4, crash=0.15, refuse=0.05)


def check(history: History, settle_s: float = 0.0) -> Result:
    return ConvergenceChecker(settle_s=settle_s).check(history, {}, Budget(10))


def with_final_reads(stream: Stream, history: History, *, stale_fraction: float) -> History:
    """Append reads of the key from several nodes, some of which return an older value."""
    values = [op.value for op in history if op.f == "write" and op.type == "invoke"]
    truth = next(
        (op.value for op in reversed(history) if op.f == "read" and op.type == "ok"), None
    )
    ops = list(history)
    running: dict[int, Op] = {}
    base = 1 + max((op.process for op in history), default=0)
    left = 20
    while left or running:
        process = base + stream.randrange(8)
        if process in running:
            value = (
                stream.choice([None, *values]) if stream.random() < stale_fraction else truth
            )
            ops.append(msgspec.structs.replace(running.pop(process), type="ok", value=value))
        elif left:
            left -= 1
            op = Op(process=process, type="invoke", f="read", key="k0", node=f"n{process % 2}")
            running[process] = op
            ops.append(op)
    return History(
        msgspec.structs.replace(op, index=n, time_ns=n * 1_000_000) for n, op in enumerate(ops)
    )


def by_definition(history: History, settle_s: float) -> bool | None:
    """Return whether two settled reads diverge, or None if no pair is from different nodes."""
    calls = list(history.invocations())
    writes = [(i, c) for i, c in calls if i.f == "write"]
    done = [c for _, c in writes if c is not None and c.type == "ok"]
    unknown = {i.value for i, c in writes if c is None or c.type == "info"}
    quiet_ns = max((c.time_ns for c in done), default=-1)
    reads = [
        (i, c)
        for i, c in calls
        if i.f == "read"
        and c is not None
        and c.type == "ok"
        and all(i.index > w.index for w in done)
        and i.time_ns >= quiet_ns + settle_s * 1e9
    ]

    def node_of(op: Op) -> Any:
        return op.node or op.process

    def explained(read: tuple[Op, Op], other: tuple[Op, Op]) -> bool:
        """Return whether ``read`` saw an indeterminate write that may have followed ``other``."""
        return read[1].value in unknown and not other[0].index > read[1].index

    pairs = [(a, b) for a, b in combinations(reads, 2) if node_of(a[0]) != node_of(b[0])]
    if not pairs:
        return None
    return any(
        a[1].value != b[1].value and not explained(a, b) and not explained(b, a)
        for a, b in pairs
    )


def test_atomic_register_never_diverges() -> None:
    """The history names no nodes, so its processes count as nodes."""
    for seed in range(100):
        stream = Random(seed).stream("converged")
        history = synthetic(
            stream, msgspec.structs.replace(SHAPE, functions=("read", "read", "write"))
        )
        assert check(history).verdict != INVALID


def test_verdict_matches_a_comparison_of_all_pairs() -> None:
    for seed in range(300):
        stream = Random(seed).stream("final-reads")
        stale_fraction = stream.choice((0.0, 0.1, 0.6))
        shape = msgspec.structs.replace(
            SHAPE, calls=stream.choice((3, 25)), crash=stream.random()
        )
        history = with_final_reads(
            stream, synthetic(stream, shape), stale_fraction=stale_fraction
        )
        settle_s = stream.choice((0.0, 0.01, 0.02, 1.0))
        diverged = by_definition(history, settle_s)
        expected = {None: UNKNOWN, True: INVALID, False: VALID}[diverged]
        result = check(history, settle_s)
        assert result.verdict == expected, result.summary
        assert [a.kind for a in result.anomalies] == (["divergence"] if diverged else [])
        assert result.stats["compared"] == (diverged is not None)


def key_history(script: str, *, faults: bool = False) -> History:
    """Build the script's history on key 3, optionally followed by a fault and its heal."""
    ops = list(scripted(script))
    for f in ("start-kill", "start-kill", "stop-kill", "stop-kill") if faults else ():
        ops.append(Op(process=NEMESIS, type="info", f=f, value={"id": "kill-1"}))
    return timed([msgspec.structs.replace(op, index=-1, key=3) for op in ops])


def test_divergence_names_both_reads() -> None:
    result = check(key_history("0 write 1, 0 write 2, 1 read 2, 2 read 1"))
    (anomaly,) = result.anomalies
    assert (anomaly.kind, anomaly.key, anomaly.ops) == ("divergence", 3, (3, 4, 5, 6, 7))
    assert anomaly.explanation == (
        "key 3: at 5.000 s, process 1 read 2 from node n1. At 7.000 s, process 2 read 1 "
        "from node n2. The nodes must agree once all writes have finished and all faults "
        "are healed"
    )
    assert anomaly.picture is not None
    assert anomaly.picture["answers"] == {"n1": "2", "n2": "1"}
    assert result.stats["diverged_keys"] == [3]


EXAMPLES = {
    "reads from a single node are not compared": (UNKNOWN, "0 write 1, 1 read 1, 1 read nil"),
    "an indeterminate write may take effect late": (VALID, "write 1, write? 5, read 1, read 5"),
    "an indeterminate write may not disappear again": (INVALID, "write 1, write? 5, read 5, read 1"),
    "two nodes disagree": (INVALID, "write 1, read 1, read nil"),
    "reads before the last write": (VALID, "read nil, write 1, read 1, read 1"),
    "delete and cas count as writes": (
        VALID, "write 1, delete? nil, cas? 1>4, read 1, read 4, read nil"
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", EXAMPLES)
def test_verdicts_of_examples(name: str) -> None:
    verdict, script = EXAMPLES[name]
    history = key_history(script)
    assert check(history).verdict == verdict
    timeless = History(msgspec.structs.replace(op, time_ns=-1) for op in history)
    assert check(timeless).verdict == verdict, (
        "a history without times is checked by its event order"
    )


def test_settling_time_is_allowed_and_measured() -> None:
    history = key_history("0 write 1, 0 write 2, 1 read 1, 2 read 2, 1 read 2")
    assert check(history).verdict == INVALID
    later = check(history, settle_s=2.5)
    assert later.verdict == VALID
    assert later.stats["slowest_s"] == 2.0


def test_reads_before_the_last_heal_do_not_count() -> None:
    assert check(key_history("write 1, read 1, read nil", faults=True)).verdict == UNKNOWN
