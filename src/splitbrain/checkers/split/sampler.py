"""Pairs the events of a long history, and keeps an excerpt for the run's other checkers and report.

The excerpt has every nemesis event and a uniform sample of the operations. Checkers such as
``earned`` also test whether some kind of operation exists, so it further has

- each worker's first operation of each ``Category``, before and after the first fault;
- each node's first success after each nemesis event, and its last success;
- the first acknowledged write, and the first operation that the harness aborted;
- the first undecodable responses, and the harness's own operations.
"""

from __future__ import annotations

from array import array
from bisect import bisect, bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, Final

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.first_write import is_write
from splitbrain.checkers.kinds import REPLICAS
from splitbrain.checkers.result_text import LISTED_MAX
from splitbrain.checkers.runs.earned import OVERDUE
from splitbrain.checkers.runs.undecodable import undecodable
from splitbrain.checkers.verdict import Anomaly
from splitbrain.history.excerpt import (
    Category,
    HistoryExcerpt,
    Operation,
    Overview,
    Unsplittable,
    events_of,
)
from splitbrain.history.op import NEMESIS, Op

SAMPLE_MAX = 20_000
_STEPS_MAX: Final = 20_000
_ERRORS_MAX: Final = 500
_GAP_NS: Final = 100_000_000
_NEAR_EVENTS: Final = 200
"""The distance from an anomaly's events within which all operations are kept."""
_NEAR_ON_KEY: Final = 5_000
"""The distance within which the operations on an anomaly's key are kept."""
_EVIDENCE_MAX: Final = 50_000
_RANKS: Final = 1 << 32
_GOLDEN: Final = 0x9E3779B1
"""Multiples of the golden ratio spread a sample evenly, even over a periodic workload."""


class _Successes:
    """The successes of one node. See ``Overview.successes``."""

    def __init__(self, invoke: Op, end: Op) -> None:
        self.times = array("q")
        self.last = invoke, end
        self.nemesis_events = -1
        """How many nemesis events preceded the invocation of a success, at most."""

    def add(self, invoke: Op, end: Op) -> None:
        self.times.extend((invoke.time_ns, end.time_ns))


