"""``counter``: every node of a replicated counter ends up with the sum of all adds.

A failed add does not count.  An indeterminate add may take effect at any time or never, so several
sums can be correct, and the checker considers all of them:

    add 5 acknowledged, add 3 and add -4 unknown    ->    1, 4, 5, 8

- ``wrong-sum``: a node's last read is none of these sums, although it began at least ``settle_s``
  after the last add and the last heal.
- ``divergence``: two such reads differ by an amount that indeterminate adds cannot explain.
- ``impossible-sum``: a read is outside the range that the adds invoked so far can produce.

``stats`` contains adds, unknown, sum (of the acknowledged adds), least and most (the range of
correct sums), nodes and settle_s.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise, product
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import (
    at_least_one,
)
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    because,
    counted,
    result,
    step,
    unknown,
    unknown_function,
)
from splitbrain.checkers.statement import Statement, summarize
from splitbrain.checkers.time_text import when
from splitbrain.checkers.verdict import Anomaly, CheckSettings, Result
from splitbrain.checkers.workloads.convergence import FinalReads, healed_ns, nodes_read
from splitbrain.errors import BadOperation
from splitbrain.history.history import History
from splitbrain.history.op import Op

_SPAN_MAX: Final = 1 << 22
"""If the range of possible sums is at most this wide, they are stored as a bit set."""
_SUMS_MAX: Final = 1 << 16
"""The maximum size of a set of sums.  Beyond it, only the minimum and maximum are known."""

Read = tuple[Op, Op]


class Sums:
    """The sums of all subsets of the given numbers, including the empty subset.

    >>> sums = Sums([3, -4])
    >>> [number for number in range(-9, 9) if number in sums]
    [-4, -1, 0, 3]
    """

    def __init__(self, numbers: Iterable[int]) -> None:
        numbers = list(numbers)
        self.least = sum(number for number in numbers if number < 0)
        self.most = sum(number for number in numbers if number > 0)
        self._bits: int | None = None
        """Bit n is set if ``least + n`` is a sum."""
        self._sums: set[int] | None = None
        if self.most - self.least <= _SPAN_MAX:
            # Omitting a negative number adds its absolute value to the minimum sum.
            self._bits = 1
            for number in numbers:
                self._bits |= self._bits << abs(number)
            return
        sums = {0}
        for number in numbers:
            sums |= {total + number for total in sums}
            if len(sums) > _SUMS_MAX:
                return
        self._sums = sums

    @property
    def is_exact(self) -> bool:
        """Whether the sums are known exactly.  If not, every number in their range is accepted."""
        return self._bits is not None or self._sums is not None

    def __contains__(self, number: int) -> bool:
        if not self.least <= number <= self.most:
            return False
        if self._sums is not None:
            return number in self._sums
        return self._bits is None or bool(self._bits >> (number - self.least) & 1)


class CounterChecker:
    """At the end, every node has the sum of all adds.

    Args:
        settle_s: the number of seconds that an add may take to reach every node.  The option
            ``converge-seconds`` of ``check`` overrides it.
        final: the final reads, if they cannot be derived from nodes and times.  Each must return a
            possible sum, but they may differ by indeterminate adds, as in Maelstrom.
    """

    def __init__(self, *, settle_s: float = 0.0, final: FinalReads | None = None) -> None:
        self.settle_s, self.final = settle_s, final

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        settle_s = float(
            CheckSettings.of(options, converge_seconds=self.settle_s).converge_seconds
        )
        adds: list[tuple[Op, Op | None]] = []
        reads: list[Read] = []
        for invoke, end in history.invocations():
            if invoke.f == "add":
                _require_integer(invoke)
                adds.append((invoke, end))
            elif invoke.f != "read":
                raise unknown_function(invoke, "a counter", ("add", "read"))
            elif end is not None and end.type == "ok":
                _require_integer(end)
                reads.append((invoke, end))
        acknowledged_adds = [
            (invoke, end) for invoke, end in adds if end is not None and end.type == "ok"
        ]
        unknown_adds = [
            invoke.value for invoke, end in adds if end is None or end.type == "info"
        ]
        total = sum(invoke.value for invoke, _ in acknowledged_adds)
        unknown_sums = Sums(unknown_adds)
        add_ends = [end for _, end in acknowledged_adds]
        last_reads, settled_reads = self._last_reads(history, reads, add_ends, settle_s)
        stats = {
            "adds": len(adds),
            "unknown": len(unknown_adds),
            "sum": total,
            "least": total + unknown_sums.least,
            "most": total + unknown_sums.most,
            "nodes": len(last_reads),
            "settle_s": settle_s,
        }
        wrong_reads = [read for read in last_reads if read[1].value - total not in unknown_sums]
        right_reads = [read for read in settled_reads if read[1].value - total in unknown_sums]
        settled = {invoke.index for invoke, _ in settled_reads}
        anomalies = [
            *_impossible_sums(adds, reads),
            *(_wrong_sum(r, total, unknown_sums) for r in wrong_reads if r[0].index in settled),
            *self._overlapping_reads(reads, acknowledged_adds, unknown_adds),
            *_divergence(right_reads if self.final is None else (), unknown_sums),
        ]
        if self.final is not None and settle_s:
            quiet_ns = max(
                (op.time_ns for op in (*add_ends, *history.nemesis_ops())), default=0
            )
            possible = (read for read in reads if read[1].value - total in unknown_sums)
            anomalies += _reverted(
                possible, right_reads, quiet_ns, round(settle_s * 1e9), unknown_sums
            )
        agree = len({read[1].value for read in last_reads}) <= 1
        if not anomalies and (wrong_reads or (not agree and self.final is None)):
            read = (wrong_reads or last_reads)[0]
            text = f"{_read_text(read)} at {when(read[1])}, when some adds may not have reached it yet"
            return unknown("too-early", text, stats=stats, kernel="counter")
        nodes, nodes_text = nodes_read(history, (invoke for invoke, _ in last_reads))
        observed = [
            at_least_one("acknowledged adds", len(acknowledged_adds), "no add succeeded"),
            at_least_one("final reads", len(last_reads), "no node was read at the end"),
            nodes,
        ]
        if (
            not anomalies
            and not unknown_sums.is_exact
            and any(r[1].value != total for r in last_reads)
        ):
            text = (
                f"{len(unknown_adds):,} indeterminate adds have too many possible sums to "
                "enumerate"
            )
            advice = (
                "record a history in which the adds use smaller amounts, or in which fewer adds "
                "time out"
            )
            return unknown(
                "budget", Statement(headline=text, advice=advice), stats=stats, kernel="counter"
            )
        reads_text = counted(len(last_reads), "final read")
        summary = Statement(
            headline=f"{nodes_text} had the correct sum at the end",
            details=(reads_text,),
            has_counts=True,
        )
        if not agree:
            summary = summarize("the final reads differ only by adds whose outcome is unknown")
        return result("counter", anomalies, stats, summary, observations=observed)

    def _overlapping_reads(
        self, reads: Sequence[Read], adds: Sequence[tuple[Op, Op]], unknown_adds: Sequence[int]
    ) -> Iterator[Anomaly]:
        """Check the final reads that began before the last add was acknowledged."""
        final, last_add = self.final, max((end.index for _, end in adds), default=-1)
        for invoke, end in reads:
            if final and invoke.index in final.invocations and invoke.index < last_add:
                total = sum(add.value for add, ok in adds if ok.index < invoke.index)
                concurrent = (
                    add.value
                    for add, ok in adds
                    if ok.index > invoke.index and add.index < end.index
                )
                sums = Sums([*unknown_adds, *concurrent])
                if final.is_settled(invoke) and end.value - total not in sums:
                    yield _wrong_sum((invoke, end), total, sums)

    def _last_reads(
        self, history: History, reads: Sequence[Read], add_ends: Sequence[Op], settle_s: float
    ) -> tuple[list[Read], list[Read]]:
        """Return each node's last read after all adds, and the reads that must have a correct sum."""
        if self.final is not None:
            last_add = max((end.index for end in add_ends), default=-1)
            indexes = {index for index in self.final.invocations if index > last_add}
            indexes |= self.final.early
            final_reads = [read for read in reads if read[0].index in indexes]
            return final_reads, [r for r in final_reads if self.final.is_settled(r[0])]
        quiet_ns = max([healed_ns(history), *(end.time_ns for end in add_ends)])
        quiet_reads = [read for read in reads if read[0].time_ns >= quiet_ns]
        last_reads = {read[0].node or read[0].process: read for read in quiet_reads}
        settled_ns = quiet_ns + round(settle_s * 1e9)
        return [*last_reads.values()], [r for r in quiet_reads if r[0].time_ns >= settled_ns]


