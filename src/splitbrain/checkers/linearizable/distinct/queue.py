"""Decide FIFO and unordered queues of distinct elements in O(n log n).

The history of a FIFO queue is linearizable if and only if

1. each element was dequeued at most once, and not before it was enqueued;
2. no element was enqueued before another one but dequeued after it or never, where "before" means
   that one call had ended when the other began;
3. each dequeue that found nothing has an empty point, at which no element was certainly inside.

See Henzinger, Sezgin & Vafeiadis, *Aspect-oriented linearizability proofs*, CONCUR 2013, and
Bouajjani, Emmi, Enea & Hamza, *On reducing linearizability to state reachability*, ICALP 2015.

**Indeterminate dequeues** may have taken any element that no completed dequeue returned.  The
element whose enqueue ended first must leave first.  By rule 2 no other element has to leave sooner,
and by rule 3 a point is empty if as many of these dequeues had begun by then as enqueues had ended.
The first such element is therefore assigned to the first indeterminate dequeue, and so on.
Elements that do not have to leave stay in the queue.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from itertools import pairwise, zip_longest

from splitbrain.checkers.linearizable.distinct.contents import (
    Contents,
    Contradictory,
    Element,
    contents_of,
    empty_points,
    explain_unknown_takes,
    make_element,
    origin,
    split_elements,
)
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, drain_steps
from splitbrain.checkers.linearizable.reasons import Reason


def queue_order(calls: Calls) -> list[Call] | None:
    """Return a linearization, or None if an element was enqueued twice.

    Raises:
        Contradictory: there is no linearization.
    """
    contents = contents_of(calls, "enqueue")
    if contents is None:
        return None
    elements, other_elements = contents.elements, _other_elements(contents)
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


def _other_elements(contents: Contents) -> list[Element]:
    """Pair the elements that no completed dequeue returned with indeterminate dequeues, in order."""
    takes = contents.unknown_takes[: len(contents.other_puts)]
    return [make_element(put, take) for put, take in zip_longest(contents.other_puts, takes)]


def _check_order(elements: Sequence[Element]) -> None:
    """Check rule 2, comparing each element with the first dequeued of those enqueued after it.

    Raises:
        Contradictory: a later element was dequeued first.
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
            assert other.take is not None, "the element was dequeued"
            end = (
                "never dequeued"
                if item.take is None
                else Reason("dequeued only later ", origin(item.take))
            )
            raise Contradictory(
                Reason(
                    f"{item.name} was enqueued before {other.name}, but {other.name} was dequeued ",
                    origin(other.take),
                    f" and {item.name} was ",
                    end,
                ),
                *item.calls,
                *other.calls,
            )


