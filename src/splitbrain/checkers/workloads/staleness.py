"""Measure how stale reads are, for systems that guarantee less than linearizability.

The checker needs registers whose writes have distinct values, and does not support ``delete``.  A
value is *certainly overwritten* once another write has taken effect that began after the value's
own write had taken effect:

    write 1  |----|
    write 2          |----|                      2 follows 1 in any order, so 1 is overwritten here,
    read                       |--| 1            and this read is stale by the time in between

A write has taken effect by its acknowledgment or by the end of a read that returned it, whichever
comes first.  An indeterminate write therefore counts once it has been read, and a failed write
never counts.  The initial value (null) takes effect before everything else.

A read is **stale** if its value had certainly been overwritten before it began, and its age is the
time in between.  The age is a lower bound on the true staleness.

If a bound is set, an older read is a ``stale-beyond-bound`` anomaly.  With or without a bound, it
is an anomaly to read a value that was never written (``garbage-read``), whose write began later
(``future-read``), or whose writes all failed (``failed-write-visible``).  Reads of a value that was
written more than once are not checked, and are counted as ``ambiguous``.

``stats`` contains reads, stale, stale_share, ambiguous, bound_s, beyond_bound, worst_s, ages_s
(quantiles of the ages of stale reads) and nodes (each node's reads, stale reads and worst age).
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import accumulate
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import keep_examples, with_kind_counts
from splitbrain.checkers.observations import (
    successful_reads,
)
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    because,
    process_step,
    quantiles,
    result,
    seconds,
    show,
    step,
    unknown,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import Statement, ran_out_of
from splitbrain.checkers.time_text import TimeFormat
from splitbrain.checkers.verdict import Anomaly, CheckSettings, Result
from splitbrain.errors import RequestError
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

ANOMALIES_MAX: Final = 20
QUANTILES: Final = (0.5, 0.95, 0.99, 1.0)
NEVER: Final = 1 << 62
BEFORE_ALL: Final = -1


class StaleRead(msgspec.Struct, frozen=True):
    """A read of an overwritten value.

    Attributes:
        invoke: the invocation of the read.
        end: the completion of the read.
        newer: the write that had certainly overwritten the value.
        since: the event by which that write had taken effect.
    """

    key: Any
    invoke: Op
    end: Op
    newer: Op
    since: Op

    @property
    def age_ns(self) -> int:
        """How long the value had been overwritten when the read began."""
        return max(0, self.invoke.time_ns - self.since.time_ns)


class _Write(msgspec.Struct):
    """The write of a value, and the event by which it had taken effect.

    Attributes:
        invoke: the invocation of the only attempt that did not fail.
        effective_at: the index of the event by which it had taken effect, or NEVER if there is
            none.
    """

    invoke: Op
    effective_at: int


@declare_scope("key", prefixes=True)
class StalenessChecker:
    """Measures how stale reads are, and compares the age with an optional bound.

    Args:
        bound_s: the maximum age of a stale read in seconds, or None for no limit.  The option
            ``staleness-bound`` of ``check`` overrides it.
    """

    def __init__(self, *, bound_s: float | None = None) -> None:
        self.bound_s = bound_s

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        bound = CheckSettings.of(options, staleness_bound=self.bound_s).staleness_bound
        bound_ns = math.inf if bound is None else int(float(bound) * 1e9)
        all_reads = ReadAges()
        for key, part in history.by_key().items():
            if budget.exceeded():
                undecided = f"key {show(key)} and all later keys"
                return unknown(
                    "budget",
                    ran_out_of(budget.why()),
                    undecided=(undecided,),
                )
            all_reads.add_key(key, part)
        beyond_bound = [read for read in all_reads.stale if read.age_ns > bound_ns]
        beyond_bound.sort(key=lambda read: -read.age_ns)
        if len(beyond_bound) > ANOMALIES_MAX:  # list the earliest read, then the worst ones
            first = min(beyond_bound, key=lambda read: read.end.index)
            beyond_bound = [first, *(read for read in beyond_bound if read is not first)]
        examples = [_beyond_bound(read, bound) for read in beyond_bound[:ANOMALIES_MAX]]
        anomalies = with_kind_counts(examples, {"stale-beyond-bound": len(beyond_bound)})
        ages = sorted(read.age_ns for read in all_reads.stale)
        reads = sum(row["reads"] for row in all_reads.nodes.values())
        stats = {
            "reads": reads,
            "stale": len(ages),
            "stale_share": round(len(ages) / reads, 6) if reads else None,
            "ambiguous": all_reads.ambiguous,
            "phantoms": len(all_reads.phantoms),
            "bound_s": bound,
            "beyond_bound": len(beyond_bound),
            "worst_s": seconds(ages[-1]) if ages else 0.0,
            "ages_s": quantiles(ages, QUANTILES),
            "nodes": dict(sorted(all_reads.nodes.items())),
        }
        summary = f"none of the {reads:,} reads was stale"
        if ages:
            worst_s = stats["worst_s"]
            summary = f"{len(ages):,} of {reads:,} reads were stale, by at most {worst_s:.3f} s"
        return result(
            "staleness",
            [*keep_examples(all_reads.phantoms, ANOMALIES_MAX), *anomalies],
            stats,
            Statement(headline=summary, has_counts=True),
            more=f"; {summary}",
            assumed=("all writes to a key have distinct values",),
            observations=[successful_reads(reads + all_reads.ambiguous)],
        )


class ReadAges:
    """Collects the reads of all keys, and their ages."""

    def __init__(self) -> None:
        self.nodes: dict[str, dict[str, Any]] = {}
        self.stale: list[StaleRead] = []
        self.phantoms: list[Anomaly] = []
        self.ambiguous = 0

    def add_key(self, key: Any, part: History) -> None:
        attempts: dict[Any, list[tuple[Op, Op | None]]] = {}
        reads: list[tuple[Op, Op, Any]] = []
        for invoke, end in part.invocations():
            if invoke.f == "write":
                attempts.setdefault(freeze(invoke.value), []).append((invoke, end))
            elif invoke.f != "read":
                raise RequestError(
                    f"event {invoke.index}: the staleness checker supports only read and "
                    f"write, not {invoke.f!r}"
                )
            elif end is not None and end.type == "ok":
                reads.append((invoke, end, freeze(end.value)))
        writes, ambiguous_values = _writes(attempts)
        for _, end, value in reads:  # a value that was read had taken effect
            write = writes.get(value)
            if write is not None and write.invoke.index < end.index:
                write.effective_at = min(write.effective_at, end.index)
        overwritten = _overwritten(writes)
        for invoke, end, value in reads:
            node_stats = self.nodes.setdefault(
                invoke.node or "", {"reads": 0, "stale": 0, "worst_s": 0.0}
            )
            node_stats["reads"] += 1
            write, newer = writes.get(value), overwritten.get(value)
            if value in ambiguous_values:
                self.ambiguous += 1
            elif value is not None and (write is None or write.invoke.index > end.index):
                invocations = [attempt for attempt, _ in attempts.get(value, ())]
                self.phantoms.append(_phantom(key, invoke, end, invocations))
            elif newer is not None and newer.effective_at < invoke.index:
                stale_read = StaleRead(
                    key, invoke, end, newer.invoke, part.at(newer.effective_at)
                )
                self.stale.append(stale_read)
                node_stats["stale"] += 1
                node_stats["worst_s"] = max(node_stats["worst_s"], seconds(stale_read.age_ns))


def _writes(
    attempts: Mapping[Any, Sequence[tuple[Op, Op | None]]],
) -> tuple[dict[Any, _Write], set[Any]]:
    """Return the writes of values with one non-failed attempt, and the values with several."""
    writes: dict[Any, _Write] = {}
    ambiguous_values: set[Any] = set()
    for value, value_attempts in attempts.items():
        possible_writes = [
            pair for pair in value_attempts if pair[1] is None or pair[1].type != "fail"
        ]
        if len(possible_writes) > 1 or (value is None and possible_writes):
            ambiguous_values.add(value)
        elif possible_writes:
            invoke, end = possible_writes[0]
            effective_at = end.index if end is not None and end.type == "ok" else NEVER
            writes[value] = _Write(invoke, effective_at)
    return writes, ambiguous_values


def _overwritten(writes: Mapping[Any, _Write]) -> dict[Any, _Write]:
    """Map each value, including the initial one, to the first write that certainly overwrote it."""
    ordered = sorted(writes.items(), key=lambda item: item[1].invoke.index)
    invocations = [write.invoke.index for _, write in ordered]
    # For each position, the write at or after it that took effect first.
    first_effective = partial(min, key=lambda write: write.effective_at)
    next_effective = list(
        accumulate((write for _, write in reversed(ordered)), first_effective)
    )[::-1]
    overwriting: dict[Any, _Write] = {}
    values = [(None, BEFORE_ALL), *((value, write.effective_at) for value, write in ordered)]
    for value, effective_at in values:
        position = bisect_right(invocations, effective_at)
        if position < len(next_effective) and next_effective[position].effective_at < NEVER:
            overwriting[value] = next_effective[position]
    return overwriting


def _beyond_bound(read: StaleRead, bound: Any) -> Anomaly:
    old, new = show(freeze(read.end.value)), show(freeze(read.newer.value))
    bound_ns = int(float(bound) * 1e9)
    times = TimeFormat([read.since.time_ns, read.invoke.time_ns, read.age_ns, bound_ns])
    effect = f"of {new} had taken effect by this time"
    if read.since.process == read.newer.process:
        write = process_step(read.since, effect, request="write")
    else:  # another process read the new value
        write = step(read.since, f"process {read.newer.process}'s write {effect}")
    steps = [
        write,
        process_step(
            read.invoke,
            f"started a read that returned the older value {old}",
        ),
        because(
            f"the value was stale by {times.seconds(read.age_ns)}, but the maximum allowed "
            f"staleness is {times.seconds(bound_ns)}"
        ),
    ]
    ops = (read.newer, read.since, read.invoke, read.end)
    return anomaly_from_steps("stale-beyond-bound", steps, *ops, key=read.key, times=times)


def _phantom(key: Any, invoke: Op, end: Op, attempts: Sequence[Op]) -> Anomaly:
    value = show(freeze(end.value))
    kind, remark = "garbage-read", f", but no operation ever wrote {value}"
    if attempts and attempts[0].index > end.index:
        kind, remark = "future-read", " before any write of that value had started"
    elif attempts:
        kind, remark = "failed-write-visible", ", although every write of that value had failed"
    steps = [
        process_step(end, f"read {value}{remark}"),
        *(process_step(op, f"started to write {value}") for op in attempts[:1]),
    ]
    return anomaly_from_steps(
        kind, steps, invoke, end, *attempts[:5], key=key, culprit=end.index
    )


CHECKERS = {"staleness": StalenessChecker}
