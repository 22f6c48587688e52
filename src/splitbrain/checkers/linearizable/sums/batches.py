"""Choose the adds that take effect before the next observation.

A batch must contain every add that ended before one of its calls, or the observation, began.  With
the pending adds ordered by their ends, it therefore consists of a prefix, and of later adds that
began before the first omitted add ended.

Among adds of equal amounts, only those that end first are chosen.  If a linearization has another
one in the batch, the two can be exchanged: the one that ends first has begun early enough, and the
other ends late enough.  An indeterminate add ends last.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple


class Equals(NamedTuple):
    """Adds of one amount, in the order of preference.  The first ``completed`` are not crashed."""

    amount: int
    adds: list[int]
    completed: int


def subsets(
    groups: Sequence[Equals], low: int, high: int, crashed_max: int
) -> Iterator[tuple[int, ...] | None]:
    """Yield each choice of prefixes of the groups with a sum from ``low`` to ``high``.

    Choices from the first groups come first.  Groups without completed adds must be last.  None is
    yielded for every other step, so that the caller can limit the effort.

    >>> groups = [Equals(1, [10, 11], 2), Equals(2, [20], 1), Equals(3, [30], 0)]
    >>> [chosen for chosen in subsets(groups, 3, 3, crashed_max=1) if chosen]
    [(20, 10), (30,)]
    """
    rises = _Reach(groups, 1)
    falls = _Reach(groups, -1)
    with_completed = sum(group.completed > 0 for group in groups)
    stack: list[tuple[tuple[int, ...], int, int, int]] = [((), 0, len(groups), crashed_max)]

    def can_fit(total: int, stop: int, crashed_left: int) -> bool:
        if total < low:
            return total + rises.most(stop, crashed_left) >= low
        return total <= high or total - falls.most(stop, crashed_left) <= high

    while stack:
        chosen, total, stop, crashed_left = stack.pop()
        yield chosen if low <= total <= high else None
        if not crashed_left:
            stop = min(stop, with_completed)
        for position in reversed(range(stop)):
            if not can_fit(total, position + 1, crashed_left):
                break
            amount, adds, completed = groups[position]
            for count in range(min(len(adds), completed + crashed_left), 0, -1):
                new_total = total + count * amount
                still_left = crashed_left - max(0, count - completed)
                if can_fit(new_total, position, still_left):
                    stack.append(((*chosen, *adds[:count]), new_total, position, still_left))


class _Reach:
    """How far the groups before each position can move the sum in one direction."""

    def __init__(self, groups: Sequence[Equals], direction: int) -> None:
        self._limits = [(0, 0, 0)]
        completed_total = crashed_total = largest_crashed = 0
        for amount, adds, completed in groups:
            distance = direction * amount
            if distance > 0:
                completed_total += distance * completed
                if completed < len(adds):
                    crashed_total += distance * (len(adds) - completed)
                    largest_crashed = max(largest_crashed, distance)
            self._limits.append((completed_total, crashed_total, largest_crashed))

    def most(self, stop: int, crashed_max: int) -> int:
        completed_total, crashed_total, largest_crashed = self._limits[stop]
        return completed_total + min(crashed_total, crashed_max * largest_crashed)
