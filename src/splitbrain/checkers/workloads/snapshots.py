"""``snapshot-reads`` and ``versioned``: a snapshot shows a single state, which never changes.

The keys of a group are always written together with the same value.  A successful ``read`` goes
over the group several times in one transaction, and returns a list of values for each pass.  If two
keys differ within a pass, the anomaly is ``fractured-read``.  If two passes differ, it is
``non-repeatable-read``.  Read committed allows both, so they are only counted at that level.

A successful ``read-at`` returns [version, value], the value of a key at a past timestamp.  If two
reads at the same version differ, the anomaly is ``version-changed``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.levels import allows
from splitbrain.checkers.observations import (
    some_read,
    successful_reads,
)
from splitbrain.checkers.result_text import (
    acknowledged,
    anomaly_from_steps,
    counted,
    process_step,
    result,
    show,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op


@declare_scope(prefixes=True)
class SnapshotChecker:
    """Keys that are written together have equal values in every read.

    Args:
        lawful: whether the isolation level allows one transaction to read several snapshots.
        level: the isolation level, as an alternative to ``lawful``.
    """

    def __init__(self, *, lawful: bool = False, level: str | None = None) -> None:
        self.lawful = lawful or allows(level, "mixed-snapshots")
        self._is_monotonic = not (lawful or allows(level, "G-monotonic"))

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        reads = list(acknowledged(history, "read"))
        anomalies = [problem for invoke, end in reads for problem in _fractures(invoke, end)]
        stats: dict[str, Any] = {"reads": len(reads), "wrong": len(anomalies)}
        summary = summarize(
            "every read came from a single snapshot",
            f"{counted(len(reads), 'read')} of key groups",
        )
        if self.lawful and anomalies:
            stats["lawful"] = len(anomalies)
            summary = summarize(
                "some reads mixed several snapshots, which the isolation level allows",
                f"{len(anomalies):,} of {counted(len(reads), 'read')} did so",
            )
            anomalies = [
                problem
                for invoke, end in reads
                if self._is_monotonic and _goes_back(end.value)
                for problem in _fractures(invoke, end)
            ]
        observed = [successful_reads(len(reads))]
        return result("snapshots", anomalies, stats, summary, observations=observed)


def _goes_back(passes: Sequence[Sequence[Any]]) -> bool:
    """Whether a transaction read a value that it had already seen replaced.

    Only the first pass reads the keys in a known order.

    >>> _goes_back([[1, 2], [2, 3]]), _goes_back([[1, 2], [1, 2]]), _goes_back([[1, None]])
    (False, True, True)
    """
    *replaced, latest = (value for value, _ in groupby([None, *freeze(passes[0])]))
    later = {latest}.union(*map(freeze, passes[1:]))
    return len(set(replaced)) < len(replaced) or not later.isdisjoint(replaced)


def _fractures(invoke: Op, end: Op) -> Iterator[Anomaly]:
    passes = [freeze(read) for read in end.value]

    def violation(kind: str, text: str) -> Anomaly:
        steps = [process_step(end, f"read {text}")]
        return anomaly_from_steps(kind, steps, end, key=invoke.key, noun="group")

    for values in passes:
        if len(set(values)) > 1:
            text = (
                f"{show(values)} from keys that are always written together with the same value"
            )
            yield violation("fractured-read", text)
            return
    if len(set(passes)) > 1:
        text = f"{show(passes[0])} and then {show(passes[-1])} in one transaction"
        yield violation("non-repeatable-read", text)


@declare_scope(prefixes=True)
class VersionedChecker:
    """The value of a key at a timestamp never changes."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        first: dict[tuple[Any, int], tuple[Any, Op]] = {}
        anomalies, reads = [], 0
        for invoke, end in acknowledged(history, "read-at"):
            reads += 1
            version, value = end.value
            first_value, other = first.setdefault((invoke.key, version), (freeze(value), end))
            if first_value != freeze(value):
                steps = [
                    process_step(op, f"read {show(read)} as of timestamp {version}")
                    for op, read in ((other, first_value), (end, freeze(value)))
                ]
                anomalies.append(
                    anomaly_from_steps("version-changed", steps, other, end, key=invoke.key)
                )
        collected = sum(
            op.f == "read-at" and op.type == "fail" and (op.error or "").startswith("collected")
            for op in history
        )
        stats = {"reads": reads, "versions": len(first), "collected": collected}
        summary = summarize(
            "reads at the same past timestamp always agreed", counted(reads, "historical read")
        )
        observed = some_read("historical reads", reads, "no read-at operation succeeded")
        return result("versioned", anomalies, stats, summary, observations=[observed])


CHECKERS = {"snapshots": SnapshotChecker, "versioned": VersionedChecker}
