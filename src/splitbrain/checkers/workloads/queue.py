"""``queue``: every enqueued element is dequeued, as often and in the order that is guaranteed.

Elements are unique.  A successful ``dequeue`` returns its element, and a successful ``drain``
returns all remaining elements in order.  Both operations are called *takes*.  The ``ext`` of an
indeterminate take may list the elements that the client received, and the value of an unsuccessful
drain may list the elements that it had certainly removed.  The anomalies are:

- ``lost-element``: an element was certainly enqueued but never dequeued, although a later drain
  completed.  Each indeterminate take may account for one such element.
- ``phantom-element``: no client tried to enqueue a dequeued element.
- ``future-read``: an element was dequeued before its enqueue began.
- ``failed-write-visible``: the enqueue of a dequeued element had failed.
- ``duplicate-element``: an element was dequeued twice.
- ``out-of-order``: the later of two elements was dequeued first.  The order is that of the commit
  timestamps in ``ext`` or, without those, real time.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby, pairwise
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import all_of
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    counted,
    process_step,
    result,
    show,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import (
    ACKNOWLEDGED,
    FAILED,
    INDETERMINATE,
    Anomaly,
    Result,
    WriteOutcome,
)
from splitbrain.errors import UnknownName
from splitbrain.history.history import History
from splitbrain.history.op import Op

TAKEN: Final = "taken"
"""The ``ext`` field of an indeterminate take that lists the elements that its client received."""

_EMPTY_IS_TRUSTED: Final = (
    "a dequeue that found no element was right; it was rolled back, so it cannot be checked"
)

PROMISES: Final[Mapping[str, Mapping[str, bool]]] = {
    "linearizable": {"once": True, "in_time": True},
    "fifo": {"once": True, "in_time": True},
    "exactly-once": {"once": True, "ordered": False},
    "at-least-once": {"once": False, "ordered": False},
}
"""The guarantees that a queue can offer, in addition to losing no element.

