"""A beam search for a linearization of a counter whose adds have both signs.

With many clients, a read that ``search`` has passed over is missed only much later, when that read
ends.  This search instead extends several prefixes side by side, by one add at a time, and places
a read as soon as the sum is right.  It keeps the best prefixes for each sum: those that contain the
most calls, and that have saved the adds that end last.  If no prefix can be extended, the search
goes back to before the call that was in the way, rewards placing that call, and keeps more prefixes.

It can only prove calls valid.  A call is placed only if it began before every remaining call ended,
and only if its result matches the sum, so every prefix is a linearization of its calls.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from math import isqrt
from typing import Final, NamedTuple

import msgspec

from splitbrain.checkers.linearizable.prepare import OPEN, Call
from splitbrain.checkers.linearizable.sums.problem import SumProblem

_WIDTH_MIN: Final = 4
_WIDTH_MAX: Final = 1024
_RETREAT: Final = 4
"""The search goes back by at least this many levels, times the square root of the width."""
_LEVELS_KEPT: Final = 256
_CRASH_PENALTY: Final = 4

_Trail = tuple[list[int], "_Trail"] | None
"""The positions of the calls that were placed last, and the trail before those."""


class _Row(NamedTuple):
    """A call, with the sum that it requires if it is an observation."""

    end: int
    position: int
    amount: int
    before: int | None


class _Prefix(msgspec.Struct, gc=False):
    """The beginning of a linearization.

    Attributes:
        begun: the number of calls that are placed or waiting.
        waiting: the calls that can come next in real time, ordered by their ends.
        score: how promising the prefix is, compared with the others of its level.
    """

    total: int
    begun: int
    waiting: list[_Row]
    score: float
    trail: _Trail


class Beam:
    """A level holds the prefixes with the same number of adds other than 0, best first.

    Attributes:
        order: the linearization, once it is found.
        farthest: the most levels that were reached.
    """

    def __init__(self, problem: SumProblem) -> None:
        self.problem = problem
        self.order: list[Call] | None = None
        self.farthest = 0
        self._calls: list[Call] = []
        self._rows: list[_Row] = []
        self._begins: list[int] = []
        self._rewards: list[int] = []
        self._mean_duration = 1.0

    def steps(self) -> Iterator[None]:
        """Search until ``order`` is found or the width is exhausted, and yield after each step."""
        self._index_calls()
        start = _Prefix(self.problem.initial, 0, [], 0, None)
        levels = deque([[self._settled(start, [])]], maxlen=_LEVELS_KEPT)
        depth = 0
        width = _WIDTH_MIN
        stuck_at = 0
        while width <= _WIDTH_MAX:
            successors: dict[tuple[object, ...], _Prefix] = {}
            for prefix in levels[-1][:width]:
                yield
                if not prefix.waiting or prefix.waiting[0].end == OPEN:
                    self.order = self._order_of(prefix.trail)
                    return
                for successor in self._successors(prefix):
                    successors.setdefault(
                        (successor.total, successor.begun, *successor.waiting), successor
                    )
            if successors:
                levels.append(_ranked(successors.values())[:_WIDTH_MAX])
                depth += 1
                self.farthest = max(self.farthest, depth)
                if depth > stuck_at + 2 * _RETREAT:
                    width = _WIDTH_MIN
            else:
                stuck_at = self.farthest
                width *= 2
                obstacle = levels[-1][0].waiting[0].position
                self._rewards[obstacle] += width
                since_obstacle = sum(level[0].begun > obstacle for level in levels)
                retreat = max(_RETREAT * isqrt(width), since_obstacle + _RETREAT)
                for _ in range(min(retreat, len(levels) - 1)):
                    levels.pop()
                    depth -= 1

    def _index_calls(self) -> None:
        entries: list[tuple[Call, int, int | None]] = [
            (add.call, add.amount, None) for add in self.problem.adds
        ]
        entries += [
            (observation.call, observation.after - observation.before, observation.before)
            for observation in self.problem.observations
        ]
        for call, amount, before in sorted(entries, key=lambda entry: entry[0].begin):
            self._rows.append(_Row(call.end, len(self._calls), amount, before))
            self._calls.append(call)
            self._begins.append(call.begin)
        self._begins.append(OPEN)
        self._rewards = [1] * len(entries)
        durations = [call.end - call.begin for call in self._calls if not call.crashed]
        self._mean_duration = max(1, sum(durations)) / max(1, len(durations))

    def _successors(self, prefix: _Prefix) -> Iterator[_Prefix]:
        """Place each add that fits.  Of equal adds, the one that ends first is always the best."""
        tried: set[tuple[int, int | None]] = set()
        for index, (end, position, amount, before) in enumerate(prefix.waiting):
            if before not in (None, prefix.total) or (amount, before) in tried:
                continue
            tried.add((amount, before))
            waiting = prefix.waiting[:index] + prefix.waiting[index + 1 :]
            if end == OPEN:
                cost = prefix.waiting[0].end / self._mean_duration + _CRASH_PENALTY
            else:
                cost = end / self._mean_duration
            score = prefix.score - cost
            successor = _Prefix(
                prefix.total + amount, prefix.begun, waiting, score, prefix.trail
            )
            yield self._settled(successor, [position])

    def _settled(self, prefix: _Prefix, placed: list[int]) -> _Prefix:
        """Follow the newly placed calls with every call that fits and leaves the sum as it is."""
        total = prefix.total
        begun = prefix.begun
        waiting: list[_Row] = []
        for row in prefix.waiting:
            if row.before == total and not row.amount:
                placed.append(row.position)
            else:
                waiting.append(row)
        while self._begins[begun] < (waiting[0].end if waiting else OPEN):
            row = self._rows[begun]
            begun += 1
            if not row.amount and row.before in (None, total):
                placed.append(row.position)
            else:
                insort(waiting, row)
        score = prefix.score + sum([self._rewards[position] for position in placed])
        return _Prefix(total, begun, waiting, score, (placed, prefix.trail))

    def _order_of(self, trail: _Trail) -> list[Call]:
        backwards: list[int] = []
        while trail is not None:
            positions, trail = trail
            backwards += reversed(positions)
        return [self._calls[position] for position in reversed(backwards)]


def _ranked(prefixes: Iterable[_Prefix]) -> list[_Prefix]:
    """Return the best prefix of each sum, then the second best of each, and so on."""
    counts: Counter[int] = Counter()
    ranks: list[tuple[int, int, _Prefix]] = []
    for prefix in sorted(prefixes, key=lambda prefix: (-prefix.score, -prefix.begun)):
        counts[prefix.total] += 1
        ranks.append((counts[prefix.total], len(ranks), prefix))
    return [prefix for _, _, prefix in sorted(ranks)]
