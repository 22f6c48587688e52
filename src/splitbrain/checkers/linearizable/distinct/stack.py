"""Decide stacks of distinct elements in O(n log n).

An element whose push and pop overlap can be pushed and popped at a single point, whatever else is
on the stack.  Any other element is certainly inside from the end of its push until the begin of its
pop.  Points at which no element is certainly inside split the history into independent parts (see
``contents``).  Within a part, one element must contain all others: its push can precede every other
call, and its pop can follow them.  Any such element can be chosen, because the other elements are
linearizable if the whole part is.  If there is no such element, the part is not linearizable.
Neither is the subset made of its first element, its last element and a chain between them:

    p0  |-push 1-|               |-pop 1-|
    p1             |-push 2-|                |-pop 2-|     neither contains the other

Elements are therefore removed from the outside in and from left to right, which is the order of the
pushes in a linearization.  Finding the outermost element also takes time proportional to the number
of pushes that are open at that point.

**Indeterminate pops** may have taken any element that no completed pop returned.  Such an element
must have left before an element below it was popped, or before the stack was found empty, which
gives it a deadline.  If too few of these pops had begun by some deadline, the history is not
linearizable.  Otherwise the element with the earliest deadline is assigned to the first pop, and so
on.  This is not the only possible assignment, so it can prove that a history is linearizable, but
not that it is not.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from heapq import heappop, heappush
from itertools import accumulate, zip_longest

from msgspec.structs import replace

from splitbrain.checkers.linearizable.distinct.contents import (
    Contents,
    Contradictory,
    Element,
    contents_of,
    empty_points,
    explain_unknown_takes,
    make_element,
    origin,
)
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls
from splitbrain.checkers.linearizable.reasons import Reason


def stack_order(calls: Calls) -> list[Call] | None:
    """Return a linearization, or None if an element was pushed twice or the pops are ambiguous.

    Raises:
        Contradictory: there is no linearization.
    """
    contents = contents_of(calls, "push")
    if contents is None:
        return None
    if contents.other_puts and contents.unknown_takes:
        return _with_unknown_pops(contents)
    staying_elements = [make_element(put, None) for put in contents.other_puts]
    return _nested_order(contents.elements + staying_elements, contents.empty_takes)


def _with_unknown_pops(contents: Contents) -> list[Call] | None:
    """Look for a linearization in which indeterminate pops take elements, or return None."""
    elements, empty_pops = contents.elements, contents.empty_takes
    _nested_order(elements, empty_pops)
    missing = _puts_by_deadline(contents)
    needed_count = sum(deadline < OPEN for deadline, _ in missing)
    needed_pops, all_pops = (
        contents.unknown_takes[:number] for number in (needed_count, len(missing))
    )
    for (deadline, put), take in zip_longest(missing[:needed_count], needed_pops):
        if take is None or take.begin > deadline:
            try:
                _nested_order([*elements, make_element(put, None)], empty_pops)
            except Contradictory as contradiction:
                sorted_contents = replace(contents, other_puts=[put for _, put in missing])
                raise explain_unknown_takes(contradiction, sorted_contents) from None
    for pops in (needed_pops, all_pops):
        popped_elements = [
            make_element(put, take) for (_, put), take in zip_longest(missing, pops)
        ]
        with suppress(Contradictory):
            return _nested_order(elements + popped_elements, empty_pops)
    return None


def _puts_by_deadline(contents: Contents) -> list[tuple[int, Call]]:
    """Return the puts of elements that no completed pop returned, each with its deadline.

    An element above one that is certainly inside must leave before that one does.  It must also
    leave before the end of any pop that found nothing.
    """
    intervals = sorted((e.inside_from, e.gone_from, e.inside_until) for e in contents.elements)
    empty_pops = sorted((call.begin, call.end) for call in contents.empty_takes)
    earliest_ends = list(
        accumulate(reversed([end for _, end in empty_pops]), min, initial=OPEN)
    )[::-1]
    changes = [time for e in contents.elements for time in (e.inside_from, e.inside_until)]
    times = sorted([-1, *changes, *(begin for begin, _ in empty_pops)])
    deadlines: list[int] = []
    elements_below: list[tuple[int, int]] = []
    i = 0
    for time in times:
        while i < len(intervals) and intervals[i][0] <= time:
            heappush(elements_below, intervals[i][1:])
            i += 1
        while elements_below and elements_below[0][1] <= time:
            heappop(elements_below)
        empty_deadline = earliest_ends[bisect_right(empty_pops, (time, OPEN))]
        deadlines.append(
            min(elements_below[0][0], empty_deadline) if elements_below else empty_deadline
        )
    missing = []
    for put in contents.other_puts:
        push_range = slice(bisect_right(times, put.begin) - 1, bisect_left(times, put.end))
        missing.append((max(deadlines[push_range]), put))
    return sorted(missing, key=lambda pair: (pair[0], pair[1].end))


class _MaxTree:
    """A segment tree that finds the latest time in a prefix of a list, and supports removal."""

    def __init__(self, times: Sequence[int]) -> None:
        self.size = 1 << len(times).bit_length()
        self.tree = [-1] * self.size + [*times] + [-1] * (self.size - len(times))
        for node in range(self.size - 1, 0, -1):
            self.tree[node] = max(self.tree[2 * node], self.tree[2 * node + 1])

    def latest_of_first(self, count: int) -> int:
        """Return the latest of the first ``count`` times."""
        tree, node, latest = self.tree, count + self.size, -1
        while node > 1:
            if node & 1 and tree[node - 1] > latest:
                latest = tree[node - 1]
            node >>= 1
        return latest

    def remove(self, i: int) -> None:
        tree, node = self.tree, i + self.size
        tree[node] = -1
        while node > 1:
            node >>= 1
            latest = max(tree[2 * node], tree[2 * node + 1])
            if tree[node] == latest:
                break
            tree[node] = latest


def _nested_order(elements: Sequence[Element], empty_pops: Sequence[Call]) -> list[Call]:
    """Return a linearization of the calls of these elements and of the pops that found nothing."""
    points = deque(empty_points(elements, empty_pops))
    lasting_elements = sorted(
        (e for e in elements if e.inside_from < e.inside_until), key=lambda e: e.inside_from
    )
    order: list[tuple[int, Call]] = []
    enclosing: list[tuple[int, Element]] = []
    for first, end, outer in _outer_first(lasting_elements):
        while enclosing and enclosing[-1][0] <= first:
            order += _pop_placement(enclosing.pop()[1])
        while points and not enclosing and points[0][0] < lasting_elements[first].inside_from:
            order.append(points.popleft())
        order.append((outer.put.begin, outer.put))
        enclosing.append((end, outer))
    while enclosing:
        order += _pop_placement(enclosing.pop()[1])
    order += points
    events = accumulate((begin for begin, _ in order), max)
    placements: list[tuple[int, bool, int, tuple[Call, ...]]]
    placements = [(event, False, n, (order[n][1],)) for n, event in enumerate(events)]
    brief_elements = (e for e in elements if e.inside_from >= e.inside_until)
    placements += [
        (max(e.put.begin, e.inside_until), True, n, e.calls)
        for n, e in enumerate(brief_elements)
    ]
    placements.sort(key=lambda entry: entry[:3])
    return [call for *_, calls in placements for call in calls]


def _pop_placement(element: Element) -> list[tuple[int, Call]]:
    return [] if element.take is None else [(element.inside_until, element.take)]


def _outer_first(elements: Sequence[Element]) -> Iterator[tuple[int, int, Element]]:
    """Yield each element after those that contain it, from left to right.

    Args:
        elements: the elements, sorted by ``inside_from``.

    Yields:
        The range of positions that holds all remaining elements of the element's part, and the
            element.

    Raises:
        Contradictory: no element contains all others in its part.
    """
    begins = [item.inside_from for item in elements]
    ends = _MaxTree([item.inside_until for item in elements])
    is_remaining = [True] * len(elements)
    by_begin = deque(sorted(range(len(elements)), key=lambda n: elements[n].put.begin))
    candidates: list[int] = []
    for first, item in enumerate(elements):
        while is_remaining[first]:
            part_end, end = -1, first + 1
            while (latest_end := ends.latest_of_first(end)) > part_end:
                part_end, end = latest_end, bisect_left(begins, latest_end)
            outer = first
            if item.gone_from < part_end:
                while by_begin and elements[by_begin[0]].put.begin <= item.inside_from:
                    candidates.append(by_begin.popleft())
                candidates = [i for i in candidates if is_remaining[i]]
                containing = (
                    n for n in candidates if n < end and elements[n].gone_from >= part_end
                )
                outer = next(containing, -1)
            if outer < 0:
                raise _not_nested([elements[n] for n in range(end) if is_remaining[n]])
            is_remaining[outer] = False
            ends.remove(outer)
            yield first, end, elements[outer]


def _not_nested(part: Sequence[Element]) -> Contradictory:
    """Build the contradiction from the first and last elements, and the fewest that connect them."""
    first = longest = part[0]
    chain = [first]
    for item in part:
        if item.inside_from >= chain[-1].inside_until:
            chain.append(longest)
        if item.inside_until > longest.inside_until:
            longest = item
    if chain[-1] is not longest:
        chain.append(longest)
    calls = [call for item in chain for call in item.calls]
    if len(chain) == 2 and first.take is not None:
        return Contradictory(
            Reason(
                f"{first.name} was popped ",
                origin(first.take),
                f", although {longest.name} had been pushed on top of it and was still there",
            ),
            *calls,
        )
    names = ", ".join(item.name for item in chain[:-1])
    return Contradictory(
        Reason(
            f"the stack always held {names} or {longest.name}, so one of them must have been "
            "pushed first and popped last, but none can have been"
        ),
        *calls,
    )
