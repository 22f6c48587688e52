"""Orders the calls of a queue that has drains, in O(n log n).

A drain is a sequence of dequeues that share one interval and take effect in their order
(``prepare``).  Intervals alone cannot express that order, so the elements are placed one at a time:

- An element is *ready* once the previous dequeue of its drain is placed.  In a FIFO queue its enqueue
  must also have begun before every remaining enqueue ended.
- A dequeue that found nothing is placed as soon as all remaining calls can follow it.
- Otherwise the next element is the ready one whose calls had both begun first.

Suppose that a linearization has some set of elements before a call.  While one of them remains, one of
them is ready, so the rule never picks an element that began later than all of them.  Therefore the
rule finds a linearization whenever there is one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from itertools import pairwise

from splitbrain.checkers.linearizable.distinct.contents import Contradictory, Element, origin
from splitbrain.checkers.linearizable.prepare import OPEN, Call


def drained_order(
    elements: Sequence[Element], empty_takes: Sequence[Call], *, fifo: bool
) -> list[Call]:
    """A linearization of the calls of these elements and of the dequeues that found nothing.

    Raises:
        Contradictory: there is none.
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
    """The calls that are not placed yet, by end."""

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
    """The state of the rule in the module's docstring."""

    def __init__(
        self, elements: Sequence[Element], empty_takes: Sequence[Call], *, fifo: bool
    ) -> None:
        self.fifo = fifo
        self.now = -1
        """The latest begin of the placed calls."""
        self.placed: set[int] = set()
        self.element_of = {call.number: item for item in elements for call in item.calls}
        takes = [item.take for item in elements if item.take is not None] + [*empty_takes]
        completed = sorted((call for call in takes if not call.crashed), key=lambda c: c.number)
        self.next_in_drain = {a.number: b for a, b in pairwise(completed) if a.begin == b.begin}
        self.puts = _Remaining((item.put for item in elements), self.placed)
        self.takes = _Remaining(completed, self.placed)
        self.waiting: list[tuple[int, int]] = []
        """Elements whose turn in their drain has come: the begin and number of the put."""
        self.ready: list[tuple[int, int]] = []
        self.ready_empty: list[tuple[int, int, Call]] = []
        later = {call.number for call in self.next_in_drain.values()}
        for call in [*(item.calls[-1] for item in elements), *empty_takes]:
            if call.number not in later:
                self._release(call)

    def steps(self) -> list[Element | Call]:
        """The elements, and the dequeues that found nothing, in their order."""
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
        assert take is not None, "elements that stay always have an order"
        assert put is not None, "an empty queue can be found empty"
        first, taken = self.element_of[put.number], self.element_of.get(take.number)
        if taken is not None and first.inside_until == take.begin and put.end < taken.put.begin:
            return Contradictory(
                f"{first.name} was enqueued before {taken.name}, but the drain {origin(take)} "
                f"returned {taken.name} first",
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
            f"the {take.invoke.f} {origin(take)} fits no order in which each drain takes its "
            "elements one after another and then finds the queue empty",
            take,
            *calls.values(),
        )
