"""The order in which elements passed through a queue, derived from the indexes of events alone.

An operation takes effect at some moment between its invocation and its completion.  So one element was
certainly enqueued before another if its enqueue ended before the other's began, and certainly dequeued
before another if its take ended before the other's began.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

NEVER: Final = 1 << 62
"""Later than every event."""

Span = tuple[int, int]
"""Indexes of an operation's invocation and completion."""


class Passage(NamedTuple):
    """An element that was dequeued: the spans of its enqueue and of its take."""

    element: Any
    enqueue: Span
    dequeue: Span


class Traffic(NamedTuple):
    """All that passed through a queue.

    Attributes:
        passages: the dequeued elements, those of one drain in its order.
        missing: elements enqueued for certain that no client got, with the spans of their enqueues.
        drains: the completed ones.
        unknown: invocations of takes of unknown outcome, once for each element that they may have
            taken.
    """

    passages: Sequence[Passage]
    missing: Mapping[Any, Span]
    drains: Sequence[Span]
    unknown: Sequence[int]

    def lost_elements(self, *, in_time: bool) -> list[Any]:
        """Elements that drains miss and that no take of unknown outcome can have taken.

        In a FIFO queue nobody can have taken an element while an earlier one, which a drain returned
        later, was still there.
        """
        skipped = list(self._skipped_elements()) if in_time else []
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
        """Pairs of elements of which the first, enqueued later, was dequeued earlier."""
        yield from _overtaken(self.passages)
        for _, drained in groupby(self.passages, key=lambda passage: passage.dequeue):
            yield from _overtaken(
                [passage._replace(dequeue=(n, n)) for n, passage in enumerate(drained)]
            )

    def overdue_elements(self) -> list[Any]:
        """Missing elements that others overtook, without those that unknown takes can explain."""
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
    """The event by which each element must be dequeued.

    A span (a, b) says that all elements enqueued by event a are dequeued by event b.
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
    """The elements with the earliest deadlines, as many as there are too few takes to explain them."""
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