def _fifo_order(elements: Sequence[Element]) -> list[Element]:
    """Return the elements in an order in which they can be both enqueued and dequeued.

    The next element is the one whose calls began first, among those whose enqueue can precede all
    remaining enqueues.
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
    """Order the calls of the elements, placing each as soon as it has begun and is next in line."""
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


# --- unordered queues -------------------------------------------------------------------------


def unordered_order(calls: Calls) -> list[Call] | None:
    """Return a linearization of an unordered queue, or None if an element was enqueued twice.

    The history is linearizable if and only if each element was dequeued at most once and not before
    it was enqueued, and each dequeue that found nothing has an empty point (see ``contents``).  An
    indeterminate dequeue takes the element whose enqueue ended first, as in a FIFO queue.

    Raises:
        Contradictory: there is no linearization.
    """
    contents = contents_of(calls, "enqueue")
    if contents is None:
        return None
    elements, other_elements = contents.elements, _other_elements(contents)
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


# --- queues with drains -----------------------------------------------------------------------


def drained_order(
    elements: Sequence[Element], empty_takes: Sequence[Call], *, fifo: bool
) -> list[Call]:
    """Return a linearization of the calls of these elements and of the dequeues that found nothing.

    A drain is a sequence of dequeues that share one interval and take effect in order (see
    ``prepare``).  Intervals alone cannot express that order, so the elements are placed one at a
    time:

    - An element is *ready* once the previous dequeue of its drain has been placed.  In a FIFO
      queue, its
      enqueue must also have begun before every remaining enqueue ended.
    - A dequeue that found nothing is placed as soon as all remaining calls can follow it.
    - Otherwise the next element is the ready one whose calls had both begun first.

    Suppose that some linearization has a certain set of elements before a call.  As long as any of
    them remains, one of them is ready, so the rule never picks an element that began later than all
    of them.  The rule therefore finds a linearization whenever one exists.

    Raises:
        Contradictory: there is no linearization.
    """
    steps = _Placement(elements, empty_takes, fifo=fifo).steps()
    last_known = max(
        (
            position
            for position, step in enumerate(steps)
            if isinstance(step, Call) or (step.take is not None and not step.take.crashed)
        ),
        default=-1,
    )
    points: list[tuple[int, int, bool, int, Call]] = []
    part, part_begin, last_put, last_take = 0, -1, -1, -1
    for position, step in enumerate(steps):
        if isinstance(step, Call):
            part_begin = last_take = max(last_take, step.begin)
            points.append((part, last_take, True, position, step))
            part += 1
            continue
        last_put = max(part_begin, step.put.begin, last_put if fifo else -1)
        points.append((part, last_put, False, position, step.put))
        if step.take is not None and position <= last_known:
            last_take = max(last_take, last_put, step.take.begin)
            points.append((part, last_take, True, position, step.take))
    points.sort(key=lambda point: point[:4])
    return [call for *_, call in points]


class _Remaining:
    """The calls that have not been placed yet, sorted by end."""

    def __init__(self, calls: Iterable[Call], placed: set[int]) -> None:
        self._calls = deque(sorted(calls, key=lambda call: (call.end, call.number)))
        self._placed = placed

    def first(self) -> Call | None:
        while self._calls and self._calls[0].number in self._placed:
            self._calls.popleft()
        return self._calls[0] if self._calls else None

    def first_end(self) -> int:
        call = self.first()
        return OPEN if call is None else call.end


class _Placement:
    """The state of the placement rule that ``drained_order`` describes."""

    def __init__(
        self, elements: Sequence[Element], empty_takes: Sequence[Call], *, fifo: bool
    ) -> None:
        self.fifo = fifo
        self.now = -1
        """The latest begin of any placed call."""
        self.placed: set[int] = set()
        self.element_of = {call.number: item for item in elements for call in item.calls}
        takes = [item.take for item in elements if item.take is not None] + [*empty_takes]
        completed = sorted((call for call in takes if not call.crashed), key=lambda c: c.number)
        self.next_in_drain = {a.number: b for a, b in pairwise(completed) if a.begin == b.begin}
        self.puts = _Remaining((item.put for item in elements), self.placed)
        self.takes = _Remaining(completed, self.placed)
        self.waiting: list[tuple[int, int]] = []
        """The elements that are next in their drain, as the begin and number of their put."""
        self.ready: list[tuple[int, int]] = []
        self.ready_empty: list[tuple[int, int, Call]] = []
        later = {call.number for call in self.next_in_drain.values()}
        for call in [*(item.calls[-1] for item in elements), *empty_takes]:
            if call.number not in later:
                self._release(call)

    def steps(self) -> list[Element | Call]:
        """Return the elements and the dequeues that found nothing, in linearization order."""
        steps: list[Element | Call] = []
        while self.puts.first() is not None or self.takes.first() is not None:
            step = self._next()
            steps.append(step)
            calls = (step,) if isinstance(step, Call) else step.calls
            self.placed.update(call.number for call in calls)
            if calls[-1].number in self.next_in_drain:
                self._release(self.next_in_drain[calls[-1].number])
        return steps

    def _release(self, call: Call) -> None:
        item = self.element_of.get(call.number)
        if item is None:
            heappush(self.ready_empty, (call.begin, call.number, call))
        else:
            heappush(self.waiting, (item.put.begin, item.put.number))

    def _next(self) -> Element | Call:
        put_end, take_end = self.puts.first_end(), self.takes.first_end()
        if self.ready_empty:
            point = max(self.now, self.ready_empty[0][0])
            if point < min(put_end, take_end):
                self.now = point
                return heappop(self.ready_empty)[2]
        while self.waiting and (not self.fifo or self.waiting[0][0] < put_end):
            begin, number = heappop(self.waiting)
            heappush(self.ready, (max(begin, self.element_of[number].inside_until), number))
        if not self.ready or self.ready[0][0] > take_end:
            raise self._contradiction()
        begun, number = heappop(self.ready)
        self.now = max(self.now, begun)
        return self.element_of[number]

    def _contradiction(self) -> Contradictory:
        take, put = self.takes.first(), self.puts.first()
        assert take is not None, "elements that are never dequeued always have an order"
        assert put is not None, "a dequeue can always find an empty queue empty"
        first, taken = self.element_of[put.number], self.element_of.get(take.number)
        if taken is not None and first.inside_until == take.begin and put.end < taken.put.begin:
            return Contradictory(
                Reason(
                    f"{first.name} was enqueued before {taken.name}, but the drain ",
                    origin(take),
                    f" returned {taken.name} first",
                ),
                *first.calls,
                *taken.calls,
            )
        calls = {
            call.number: call
            for item in self.element_of.values()
            if item.put.number not in self.placed and item.put.begin < take.end
            for call in item.calls
        }
        return Contradictory(
            Reason(
                f"the {take.invoke.f} ",
                origin(take),
                " is impossible if each drain removes its elements one by one and then finds the "
                "queue empty",
            ),
            take,
            *calls.values(),
        )
