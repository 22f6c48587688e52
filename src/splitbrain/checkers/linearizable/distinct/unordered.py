"""Elements leave in any order: decides unordered queues of distinct elements in O(n log n).

The history is linearizable if and only if each element was taken once, and not before it was put in,
and each dequeue that found nothing has a point at which nothing was certainly inside (``contents``).
A dequeue of unknown outcome takes the element whose enqueue ended first, as in ``queue``.
"""

from __future__ import annotations

from itertools import zip_longest

from splitbrain.checkers.linearizable.distinct.contents import (
    Contradictory,
    contents_of,
    empty_points,
    explain_unknown_takes,
    make_element,
    split_elements,
)
from splitbrain.checkers.linearizable.distinct.drains import drained_order
from splitbrain.checkers.linearizable.prepare import Call, Calls, drain_steps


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