Only a linearizable queue never appears empty while it holds an element that no client is taking.
"""


@declare_scope("key", prefixes=True)
class QueueChecker:
    """Every element was dequeued as often and in the order that the queue guarantees.

    Args:
        once: whether each element may be dequeued only once.
        in_time: whether to order elements by real time if there are no commit timestamps.  Each
            operation then takes effect at one instant between its invocation and its completion.
        ordered: whether the order of the elements is checked at all.
        atomic_drains: whether a drain takes all elements at once.  Otherwise, other takes may come
            between its steps.
        trusts_empty: whether the verdict must state that no checker examines the dequeues that
            found no element.
    """

    def __init__(
        self,
        *,
        once: bool = True,
        in_time: bool = False,
        ordered: bool = True,
        atomic_drains: bool = True,
        trusts_empty: bool = False,
    ) -> None:
        self._trusts_empty = trusts_empty
        self._ordered = ordered
        self._atomic_drains = atomic_drains
        self._once = once
        self._in_time = in_time

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        anomalies: list[Anomaly] = []
        totals = {"enqueued": 0, "dequeued": 0, "drained": 0, "missing": 0}
        redelivered = 0
        for key, part in history.by_key().items():
            queue = _Queue(key, part, atomic_drains=self._atomic_drains)
            duplicates = list(queue.duplicates())
            redelivered += len(duplicates)
            anomalies += [
                *(duplicates if self._once else ()),
                *queue.phantoms(),
                *queue.lost_elements(in_time=self._in_time),
            ]
            if self._ordered:
                anomalies += queue.disorder(in_time=self._in_time)
            totals["enqueued"] += len(queue.enqueued)
            totals["dequeued"] += sum(take.end.f == "dequeue" for take in queue.takes)
            totals["drained"] += sum(take.end.f == "drain" for take in queue.takes)
            totals["missing"] += len(queue.missing)
        taken = totals["dequeued"] + totals["drained"]
        outcome = "no element was lost or duplicated"
        if self._in_time:
            outcome = "no element was lost, duplicated or reordered"
        counts = f"{counted(totals['enqueued'], 'element')} enqueued, {taken:,} dequeued"
        if not self._once:
            totals["redelivered"] = redelivered
            outcome, counts = "no element was lost", f"{counts}, {redelivered:,} redelivered"
        summary = summarize(outcome, counts)
        problem = (
            "were never returned, but operations with an unknown outcome may have removed them"
        )
        observed = all_of(
            "acknowledged elements", totals["enqueued"], totals["missing"], problem
        )
        checked = result("queue", anomalies, totals, summary, observations=[observed])
        if self._trusts_empty and any(op.error == "empty" for op in history):
            return replace(checked, assumed=(_EMPTY_IS_TRUSTED,))
        return checked


def checker_of_promise(promise: str) -> QueueChecker:
    """Return the checker for queues with the given guarantee.

    Raises:
        UnknownName: the guarantee is not in ``PROMISES``.
    """
    if promise not in PROMISES:
        raise UnknownName("queue guarantee", promise, PROMISES)
    return QueueChecker(**PROMISES[promise], atomic_drains=False)


class _Take(NamedTuple):
    """An element that was dequeued or drained."""

    element: Any
    invoke: Op
    end: Op


class _Queue:
    """The history of one queue.

    Attributes:
        enqueued: maps each acknowledged element to the completion of its enqueue.
        attempts: maps each element whose enqueue did not fail to the invocation.
        takes: all dequeued elements, in order.
        missing: the elements of ``enqueued`` that no client received.
    """

    def __init__(self, key: Any, part: History, *, atomic_drains: bool) -> None:
        self.key = key
        self.enqueued: dict[Any, Op] = {}
        self.attempts: dict[Any, Op] = {}
        self.takes: list[_Take] = []
        self.first_takes: dict[Any, _Take] = {}
        self._failures: dict[Any, Op] = {}
        taken: set[Any] = set()
        enqueue_count = sum(op.f == "enqueue" and op.type == "ok" for op in part)
        unknown: list[int] = []
        drains: list[Span] = []
        for invoke, end in part.invocations():
            outcome = "info" if end is None else end.type
            if invoke.f == "enqueue":
                if end is not None and outcome != "info":
                    (self.enqueued if outcome == "ok" else self._failures)[invoke.value] = end
                if outcome != "fail":
                    self.attempts[invoke.value] = invoke
            elif invoke.f not in ("dequeue", "drain"):
                continue
            elif end is not None and outcome == "ok":
                elements = end.value if invoke.f == "drain" else [end.value]
                self.takes += [_Take(element, invoke, end) for element in elements]
                if invoke.f == "drain":
                    drains.append((invoke.index, end.index))
            else:
                if end is not None and end.f == "drain" and isinstance(end.value, list):
                    self.takes += [_Take(element, invoke, end) for element in end.value]
                if outcome == "fail":
                    continue
                client_got = None if end is None else (end.ext or {}).get(TAKEN)
                taken.update(client_got or ())
                if client_got is None:  # an indeterminate drain may have taken everything
                    is_drain = invoke.f == "drain" and len(unknown) < enqueue_count
                    unknown += [invoke.index] * (enqueue_count if is_drain else 1)
        for take in self.takes:
            self.first_takes.setdefault(take.element, take)
        self.missing = self.enqueued.keys() - self.first_takes.keys() - taken
        ends = {element: end.index for element, end in self.enqueued.items()}
        spans = {e: (invoke.index, ends.get(e, NEVER)) for e, invoke in self.attempts.items()}
        passages = [
            Passage(element, spans[element], (take.invoke.index, take.end.index))
            for element, take in self.first_takes.items()
            if element in spans
        ]
        missing = {
            element: spans[element] for element in self.enqueued if element in self.missing
        }
        self._traffic = Traffic(passages, missing, drains, unknown, atomic_drains)

    def _enqueue_outcome(self, element: Any) -> WriteOutcome | None:
        if element in self.enqueued:
            return ACKNOWLEDGED
        if element in self.attempts:
            return INDETERMINATE
        return FAILED if element in self._failures else None

    def _anomaly(
        self, kind: str, *lines: tuple[Op, str], write: WriteOutcome | None = None
    ) -> Anomaly:
        """Create an anomaly from events, each with a description of what its process did."""
        steps = [process_step(op, text) for op, text in lines]
        return anomaly_from_steps(
            kind,
            steps,
            *(op for op, _ in lines),
            key=self.key,
            noun="queue",
            write_outcome=write,
        )

    def duplicates(self) -> Iterator[Anomaly]:
        for take in self.takes:
            first = self.first_takes[take.element]
            if take is not first:
                text = f"dequeued {show(take.element)}"
                yield self._anomaly(
                    "duplicate-element",
                    (first.end, text),
                    (take.end, f"{text} again"),
                    write=self._enqueue_outcome(take.element),
                )

    def phantoms(self) -> Iterator[Anomaly]:
        """Yield the elements that were dequeued although they cannot have been in the queue."""
        for element, (_, _, end) in self.first_takes.items():
            text = f"dequeued {show(element)}"
            attempt, failure = self.attempts.get(element), self._failures.get(element)
            if attempt is not None and attempt.index > end.index:
                start = attempt, f"started to enqueue {show(element)}"
                yield self._anomaly("future-read", (end, text), start)
            elif attempt is None and failure is not None:
                failed = f"tried to enqueue {show(element)}, but the enqueue failed"
                steps = [
                    process_step(failure, failed, stated_outcome=FAILED),
                    process_step(end, text),
                ]
                yield anomaly_from_steps(
                    "failed-write-visible", steps, failure, end, key=self.key, noun="queue"
                )
            elif attempt is None:
                yield self._anomaly(
                    "phantom-element", (end, f"{text}, which was never enqueued")
                )

    def lost_elements(self, *, in_time: bool) -> Iterator[Anomaly]:
        for element in self._traffic.lost_elements(self._behind_drained(), in_time=in_time):
            text = f"enqueued {show(element)}; it was never dequeued, although the queue was drained"
            yield self._anomaly(
                "lost-element", (self.enqueued[element], text), write=ACKNOWLEDGED
            )

    def _behind_drained(self) -> Iterator[Any]:
        """Yield the missing elements that were committed between a drained one and its drain."""
        enqueue_ts = {element: _commit_ts(end) for element, end in self.enqueued.items()}
        oldest: dict[int, int] = {}
        for element, _, end in self.takes:
            if end.f == "drain" and (ts := enqueue_ts.get(element)):
                oldest[_commit_ts(end)] = min(ts, oldest.get(_commit_ts(end), ts))
        for element in self._traffic.missing:
            if any(first < enqueue_ts[element] < last for last, first in oldest.items()):
                yield element

    def disorder(self, *, in_time: bool) -> Iterator[Anomaly]:
        timestamps = [
            (_commit_ts(take.end), _commit_ts(self.enqueued[take.element]), take)
            for take in self.takes
            if take.element in self.enqueued
            and (take.end.f == "dequeue" or _commit_ts(take.end))
        ]
        has_timestamps = bool(timestamps) and all(
            dequeue_ts and enqueue_ts for dequeue_ts, enqueue_ts, _ in timestamps
        )
        overtaken: list[tuple[_Take, _Take]] = []
        if has_timestamps:
            timestamps.sort(key=lambda row: row[:2])
            pairs = pairwise(timestamps)
            overtaken = [
                (first[2], second[2]) for first, second in pairs if second[1] < first[1]
            ]
            drained = [
                t for t in self.takes if t.end.f == "drain" and t.element in self.enqueued
            ]
            enqueue_ts = {t.element: _commit_ts(self.enqueued[t.element]) for t in drained}
            overtaken += [
                (a, b)
                for a, b in pairwise(drained)
                if a.end is b.end and 0 < enqueue_ts[b.element] < enqueue_ts[a.element]
            ]
        elif in_time:
            overtaken = [
                (self.first_takes[a], self.first_takes[b])
                for a, b in self._traffic.overtaken_pairs()
            ]
        for first, second in overtaken:
            early, late = show(first.element), show(second.element)
            yield self._anomaly(
                "out-of-order",
                (first.end, f"dequeued {early} ahead of {late}"),
                (second.end, f"dequeued {late}, which had been enqueued before {early}"),
            )
        if in_time and not has_timestamps:
            lost_elements = set(self._traffic.lost_elements((), in_time=True))
            for element in self._traffic.overdue_elements():
                if element not in lost_elements:
                    text = (
                        f"enqueued {show(element)}, but later elements were dequeued before it"
                    )
                    yield self._anomaly("out-of-order", (self.enqueued[element], text))


def _commit_ts(end: Op) -> int:
    return int((end.ext or {}).get("commit_ts", 0))


# --- the order of elements --------------------------------------------------------------------


NEVER: Final = 1 << 62
"""An index after every event."""

Span = tuple[int, int]
"""The indexes of an operation's invocation and completion."""