class Sampler:
    """Receives the events of a history in order.

    Attributes:
        open: the invocations without a completion so far, by process.
        phases: the marker of each phase that has begun.
    """

    def __init__(self, concurrency: int = 1) -> None:
        self.open: dict[int, Op] = {}
        self.phases: dict[str, Op] = {}
        self._concurrency = concurrency
        self._kept: dict[int, Op] = {}
        self._nemesis_indexes: list[int] = []
        self._phase = ""
        self._has_fault = False
        self._has_write = False
        self._counts: dict[tuple[Any, ...], int] = {}
        self._errors: set[str] = set()
        self._completions: dict[tuple[int, str], int] = defaultdict(int)
        self._step_ns = 1_000_000
        self._successes: dict[str | None, _Successes] = {}
        self._sample: list[tuple[int, Op, Op | None]] = []
        self._rank = 0
        self._weight = 1
        self._undecodable = self._evidence = 0
        self._latest: list[Operation] = []

    @property
    def nodes(self) -> list[str | None]:
        """The nodes that clients have used."""
        return list(dict.fromkeys(node for _, node, *_ in self._counts))

    @property
    def nemesis_events(self) -> list[Op]:
        return [self._kept[index] for index in self._nemesis_indexes]

    def add(self, ops: Iterable[Op]) -> list[Operation]:
        """Add the next events, and return the workload's operations that they complete."""
        operations: list[Operation] = []
        invocations = self.open
        count = self._count
        for op in ops:
            process = op.process
            if process < 0:
                self._add_nemesis_event(op)
            elif op.type == "invoke" and process not in invocations:
                invocations[process] = op
            else:
                invoke = invocations.pop(process, None)
                if invoke is None or op.type == "invoke" or invoke.f != op.f:
                    raise Unsplittable(
                        f"event {op.index} does not match its process's last event"
                    )
                count(invoke, op)
                if op.f == REPLICAS:
                    self._keep(invoke, op)
                else:
                    operations.append((invoke, op))
        if operations:
            self._latest = [operations[-1]]
        self._shrink()
        return operations

    def end(self) -> list[Operation]:
        """Return the operations that never completed."""
        invocations = self.open.values()
        self.open = {}
        for invoke in invocations:
            self._count(invoke, None)
            self._keep(invoke)
        return [(invoke, None) for invoke in invocations if invoke.f != REPLICAS]

    def _add_nemesis_event(self, op: Op) -> None:
        if op.process != NEMESIS or op.type != "info":
            raise Unsplittable(f"the process of event {op.index} has no valid number")
        self._keep(op)
        self._nemesis_indexes.append(op.index)
        self._has_fault |= op.f.startswith("start-")
        if op.f == "phase":
            self._phase = str(value_of(op).get("phase"))
            self.phases[self._phase] = op

    def _count(self, invoke: Op, end: Op | None) -> None:
        node = invoke.node
        outcome = "info"
        error = ""
        is_overdue = False
        if end is not None:
            outcome = end.type
            self._completions[end.time_ns - end.time_ns % self._step_ns, outcome] += 1
            if outcome == "ok":
                self._add_success(invoke, end)
            if end.error:
                error = self._code(end.error)
                is_overdue = end.error == OVERDUE
            if end.ext and self._undecodable < LISTED_MAX and undecodable(end) is not None:
                self._undecodable += 1
                self._keep(invoke, end)
        # The fields of ``Category`` come first. The others only select more operations to keep.
        signature = (
            self._phase, node, invoke.f, outcome, error,
            invoke.process % self._concurrency, self._has_fault, node in self._successes, is_overdue,
        )  # fmt: skip
        try:
            self._counts[signature] += 1
        except KeyError:
            self._counts[signature] = 1
            self._keep(invoke, end)
        rank = self._rank = (self._rank + _GOLDEN) % _RANKS
        if rank * self._weight < _RANKS:
            self._sample.append((rank, invoke, end))

    def _code(self, error: str) -> str:
        """Return an error's code. That of a failed connection includes the cause."""
        field_count = 2 if error.startswith("no-client:") else 1
        code = ":".join(error.split(":", 2)[:field_count])
        if code not in self._errors and len(self._errors) >= _ERRORS_MAX:
            return code if code.replace("-", "").isalpha() else "other errors"
        self._errors.add(code)
        return code

    def _add_success(self, invoke: Op, end: Op) -> None:
        successes = self._successes.get(invoke.node)
        if successes is None:
            successes = self._successes[invoke.node] = _Successes(invoke, end)
        last_ns = successes.last[1].time_ns
        if end.time_ns // _GAP_NS != last_ns // _GAP_NS:
            if end.time_ns - last_ns > _GAP_NS:
                successes.add(*successes.last)
            successes.add(invoke, end)
        successes.last = invoke, end
        if successes.nemesis_events < len(self._nemesis_indexes):
            nemesis_events = bisect(self._nemesis_indexes, invoke.index)
            if nemesis_events > successes.nemesis_events:
                successes.nemesis_events = nemesis_events
                successes.add(invoke, end)
                self._keep(invoke, end)
        if not self._has_write and is_write(end):
            self._has_write = True
            self._keep(invoke, end)

    def _shrink(self) -> None:
        while len(self._sample) > SAMPLE_MAX:
            self._weight *= 2
            self._sample = [
                (rank, invoke, end)
                for rank, invoke, end in self._sample
                if rank * self._weight < _RANKS
            ]
        while len(self._completions) > _STEPS_MAX:
            self._step_ns *= 10
            fine = self._completions
            self._completions = defaultdict(int)
            for (time_ns, outcome), count in fine.items():
                self._completions[time_ns - time_ns % self._step_ns, outcome] += count

    def _keep(self, *ops: Op | None) -> None:
        self._kept.update((op.index, op) for op in ops if op is not None)

    def keep_evidence(
        self, operations: Iterable[Operation], anomalies: Sequence[Anomaly]
    ) -> None:
        """Keep the operations of the anomalies, and those around the first ones."""
        if not anomalies:
            return
        named = {index for anomaly in anomalies for index in anomaly.ops}
        first = anomalies[:LISTED_MAX]
        centers = sorted(index for anomaly in first for index in anomaly.ops)
        keys = [anomaly.key for anomaly in first if anomaly.key is not None]
        for invoke, end in operations:
            reach = _NEAR_ON_KEY if invoke.key in keys else _NEAR_EVENTS
            last = (end or invoke).index
            is_near = bisect_left(centers, invoke.index - reach) < bisect(centers, last + reach)
            is_named = invoke.index in named or last in named
            if is_named or (is_near and self._evidence < _EVIDENCE_MAX):
                self._evidence += 1
                self._keep(invoke, end)

    def excerpt(self) -> HistoryExcerpt:
        sampled = [(invoke, end) for _, invoke, end in self._sample]
        self._keep(*events_of(self._latest + sampled))
        for successes in self._successes.values():
            successes.add(*successes.last)
            self._keep(*successes.last)
        counts: Counter[Category] = Counter()
        for signature, count in self._counts.items():
            counts[Category(*signature[: len(Category._fields)])] += count
        overview = Overview(
            counts=counts,
            completions=self._completions,
            successes={node: successes.times for node, successes in self._successes.items()},
            sampled=frozenset(invoke.index for _, invoke, _ in self._sample),
            weight=self._weight,
        )
        return HistoryExcerpt(self._kept.values(), overview)
