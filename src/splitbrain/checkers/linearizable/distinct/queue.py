"""First in, first out: decides queues of distinct elements in O(n log n).

The history is linearizable if and only if

1. each element was taken once, and not before it was put in;
2. there are no two elements of which the first was put in before the second, and taken after it, or
   never; "before" means that one call had ended when the other began;
3. each dequeue that found nothing has an empty point, at which no element was certainly inside.

Henzinger, Sezgin & Vafeiadis, *Aspect-oriented linearizability proofs*, CONCUR 2013; Bouajjani, Emmi,
Enea & Hamza, *On reducing linearizability to state reachability*, ICALP 2015.

**Dequeues of unknown outcome** may have taken any element that no known dequeue returned.  The element
whose enqueue ended first must leave first: by rule 2 no other one must leave sooner, and by rule 3 a
point is empty if as many of these dequeues had begun by then as enqueues had ended.  So the first
element goes to the first dequeue, and so on.  Those that need not leave stay.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from heapq import heappop, heappush
from itertools import zip_longest

from splitbrain.checkers.linearizable.distinct.contents import (
    Contradictory,
    Element,
    contents_of,
    empty_points,
    explain_unknown_takes,
    make_element,
    origin,
    split_elements,
)
from splitbrain.checkers.linearizable.distinct.drains import drained_order
from splitbrain.checkers.linearizable.prepare import Call, Calls, drain_steps


def queue_order(calls: Calls) -> list[Call] | None:
    """A linearization; None if an element was enqueued twice.

    Raises:
        Contradictory: there is none.
    """
    contents = contents_of(calls, "enqueue")
    if contents is None:
        return None
    elements, takes = (
        contents.elements,
        contents.unknown_takes[: len(contents.other_puts)],
    )
    other_elements = [
        make_element(put, take) for put, take in zip_longest(contents.other_puts, takes)
    ]
    try:
        _check_order(elements + other_elements)
        points = empty_points(elements + other_elements, contents.empty_takes)
    except Contradictory as contradiction:
        raise explain_unknown_takes(contradiction, contents) from None
    if any(drain_steps(calls)):
        return drained_order(elements + other_elements, contents.empty_takes, fifo=True)
    last_needed = max(
        [item.put.begin for item in elements] + [point for point, _ in points], default=-1
    )
    other_elements = [
        item if item.inside_from < last_needed else make_element(item.put, None)
        for item in other_elements
    ]
    first, *following = split_elements(elements + other_elements, points)
    order = _calls_in_order(_fifo_order(first), -1)
    for part, (point, empty) in zip(following, points, strict=True):
        order += [empty, *_calls_in_order(_fifo_order(part), point)]
    return order


def _check_order(elements: Sequence[Element]) -> None:
    """Check rule 2, by the earliest end among the dequeues of all elements that came after each one.

    Raises:
        Contradictory: one of them was dequeued before the element.
    """
    by_begin = sorted(elements, key=lambda e: e.put.begin)
    begins = [item.put.begin for item in by_begin]
    first_to_leave = by_begin[-1:]
    for item in reversed(by_begin):
        first_to_leave.append(
            item if item.gone_from < first_to_leave[-1].gone_from else first_to_leave[-1]
        )
    first_to_leave.reverse()
    for item in elements:
        i = bisect_right(begins, item.inside_from)
        if i < len(by_begin) and first_to_leave[i].gone_from < item.inside_until:
            other = first_to_leave[i]
            assert other.take is not None, "it is gone"
            end = "never" if item.take is None else f"only {origin(item.take)}"
            raise Contradictory(
                f"{item.name} was enqueued before {other.name}, but {other.name} was dequeued "
                f"{origin(other.take)}, and {item.name} {end}",
                *item.calls,
                *other.calls,
            )


def _fifo_order(elements: Sequence[Element]) -> list[Element]:
    """The elements in an order in which they can be enqueued and dequeued.

    Next comes the one whose calls began first among those whose enqueue can precede all that remain.
    """
    by_begin = sorted(elements, key=lambda e: e.put.begin)
    by_end = sorted(range(len(by_begin)), key=lambda n: by_begin[n].inside_from)
    is_placed = [False] * len(by_begin)
    waiting: list[tuple[int, int]] = []
    order: list[Element] = []
    next_to_begin = 0
    for first in by_end:
        while not is_placed[first]:
            horizon = by_begin[first].inside_from
            while (
                next_to_begin < len(by_begin) and by_begin[next_to_begin].put.begin <= horizon
            ):
                item = by_begin[next_to_begin]
                heappush(waiting, (max(item.put.begin, item.inside_until), next_to_begin))
                next_to_begin += 1
            _, number = heappop(waiting)
            is_placed[number] = True
            order.append(by_begin[number])
    return order


def _calls_in_order(elements: Sequence[Element], begin: int) -> list[Call]:
    """The calls of the elements, each as soon as it has begun and its turn has come."""
    last_put = last_take = begin
    points: list[tuple[int, bool, int, Call]] = []
    for rank, item in enumerate(elements):
        last_put = max(last_put, item.put.begin)
        points.append((last_put, False, rank, item.put))
        if item.take is not None:
            last_take = max(last_take, last_put, item.take.begin)
            points.append((last_take, True, rank, item.take))
    points.sort(key=lambda point: point[:3])
    return [call for *_, call in points]


def unordered_order(calls: Calls) -> list[Call] | None:
    """A linearization; None if an element was enqueued twice.

    Raises:
        Contradictory: there is none.
    """
    contents = contents_of(calls, "enqueue")
    if contents is None:
        return None
    elements, takes = (
        contents.elements,
        contents.unknown_takes[: len(contents.other_puts)],
    )
    other_elements = [
        make_element(put, take) for put, take in zip_longest(contents.other_puts, takes)
    ]
    try:
        points = empty_points(elements + other_elements, contents.empty_takes)
    except Contradictory as contradiction:
        raise explain_unknown_takes(contradiction, contents) from None
    if any(drain_steps(calls)):
        return drained_order(elements + other_elements, contents.empty_takes, fifo=False)
    last_point = points[-1][0] if points else -1
    other_elements = [
        item if item.inside_from < last_point else make_element(item.put, None)
        for item in other_elements
    ]
    order: list[Call] = []
    begin = -1
    for part, (point, empty) in zip(
        split_elements(elements + other_elements, points), [*points, (0, None)], strict=True
    ):
        placements = []
        for item in part:
            put_event = max(begin, item.put.begin)
            placements.append((put_event, 0, item.put))
            if item.take is not None:
                placements.append((max(put_event, item.take.begin), 1, item.take))
        placements.sort(key=lambda placement: placement[:2])
        order += [call for *_, call in placements]
        if empty is not None:
            order.append(empty)
            begin = point
    return order