class Passage(NamedTuple):
    """A dequeued element, with the spans of its enqueue and its take."""

    element: Any
    enqueue: Span
    dequeue: Span


class Traffic(NamedTuple):
    """All elements that passed through a queue.

    An operation takes effect at some instant between its invocation and its completion.  One
    element was therefore certainly enqueued before another if its enqueue ended before the other's
    began.  The same holds for takes.

    Attributes:
        passages: the dequeued elements.  Those of one drain are in the order that it returned them.
        missing: the elements that were certainly enqueued but never received, with their enqueue
            spans.
        unknown: the invocations of indeterminate takes, repeated once for each element that they
            may have taken.
    """

    passages: Sequence[Passage]
    missing: Mapping[Any, Span]
    drains: Sequence[Span]
    unknown: Sequence[int]
    atomic_drains: bool = True

    def lost_elements(self, known: Iterable[Any], *, in_time: bool) -> list[Any]:
        """Return the elements that drains missed and that no indeterminate take can have removed.

        In a FIFO queue, an element cannot have been taken while an earlier one, which an atomic
        drain returned later, was still in the queue.  ``known`` lists the elements for which commit
        timestamps show this.
        """
        by_time = self._skipped_elements() if in_time and self.atomic_drains else ()
        skipped = list(dict.fromkeys([*known, *by_time]))
        other_missing = dict(self.missing)
        for element in skipped:
            del other_missing[element]
        return skipped + _unexplained(_deadlines(other_missing, self.drains), self.unknown)

    def _skipped_elements(self) -> Iterator[Any]:
        first_enqueue_end: dict[Span, int] = {}
        for passage in self.passages:
            first_enqueue_end[passage.dequeue] = min(
                passage.enqueue[1], first_enqueue_end.get(passage.dequeue, NEVER)
            )
        for element, (begun, ended) in self.missing.items():
            if any(
                ended < drain[0] and begun > first_enqueue_end.get(drain, NEVER)
                for drain in self.drains
            ):
                yield element

    def overtaken_pairs(self) -> Iterator[tuple[Any, Any]]:
        """Yield pairs of elements in which the first was enqueued later but dequeued earlier."""
        yield from _overtaken(self.passages)
        for _, drained in groupby(self.passages, key=lambda passage: passage.dequeue):
            yield from _overtaken(
                [passage._replace(dequeue=(n, n)) for n, passage in enumerate(drained)]
            )

    def overdue_elements(self) -> list[Any]:
        """Return the missing elements that were overtaken, unless indeterminate takes explain them."""
        overtaking = [(passage.enqueue[0], passage.dequeue[1]) for passage in self.passages]
        return _unexplained(_deadlines(self.missing, [*self.drains, *overtaking]), self.unknown)


