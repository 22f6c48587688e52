"""Find an observation of a counter that is too low or too high, in O(n log n) time.

- An observation includes every add that ended before it began, and none that began after it ended.
  Its sum is lowest if it includes only the negative ones among the other adds, and highest if it
  includes only the positive ones.
- If no two adds have opposite signs, the sum cannot return to where it was before an observation
  that has ended.  It must also have moved on by the adds that lie between the two observations.

Either violation proves that there is no linearization.  Their absence proves nothing.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate
from operator import attrgetter
from typing import Final

from splitbrain.checkers.linearizable.prepare import OPEN, Call
from splitbrain.checkers.linearizable.reasons import Reason
from splitbrain.checkers.linearizable.sums.problem import Add, ObservedSum, SumProblem

Violation = tuple[Reason, tuple[Call, ...]]
"""The reason, and the calls to show."""

_ADDS_SHOWN: Final = 3


class PrefixSums:
    """The sum of the amounts before any event."""

    def __init__(self, amounts_by_event: Iterable[tuple[int, int]]) -> None:
        pairs = sorted(amounts_by_event)
        self._events = [event for event, _ in pairs]
        self._sums = list(accumulate([amount for _, amount in pairs], initial=0))

    def before(self, event: int) -> int:
        return self._sums[bisect_left(self._events, event)]


def out_of_bounds(problem: SumProblem) -> Violation | None:
    """Return the violation of the first observation to end that has one."""
    adds = problem.changes()
    direction = problem.direction()
    rises_begun = PrefixSums((add.begin, add.amount) for add in adds if add.amount > 0)
    rises_ended = PrefixSums((add.end, add.amount) for add in adds if add.amount > 0)
    falls_begun = PrefixSums((add.begin, add.amount) for add in adds if add.amount < 0)
    falls_ended = PrefixSums((add.end, add.amount) for add in adds if add.amount < 0)
    completed = [add for add in adds if add.end != OPEN]
    begun = PrefixSums((add.begin, direction * add.amount) for add in completed)
    ended = PrefixSums((add.end, direction * add.amount) for add in completed)
    sums = _Records()
    surpluses = _Records()
    for observation in sorted(problem.observations, key=attrgetter("end")):
        amount = observation.after - observation.before
        begin, end = observation.begin, observation.end
        least = problem.initial + rises_ended.before(begin) + falls_begun.before(end)
        most = problem.initial + rises_begun.before(end) + falls_ended.before(begin)
        least += max(amount, 0)  # an add includes itself
        most += min(amount, 0)
        if not least <= observation.after <= most:
            return _outside(observation, least, most, adds)
        if not direction:
            continue
        earlier = sums.above(direction * observation.before, begin)
        if earlier is not None:
            return _too_close(earlier, observation, 0, direction)
        earlier = surpluses.above(direction * observation.before - ended.before(begin), begin)
        if earlier is not None:
            between = ended.before(begin) - begun.before(earlier.end)
            return _too_close(earlier, observation, between, direction)
        sums.add(direction * observation.after, observation)
        surpluses.add(direction * observation.after - begun.before(end), observation)
    return None


class _Records:
    """The observations that had a higher score than all that ended before them."""

    def __init__(self) -> None:
        self._ends: list[int] = []
        self._records: list[tuple[int, ObservedSum]] = []

    def add(self, score: int, observation: ObservedSum) -> None:
        if not self._records or score > self._records[-1][0]:
            self._ends.append(observation.end)
            self._records.append((score, observation))

    def above(self, score: int, event: int) -> ObservedSum | None:
        """Return an observation with a higher score that ended before the event."""
        position = bisect_left(self._ends, event)
        if position == 0:
            return None
        best_score, observation = self._records[position - 1]
        return observation if best_score > score else None


def _outside(observation: ObservedSum, least: int, most: int, adds: list[Add]) -> Violation:
    possible = f"{least}" if least == most else f"between {least} and {most}"
    reason = Reason(
        observation.text(),
        f", but the sum could only be {possible}, given the adds that completed before this "
        "operation or overlapped it",
    )
    earlier = sorted(
        (add for add in adds if add.end < observation.begin), key=attrgetter("end")
    )
    return reason, (*(add.call for add in earlier[-_ADDS_SHOWN:]), observation.call)


def _too_close(
    earlier: ObservedSum, later: ObservedSum, between: int, direction: int
) -> Violation:
    reason = Reason(later.text(), ", but ", earlier.text(), ", before that operation started")
    if between:
        change = "raised" if direction > 0 else "lowered"
        reason = reason.adding(
            f"the adds between the two {change} the sum by at least {between}"
        )
    reason = reason.adding(f"no add is {'negative' if direction > 0 else 'positive'}")
    return reason, (earlier.call, later.call)
