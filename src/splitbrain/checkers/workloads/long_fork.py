"""``long-fork``: two reads never observe two writes in opposite orders.

Each key is written once.  If the reads of a group of keys are sorted by the number of writes that
they observed, each must include all writes of the previous one.  Otherwise each of the two reads
observed a write that the other missed, and no single sequence of snapshots explains both.  This is
a ``long-fork``.  Parallel snapshot isolation allows it, but snapshot isolation does not.

A successful ``read`` of a group returns a list of [key, value or null].  The value of a ``write``
is [key, value], or just the key if the value is 1.  If the history contains writes, a value that
none of them can explain is a ``garbage-read``, a ``failed-write-visible`` or a ``future-read``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import (
    some_read,
    successful_reads,
)
from splitbrain.checkers.result_text import (
    acknowledged,
    anomaly_from_steps,
    because,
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


@declare_scope("key", prefixes=True)
class LongForkChecker:
    """One order of the writes explains all reads of a group.

    Args:
        lawful: whether the isolation level allows several orders.
    """

    def __init__(self, *, lawful: bool = False) -> None:
        self.lawful = lawful

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        groups: dict[Any, list[tuple[frozenset[Any], Op]]] = {}
        for invoke, end in acknowledged(history, "read"):
            seen_keys = frozenset(key for key, value in end.value if value is not None)
            groups.setdefault(invoke.key, []).append((seen_keys, end))
        forks, partial = [], 0
        for group, reads in groups.items():
            reads.sort(key=lambda read: (len(read[0]), read[1].index))
            partial += sum(0 < len(seen_keys) < len(end.value) for seen_keys, end in reads)
            for (fewer_keys, first), (more_keys, second) in pairwise(reads):
                if not fewer_keys <= more_keys:
                    first_key = min(fewer_keys - more_keys, key=str)
                    second_key = min(more_keys - fewer_keys, key=str)
                    steps = [
                        process_step(
                            first,
                            f"saw the write to key {first_key}, but not "
                            f"the one to key {second_key}",
                        ),
                        process_step(
                            second,
                            f"saw the write to key {second_key}, but "
                            f"not the one to key {first_key}",
                        ),
                        because("the two reads disagree on which write happened first"),
                    ]
                    forks.append(
                        anomaly_from_steps(
                            "long-fork", steps, first, second, key=group, noun="group"
                        )
                    )
        count = sum(map(len, groups.values()))
        stats: dict[str, Any] = {
            "groups": len(groups),
            "reads": count,
            "partial_reads": partial,
        }
        summary = summarize(
            "all reads observed the writes in the same order",
            f"{counted(count, 'read')} of {counted(len(groups), 'key group')}",
        )
        if self.lawful and forks:
            stats["lawful"] = {"long-fork": len(forks)}
            summary = summarize(
                "long forks occurred, which the isolation level allows",
                f"{len(forks):,} of {counted(count, 'read')} disagreed with another read "
                "on the order of two writes",
            )
            forks = []
        observed = [
            successful_reads(count),
            some_read(
                "reads of a write",
                sum(bool(keys) for reads in groups.values() for keys, _ in reads),
                "no read saw any write",
            ),
        ]
        return result(
            "long-fork",
            [*_unwritten_values(history), *forks],
            stats,
            summary,
            observations=observed,
        )


def written(value: Any) -> tuple[Any, Any]:
    """Return the key and the value of a write."""
    return (value[0], value[1]) if isinstance(value, list) else (value, 1)


def _unwritten_values(history: History) -> Iterator[Anomaly]:
    """Report the first read of each value that no write explains."""
    writes: dict[Any, tuple[Op, bool]] = {}
    for invoke, end in history.invocations():
        if invoke.f == "write":
            name = (invoke.key, *freeze(written(invoke.value)))
            if name not in writes or writes[name][1]:  # keep the first write that did not fail
                writes[name] = invoke, end is not None and end.type == "fail"
    reported = set()
    if not writes:
        return
    for invoke, end in acknowledged(history, "read"):
        for key, value in end.value:
            name = (invoke.key, key, freeze(value))
            write, failed = writes.get(name, (None, False))
            if value is None or name in reported:
                continue
            if write is None:
                kind, reason = "garbage-read", "but no operation ever wrote that value"
            elif failed:
                kind, reason = "failed-write-visible", "although the write of that value failed"
            elif write.index > end.index:
                kind, reason = "future-read", "before the write of that value started"
            else:
                continue
            reported.add(name)
            shown = show(freeze(value))
            steps = [process_step(end, f"read {shown} from key {key}, {reason}")]
            if write is not None:
                steps.append(process_step(write, f"started to write {shown}"))
            yield anomaly_from_steps(
                kind, steps, write or end, end, key=invoke.key, noun="group", culprit=end.index
            )


CHECKERS = {"long-fork": LongForkChecker}