def _overtaken(passages: Sequence[Passage]) -> Iterator[tuple[Any, Any]]:
    by_end = sorted(passages, key=lambda passage: passage.dequeue[1])
    i, newest_dequeued = 0, None
    for overtaken in sorted(passages, key=lambda passage: passage.dequeue[0]):
        while by_end[i].dequeue[1] < overtaken.dequeue[0]:
            if newest_dequeued is None or by_end[i].enqueue[0] > newest_dequeued.enqueue[0]:
                newest_dequeued = by_end[i]
            i += 1
        if newest_dequeued is not None and newest_dequeued.enqueue[0] > overtaken.enqueue[1]:
            yield newest_dequeued.element, overtaken.element


def _deadlines(missing: Mapping[Any, Span], spans: Iterable[Span]) -> dict[Any, int]:
    """Return the event by which each element must have been dequeued.

    A span (a, b) means that all elements enqueued by event a must be dequeued by event b.
    """
    begins: list[int] = []
    earliest_ends = [NEVER]
    for begin, end in sorted(spans, reverse=True):
        begins.append(begin)
        earliest_ends.append(min(end, earliest_ends[-1]))
    begins.reverse()
    earliest_ends.reverse()
    return {
        element: earliest_ends[bisect_right(begins, enqueue[1])]
        for element, enqueue in missing.items()
    }


def _unexplained(deadlines: Mapping[Any, int], takes: Iterable[int]) -> list[Any]:
    """Return the elements, earliest deadline first, that too few takes began in time to explain."""
    take_begins = sorted(takes)
    waiting = sorted(
        (deadline, position, element)
        for position, (element, deadline) in enumerate(deadlines.items())
    )
    excess = 0
    for count, (deadline, _, _) in enumerate(waiting, 1):
        if deadline < NEVER and count > bisect_left(take_begins, deadline):
            excess = count
    return [element for _, _, element in waiting[:excess]]


CHECKERS = {"queue": QueueChecker}