def _require_integer(op: Op) -> None:
    if not isinstance(op.value, int) or isinstance(op.value, bool):
        raise BadOperation(
            op, f"the value of a counter operation must be an integer, not {op.value!r}"
        )


def _read_text(read: Read) -> str:
    invoke, end = read
    who = f"node {invoke.node}" if invoke.node else f"process {invoke.process}"
    return f"{who} read {end.value}"


def _impossible_sums(
    adds: Sequence[tuple[Op, Op | None]], reads: Sequence[Read]
) -> Iterator[Anomaly]:
    """Yield the reads outside the range that the adds invoked so far can produce."""
    started_adds = [invoke for invoke, end in adds if end is None or end.type != "fail"]
    i = least = most = 0
    for read in sorted(reads, key=lambda read: read[1].index):
        while i < len(started_adds) and started_adds[i].index < read[1].index:
            least += min(0, started_adds[i].value)
            most += max(0, started_adds[i].value)
            i += 1
        if not least <= read[1].value <= most:
            text = (
                f"{_read_text(read)}, but the adds invoked so far allow only {least} to {most}"
            )
            yield anomaly_from_steps("impossible-sum", [step(read[1], text)], *read)


def _wrong_sum(read: Read, total: int, unknown_sums: Sums) -> Anomaly:
    text = f"{_read_text(read)}, but the acknowledged adds sum to {total}"
    steps = [step(read[1], text)]
    if unknown_sums.least != unknown_sums.most:
        steps.append(
            because(
                "the adds with an unknown outcome cannot explain the difference, whichever of "
                "them took effect"
            )
        )
    return anomaly_from_steps("wrong-sum", steps, *read)


