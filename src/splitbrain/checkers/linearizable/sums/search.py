"""A complete search for a linearization of a counter, which places one observation at a time.

Each step places an observation, after a batch of adds that supplies the difference to the previous
one (see ``batches``).  The order within a batch is irrelevant, so it is not searched.

- If no two adds have opposite signs, the observations are placed in the order of their sums.
  The crashed adds must then also leave room for the completed adds that later observations include.
- A read of the current sum is placed without branching, unless an add must precede it.
- A node is skipped if an earlier one placed the same completed calls, reached the same sum, and
  used a subset of its crashed adds.

Crashed adds can explain almost any difference, so they would hide a wrong choice until they are
used up.  The search therefore prefers a node that has placed slightly fewer observations to one
that has resorted to crashed adds once more.  This affects only the order in which nodes are visited.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator
from functools import cached_property
from heapq import heappop, heappush
from itertools import accumulate, count
from operator import attrgetter
from typing import Final

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.linearizable.prepare import OPEN, Call
from splitbrain.checkers.linearizable.sums.batches import Equals, subsets
from splitbrain.checkers.linearizable.sums.bounds import PrefixSums
from splitbrain.checkers.linearizable.sums.problem import ObservedSum, SumProblem

CRASH_PENALTY: Final = 8
"""The number of observations that the search may undo to avoid one batch with crashed adds."""
_LOOKAHEAD: Final = 256
"""The number of observations that limit ``_room``.  More would stop the search far from a violation."""


class _Node(msgspec.Struct, gc=False):
    """A prefix of a linearization that ends with an observation.

    Attributes:
        placed: the number of observations in the prefix.
        horizon: the first end of any other observation.  No later call can be placed yet.
        waiting: the other observations that begin before the horizon.
        pending: the other completed adds that begin before the horizon, ordered by their ends.
        used: the bit set of the crashed adds in the prefix.
        crashed_total: the sum of their amounts.
        penalty: the total penalty for the batches that contain them.
        crashed_at: the value of ``placed`` after the last such batch.
        batch: the adds between the observation of ``parent`` and ``observation``.
    """

    placed: int
    total: int
    horizon: int
    waiting: tuple[int, ...]
    pending: tuple[int, ...]
    used: int = 0
    crashed_total: int = 0
    penalty: int = 0
    crashed_at: int = 0
    parent: _Node | None = None
    batch: tuple[int, ...] = ()
    observation: int = -1


_Successors = Iterator[_Node | None]


class SumSearch:
    """Adds are numbered in the order of their ends, and observations in that of their begins.

    Args:
        is_relaxed: let every batch use any part of the amounts of the crashed adds that have begun.
            Such a search can only refute the calls.

    Attributes:
        order: the linearization, once it is found.
        farthest: the most observations that were placed.
    """

    def __init__(self, problem: SumProblem, *, is_relaxed: bool = False) -> None:
        self.problem = problem
        self._is_relaxed = is_relaxed
        self.order: list[Call] | None = None
        self._direction = problem.direction()
        self._observations = problem.observations
        self._observation_begins = [observation.begin for observation in problem.observations]
        ends = reversed([observation.end for observation in problem.observations])
        self._first_ends = list(accumulate(ends, min, initial=OPEN))[::-1]
        self._adds = adds = sorted(problem.adds, key=attrgetter("end"))
        self._first_crashed = bisect_left(adds, OPEN, key=attrgetter("end"))
        self._by_begin = sorted(range(self._first_crashed), key=lambda add: adds[add].begin)
        self._add_begins = [adds[add].begin for add in self._by_begin]
        crashed = adds[self._first_crashed :]
        self._crashed_begins = [add.begin for add in crashed]
        self._rises = PrefixSums((add.begin, add.amount) for add in crashed if add.amount > 0)
        self._falls = PrefixSums((add.begin, add.amount) for add in crashed if add.amount < 0)
        self._root = _Node(0, problem.initial, -1, (), ())
        self._move_horizon(self._root)
        self._farthest = self._root

    @property
    def farthest(self) -> int:
        return self._farthest.placed

    def misfit(self) -> ObservedSum:
        """Return an observation that could not follow the longest prefix."""
        return self._observations[self._candidates(self._farthest)[0]]

    def steps(self) -> Iterator[None]:
        """Search until ``order`` is found or nothing is left to try, and yield after each step."""
        if not self._observations:
            self.order = self._order_of(self._root)
            return
        visited: dict[tuple[object, ...], list[int]] = {}
        queue: list[tuple[int, int, _Node, int, _Successors | None]] = []
        newest_first = count(0, -1)

        def enqueue(node: _Node, crashed_max: int) -> None:
            cost = node.penalty - node.placed
            if crashed_max:
                cost += self._penalty(node)
            heappush(queue, (cost, next(newest_first), node, crashed_max, None))

        enqueue(self._root, 0)
        while queue:
            cost, age, node, crashed_max, resumed = heappop(queue)
            successors = resumed or self._successors(node, crashed_max)
            for successor in successors:
                yield
                if successor is not None and _is_new(successor, visited):
                    break
            else:
                if crashed_max < self._crashed_most(node):
                    enqueue(node, max(1, 2 * crashed_max))
                continue
            if successor.placed == len(self._observations):
                self.order = self._order_of(successor)
                return
            if successor.placed > self._farthest.placed:
                self._farthest = successor
            if crashed_max:  # there can be thousands of similar batches
                cost += 1
            heappush(queue, (cost, age, node, crashed_max, successors))
            enqueue(successor, 0)

    def _penalty(self, node: _Node) -> int:
        """Return the cost of a batch with crashed adds after a node."""
        if not self._direction:
            return CRASH_PENALTY
        # Several such batches follow an outage, and each has very many alternatives.
        return min(CRASH_PENALTY, node.placed - node.crashed_at)

    def _crashed_most(self, node: _Node) -> float:
        """Return an upper bound on the number of crashed adds in the next batch."""
        if self._is_relaxed:
            return 0
        unused = bisect_left(self._crashed_begins, node.horizon) - node.used.bit_count()
        if not unused or not self._direction:
            return unused
        observation = self._observations[self._candidates(node)[0]]
        return min(
            unused, self._room(node), self._direction * (observation.before - node.total)
        )

    @cached_property
    def _slacks(self) -> list[int]:
        """For each observation, the most that crashed adds can have contributed to its sum."""
        ended = PrefixSums((add.end, add.amount) for add in self.problem.changes())
        return [
            self._direction
            * (observation.before - self.problem.initial - ended.before(observation.begin))
            for observation in self._observations
        ]

    def _room(self, node: _Node) -> float:
        """Return by how much further crashed adds can move the sum."""
        if not self._direction:
            return math.inf
        start = node.placed + len(node.waiting)
        slacks = self._slacks[start : start + _LOOKAHEAD]
        slacks += [self._slacks[number] for number in node.waiting]
        return min(slacks, default=math.inf) - self._direction * node.crashed_total

    def _candidates(self, node: _Node) -> list[int]:
        """Return the observations that may come next, best first."""
        observations = self._observations
        direction = self._direction
        if not direction:
            return sorted(node.waiting, key=lambda number: observations[number].end)

        def rank(number: int) -> tuple[int, int]:
            observation = observations[number]
            return direction * observation.before, direction * observation.after

        return [min(node.waiting, key=rank)]

    def _successors(self, node: _Node, crashed_max: int) -> _Successors:
        first_end = self._adds[node.pending[0]].end if node.pending else OPEN
        for number in node.waiting:
            observation = self._observations[number]
            if (
                observation.before == observation.after == node.total
                and observation.begin < first_end
            ):
                yield self._place(node, (), number)
                return
        for number in self._candidates(node):
            for batch in self._batches(node, self._observations[number], crashed_max):
                successor = None if batch is None else self._place(node, batch, number)
                if successor is not None and crashed_max and self._room(successor) < 0:
                    successor = None
                yield successor
        yield None

    def _batches(
        self, node: _Node, observation: ObservedSum, crashed_max: int
    ) -> Iterator[tuple[int, ...] | None]:
        pending = [self._adds[add] for add in node.pending]
        sums = list(accumulate([add.amount for add in pending], initial=node.total))
        required = bisect_left(pending, observation.begin, key=attrgetter("end"))
        for prefix in range(len(pending), required - 1, -1):
            low = high = observation.before - sums[prefix]
            if self._direction * low < 0:
                continue
            omitted = pending[prefix] if prefix < len(pending) else None
            limit = node.horizon if omitted is None else min(node.horizon, omitted.end)
            if self._is_relaxed:
                low, high = low - self._rises.before(limit), high - self._falls.before(limit)
            if low == high == 0 and self._direction:
                yield node.pending[:prefix]  # further adds would change the sum, or can wait
                continue
            groups = self._groups(node, prefix, limit, crashed_max)
            for chosen in subsets(groups, low, high, crashed_max):
                yield None if chosen is None else node.pending[:prefix] + chosen

    def _groups(self, node: _Node, prefix: int, limit: int, crashed_max: int) -> list[Equals]:
        """Return the adds that may join a prefix of the pending ones, by amount."""
        adds = self._adds
        completed: dict[int, list[int]] = {}
        for add in node.pending[prefix + 1 :]:
            if adds[add].begin < limit:
                completed.setdefault(adds[add].amount, []).append(add)
        crashed: dict[int, list[int]] = {}
        if crashed_max:
            for bit in range(bisect_left(self._crashed_begins, limit)):
                if not (node.used >> bit) & 1:
                    add = self._first_crashed + bit
                    crashed.setdefault(adds[add].amount, []).append(add)
        if prefix < len(node.pending):
            omitted_amount = adds[node.pending[prefix]].amount
            completed.pop(omitted_amount, None)
            crashed.pop(omitted_amount, None)
        groups = [
            Equals(amount, equal + crashed.pop(amount, []), len(equal))
            for amount, equal in completed.items()
        ]
        # A crashed add usually takes effect soon or never.
        return groups + [Equals(amount, crashed[amount], 0) for amount in reversed(crashed)]

    def _place(self, node: _Node, batch: tuple[int, ...], number: int) -> _Node:
        observation = self._observations[number]
        position = node.waiting.index(number)
        successor = replace(
            node,
            placed=node.placed + 1,
            total=observation.after,
            waiting=node.waiting[:position] + node.waiting[position + 1 :],
            parent=node,
            batch=batch,
            observation=number,
        )
        if batch:
            chosen = set(batch)
            successor.pending = tuple([add for add in node.pending if add not in chosen])
            for add in batch:
                if add >= self._first_crashed:
                    successor.used |= 1 << (add - self._first_crashed)
                    successor.crashed_total += self._adds[add].amount
                    successor.penalty = node.penalty + self._penalty(node)
                    successor.crashed_at = successor.placed
        if observation.end == node.horizon:
            self._move_horizon(successor)
        return successor

    def _move_horizon(self, node: _Node) -> None:
        """Recompute the horizon of a new node, and add the calls that begin before it."""
        start = node.placed + len(node.waiting)
        ends = [self._observations[number].end for number in node.waiting]
        horizon = min([self._first_ends[start], *ends])
        node.waiting += tuple(range(start, bisect_left(self._observation_begins, horizon)))
        first = bisect_left(self._add_begins, node.horizon)
        begun = self._by_begin[first : bisect_left(self._add_begins, horizon, first)]
        node.pending = tuple(sorted([*node.pending, *begun]))
        node.horizon = horizon

    def _order_of(self, last: _Node) -> list[Call]:
        backwards = [self._adds[add].call for add in reversed(last.pending)]
        node = last
        while node.parent is not None:
            backwards.append(self._observations[node.observation].call)
            backwards += [self._adds[add].call for add in sorted(node.batch, reverse=True)]
            node = node.parent
        return backwards[::-1]


def _is_new(node: _Node, visited: dict[tuple[object, ...], list[int]]) -> bool:
    """Record a node, unless a visited one is at least as good."""
    others = visited.setdefault((node.placed, node.total, node.waiting, node.pending), [])
    for used in others:
        if used | node.used == node.used:  # it used a subset of this node's crashed adds
            return False
    others.append(node.used)
    return True
