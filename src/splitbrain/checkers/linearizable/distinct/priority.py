"""Decide a priority queue of distinct elements, from the smallest priority upward.

A *point* is the gap after an event.  A dequeue needs a point at which no element of a smaller
priority is inside, and a dequeue that found nothing needs one at which no element is.  An element
blocks the fewest points if it is enqueued as late and dequeued as early as possible.  Its own
dequeue depends only on smaller priorities, so giving each dequeue its first free point, in the order
of the priorities, finds a linearization whenever one exists.

**Indeterminate dequeues** may have taken any element that no completed dequeue returned.  These
elements are first left out, which can only make points earlier.  Such an element has a *deadline* if
it would block the point of a dequeue, and must then be gone before that dequeue ends.  If too few
indeterminate dequeues began before some deadline, there is no linearization.  Otherwise they are
assigned in the order of the deadlines.  That choice may be wrong, so its failure decides nothing.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import groupby
from math import inf
from typing import Final

import msgspec

from splitbrain.checkers.linearizable.distinct.contents import (
    Contents,
    Contradictory,
    contents_of,
    origin,
)
from splitbrain.checkers.linearizable.prepare import Call, Calls, drain_steps
from splitbrain.checkers.linearizable.reasons import Reason
from splitbrain.checkers.result_text import counted, show

_ASSIGNMENTS_MAX: Final = 8


class _Removal(msgspec.Struct, gc=False):
    """A dequeue, with the enqueue of its element unless it found nothing.

    Attributes:
        deadline: the event before which the dequeue must take effect.
        point: the event after which it takes effect.
    """

    priority: float
    put: Call | None
    take: Call
    deadline: int
    point: int = -1

    @property
    def earliest(self) -> int:
        return max(self.take.begin, self.put.begin if self.put else -1)


class _Blocked:
    """The points at which some element is inside, as sorted and disjoint half-open ranges."""

    def __init__(self) -> None:
        self._starts: list[int] = []
        self._stops: list[int] = []

    def first_free(self, point: int) -> int:
        position = bisect_right(self._starts, point) - 1
        return point if position < 0 else max(point, self._stops[position])

    def add(self, start: int, stop: int) -> None:
        if start >= stop:
            return
        first, last = bisect_left(self._stops, start), bisect_right(self._starts, stop)
        if first < last:
            start, stop = min(start, self._starts[first]), max(stop, self._stops[last - 1])
        self._starts[first:last] = [start]
        self._stops[first:last] = [stop]


def priority_order(calls: Calls) -> list[Call] | None:
    """Return a linearization, or None if only a search can decide.

    Raises:
        Contradictory: there is no linearization.
    """
    contents = contents_of(calls, "enqueue")
    if contents is None:
        return None
    known = [_Removal(inf, None, take, take.end) for take in contents.empty_takes]
    for item in contents.elements:
        assert item.take is not None, "a completed dequeue returned the element"
        known.append(_Removal(_priority(item.put), item.put, item.take, item.take.end))
    if late := _place(known):
        raise _blocked_throughout(late, known)
    blocked = _blocked_removals(contents.other_puts, known)
    _check_deadlines(blocked, known, contents)
    for _ in range(_ASSIGNMENTS_MAX):
        assigned = _assign(blocked, contents.unknown_takes)
        if len(assigned) < len(blocked) or _place(known + assigned):
            return None
        now_blocked = _blocked_removals(contents.other_puts, known + assigned)
        if now_blocked.keys() <= blocked.keys():
            staying = [put for put in contents.other_puts if put.number not in blocked]
            order = _calls_in_order(known + assigned, staying)
            return order if _keeps_drains(order, calls) else None
        blocked |= now_blocked
    return None


def _priority(put: Call) -> float:
    element = put.action[1]
    priority: float = element[0] if isinstance(element, tuple) else element
    return priority


def _place(removals: Iterable[_Removal]) -> _Removal | None:
    """Give each removal its first free point.  Return the first one that has none in time."""
    blocked = _Blocked()
    ascending = sorted(removals, key=lambda removal: removal.priority)
    for _, group in groupby(ascending, key=lambda removal: removal.priority):
        equals = list(group)
        for removal in equals:
            removal.point = blocked.first_free(removal.earliest)
            if removal.point >= removal.deadline:
                return removal
        for removal in equals:
            if removal.put is not None:
                blocked.add(removal.put.end, removal.point)
    return None


def _blocked_removals(
    puts: Iterable[Call], removals: Iterable[_Removal]
) -> dict[int, tuple[Call, _Removal]]:
    """Map the number of each put whose element must leave to it and the most urgent reason."""
    ascending = sorted(removals, key=lambda removal: removal.priority)
    # The removals of larger priorities for which no other has a later point and an earlier deadline.
    # Both points and deadlines ascend.
    urgent: list[_Removal] = []
    blocked = {}
    for put in sorted(puts, key=_priority, reverse=True):
        while ascending and ascending[-1].priority > _priority(put):
            removal = ascending.pop()
            later = bisect_left(urgent, removal.point, key=lambda other: other.point)
            if later == len(urgent) or urgent[later].deadline > removal.deadline:
                first = bisect_left(urgent, removal.deadline, key=lambda other: other.deadline)
                urgent[first:later] = [removal]
        position = bisect_left(urgent, put.end, key=lambda other: other.point)
        if position < len(urgent):
            blocked[put.number] = put, urgent[position]
    return blocked


def _by_deadline(blocked: dict[int, tuple[Call, _Removal]]) -> list[tuple[Call, _Removal]]:
    return sorted(blocked.values(), key=lambda pair: (pair[1].deadline, _priority(pair[0])))


def _assign(blocked: dict[int, tuple[Call, _Removal]], takes: Calls) -> list[_Removal]:
    return [
        _Removal(_priority(put), put, take, reason.deadline)
        for (put, reason), take in zip(_by_deadline(blocked), takes, strict=False)
    ]


def _calls_in_order(removals: Sequence[_Removal], staying: Calls) -> list[Call]:
    """Order the calls.  At one point, dequeues come by priority, and then the other enqueues."""
    # The sort key is the point, whether the call is one of those other enqueues, the priority, a
    # call's number, and 0 for an enqueue or 1 for the dequeue that directly follows it.
    places = [((put.end - 1, True, 0.0, put.number, 0), put) for put in staying]
    for removal in removals:
        put = removal.put
        place = (removal.point, False, removal.priority, removal.take.number)
        places.append(((*place, 1), removal.take))
        if put is not None and put.end > removal.point:
            places.append(((*place, 0), put))
        elif put is not None:
            places.append(((put.end - 1, True, 0.0, put.number, 0), put))
    places.sort(key=lambda pair: pair[0])
    return [call for _, call in places]


def _keeps_drains(order: Calls, calls: Calls) -> bool:
    position = {call.number: index for index, call in enumerate(order)}
    return all(position[a.number] < position[b.number] for a, b in drain_steps(calls))


# --- contradictions -----------------------------------------------------------------------------


def _check_deadlines(
    blocked: dict[int, tuple[Call, _Removal]], known: Sequence[_Removal], contents: Contents
) -> None:
    """Raise Contradictory if more elements must leave than indeterminate dequeues have begun."""
    takes = contents.unknown_takes
    for count, (put, removal) in enumerate(_by_deadline(blocked)):
        if count < len(takes) and takes[count].begin < removal.deadline:
            continue
        text = Reason(
            _result(removal), f", although {show(put.action[1])} was present and never dequeued"
        )
        if count:
            text = text.adding(
                f"{counted(count, 'dequeue')} with an unknown outcome had begun, but that only "
                "accounts for other missing elements"
            )
        raise Contradictory(text, put, *_causes(removal, known, put.end))


def _blocked_throughout(late: _Removal, known: Sequence[_Removal]) -> Contradictory:
    blocker = "an element" if late.put is None else "an element with a smaller priority"
    return Contradictory(
        Reason(_result(late), f", although {blocker} was present throughout that operation"),
        *_causes(late, known, late.deadline),
    )


def _result(removal: _Removal) -> Reason:
    result = (
        "found nothing" if removal.put is None else f"returned {show(removal.put.action[1])}"
    )
    return Reason(f"the {removal.take.invoke.f} ", origin(removal.take), f" {result}")


def _causes(late: _Removal, known: Sequence[_Removal], until: int) -> list[Call]:
    """Return the calls of a removal, and those that keep it from taking effect before ``until``."""
    calls = [late.take] if late.put is None else [late.put, late.take]
    smaller = [removal for removal in known if removal.priority < late.priority]
    since = late.earliest
    for removal in sorted(smaller, key=lambda removal: -removal.point):
        assert removal.put is not None, "a dequeue that found nothing has the largest priority"
        if removal.point <= since or since >= until:
            break
        if removal.put.end < min(until, removal.point):
            calls += [removal.put, removal.take]
            if removal.point > removal.earliest:  # it was blocked as well
                since = min(since, removal.earliest)
    return calls