def _reverted(
    reads: Iterable[Read], final_reads: Sequence[Read], quiet_ns: int, wait_ns: int, sums: Sums
) -> list[Anomaly]:
    """Report a final read that omits an indeterminate add which a settled read saw long before."""
    first_reads: dict[int, Read] = {}
    for read in reads:
        if read[0].time_ns >= quiet_ns + wait_ns:
            first_reads.setdefault(read[1].value, read)
    for earlier, later in product(first_reads.values(), final_reads):
        is_due = later[0].time_ns >= earlier[1].time_ns + wait_ns
        if is_due and (found := list(_divergence([earlier, later], sums))):
            return found
    return []


def _divergence(settled_reads: Sequence[Read], unknown_sums: Sums) -> Iterator[Anomaly]:
    for earlier, later in pairwise(settled_reads):
        difference = later[1].value - earlier[1].value
        overlap = later[0].index < earlier[1].index
        if difference not in unknown_sums and not (overlap and -difference in unknown_sums):
            steps = [
                *(step(read[1], _read_text(read)) for read in (earlier, later)),
                because(
                    "the nodes must agree once all adds have finished and all faults are healed"
                ),
            ]
            yield anomaly_from_steps("divergence", steps, *earlier, *later)
            return


CHECKERS = {"counter": CounterChecker}
