"""Searches for an order of the transactions that explains every absent row.

Each choice of ``rows_graph`` requires that a reader is not ordered between two writers. The search
keeps one topological order of the graph, which starts out close to the order in which the
transactions ran and so satisfies most choices. For each choice that it violates, the search adds
one of the two edges, and repairs the order between the ends of that edge. All work is therefore
local to a few concurrent transactions.

If one edge would close a cycle, the other is forced. If neither would, the search guesses. If both
would, it retracts the latest guess that the two cycles depend on, together with the edges that
were forced by that guess (dynamic backtracking). If they depend on no guess, no order exists.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from heapq import heapify, heappop, heappush
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.appends import Transaction
from splitbrain.checkers.isolation.components import Ints, rows
from splitbrain.checkers.isolation.cycles import SNAPSHOT, CycleEdge, graph_of, steps_of
from splitbrain.checkers.isolation.graph import RW, WR, column
from splitbrain.checkers.isolation.registers import OutOfBudget
from splitbrain.checkers.isolation.rows_graph import RowGraph

_BEFORE: Final = 0
"""The side of a choice on which the reader precedes the span. On the other side, it follows."""
_AFTER: Final = 1

Proof = tuple[tuple[CycleEdge, ...], ...]
"""Cycles of which at least one exists under every choice. Each begins with an edge of a choice."""


class _Refutation(msgspec.Struct, frozen=True, eq=False):
    """Why an edge cannot be added as long as the ``guesses`` stand.

    Attributes:
        cycle: the edges of the cycle that it closes. Empty if it was a guess that failed.
        premises: the refutations that this one relies on.
    """

    cycle: tuple[int, ...]
    premises: tuple[_Refutation, ...]
    guesses: frozenset[int]


class _Added(msgspec.Struct, frozen=True, eq=False):
    """An edge of a choice. ``reason`` refutes the other edge, and is None for a guess."""

    source: int
    target: int
    edge: int
    reason: _Refutation | None
    guesses: frozenset[int]


def contradiction(
    graph: RowGraph, txns: Sequence[Transaction], snapshot: bool, time: int, budget: Budget
) -> Proof | None:
    """Return None if some choice of edges closes no forbidden cycle, and otherwise a proof.

    The certain edges alone must not have such a cycle.

    Args:
        snapshot: whether cycles with two adjacent rw edges are allowed.
        time: the time order, as defined in ``cycles``.

    Raises:
        OutOfBudget: the time or memory budget ran out.
    """
    if not len(graph.choices):
        return None
    refutation = _Search(graph, txns, snapshot, time).run(budget)
    if refutation is None:
        return None
    reader, enter, leave, key = graph.choices.T
    edges = graph.certain.plus(
        np.stack((reader, leave), axis=1).ravel(),
        np.stack((enter, reader), axis=1).ravel(),
        np.tile((RW, WR), len(key)),
        np.repeat(key, 2),
    )
    return tuple(
        tuple(step for step, _ in steps_of(edges, cycle)) for cycle in _cycles(refutation)
    )


def _cycles(root: _Refutation) -> Iterator[tuple[int, ...]]:
    refutations, known = [root], {root}
    for refutation in refutations:  # the list grows during the loop
        if refutation.cycle:
            yield refutation.cycle
        for premise in refutation.premises:
            if premise not in known:
                known.add(premise)
                refutations.append(premise)


class _Search:
    """The two edges of choice c are numbered 2c and 2c + 1, counting from the last certain edge."""

    def __init__(
        self, row_graph: RowGraph, txns: Sequence[Transaction], snapshot: bool, time: int
    ) -> None:
        edges = row_graph.certain
        graph = graph_of(edges, SNAPSHOT if snapshot else 3, time)
        self._begins, by_source = rows(graph.size, graph.source)
        self._targets: list[int] = graph.target[by_source].tolist()
        self._edge_numbers = graph.edge[by_source]
        self._first_edge = len(edges.source)
        commits = edges.size if snapshot else 0
        self._choices: Ints = row_graph.choices[:, :3] + (0, commits, commits)

        times, invoke = graph.times.copy(), column(txns, "invoke")
        end = np.maximum(column(txns, "end"), invoke)
        times[commits : commits + len(txns)] = end if snapshot else (invoke + end) // 2
        self._order = self._sorted(
            times.tolist(), np.bincount(graph.target, minlength=graph.size)
        )
        self._position: list[int] = np.argsort(self._order).tolist()

        self._added: dict[int, list[_Added]] = {}
        self._guesses: dict[int, list[_Added]] = {}
        """The edges that depend on each standing guess, starting with the guess itself."""
        self._guess_count = 0
        self._failed: dict[int, _Refutation] = {}

    def _sorted(self, times: list[int], in_degrees: Ints) -> list[int]:
        """Sort the vertices topologically, and otherwise by time."""
        begins, targets, remaining = self._begins, self._targets, in_degrees.tolist()
        ready = [(times[vertex], vertex) for vertex in np.flatnonzero(in_degrees == 0).tolist()]
        heapify(ready)
        order = []
        while ready:
            vertex = heappop(ready)[1]
            order.append(vertex)
            for target in targets[begins[vertex] : begins[vertex + 1]]:
                remaining[target] -= 1
                if not remaining[target]:
                    heappush(ready, (times[target], target))
        assert len(order) == len(times), "the certain edges have a cycle"
        return order

    def run(self, budget: Budget) -> _Refutation | None:
        position = self._position
        while True:
            at_reader, at_enter, at_leave = np.asarray(position)[self._choices].T
            violated = np.flatnonzero((at_enter < at_reader) & (at_reader < at_leave))
            if not len(violated):
                return None
            for choice, vertices in zip(
                violated.tolist(), self._choices[violated].tolist(), strict=True
            ):
                reader, enter, leave = vertices
                while position[enter] < position[reader] < position[leave]:
                    if budget.exceeded():
                        raise OutOfBudget
                    conflict = self._choose(choice, reader, enter, leave)
                    if conflict is not None and not conflict.guesses:
                        return conflict
                    if conflict is not None:
                        self._retract(conflict)

    def _choose(self, choice: int, reader: int, enter: int, leave: int) -> _Refutation | None:
        """Add one edge of a violated choice, or return why neither can be added."""
        ends = (reader, enter), (leave, reader)
        edges = [self._first_edge + 2 * choice + side for side in (_BEFORE, _AFTER)]
        reached = [self._reach(target, source) for source, target in ends]
        before, after = (
            self._refute(edges[side], *ends[side], reached[side]) for side in (_BEFORE, _AFTER)
        )
        if before is not None and after is not None:
            return _Refutation((), (before, after), before.guesses | after.guesses)
        reason = before or after
        if reason is None:
            position = self._position
            is_nearer_to_enter = 2 * position[reader] <= position[enter] + position[leave]
            side = _BEFORE if is_nearer_to_enter else _AFTER
            self._guess_count += 1
            self._guesses[self._guess_count] = []
            guesses = frozenset({self._guess_count})
        else:
            side, guesses = _BEFORE if before is None else _AFTER, reason.guesses
        self._add(_Added(*ends[side], edges[side], reason, guesses), reached[side])
        return None

    def _reach(self, start: int, goal: int) -> dict[int, tuple[int, int | _Added]]:
        """Search from ``start`` among the vertices up to ``goal`` in the order, until it is found.

        Return the previous vertex and the edge by which each vertex was reached.
        """
        begins, targets, position = self._begins, self._targets, self._position
        limit = position[goal]
        reached: dict[int, tuple[int, int | _Added]] = {start: (start, -1)}
        queue = [start]
        for vertex in queue:  # the list grows during the loop
            for index in range(begins[vertex], begins[vertex + 1]):
                target = targets[index]
                if position[target] <= limit and target not in reached:
                    reached[target] = vertex, index
                    queue.append(target)
            for added in self._added.get(vertex, ()):
                if position[added.target] <= limit and added.target not in reached:
                    reached[added.target] = vertex, added
                    queue.append(added.target)
            if goal in reached:
                break
        return reached

    def _refute(
        self, edge: int, source: int, target: int, reached: dict[int, tuple[int, int | _Added]]
    ) -> _Refutation | None:
        failed = self._failed.get(edge)
        if failed is not None and failed.guesses <= self._guesses.keys():
            return failed
        if source not in reached:
            return None
        path, premises, guesses = [], [], frozenset[int]()
        while source != target:
            source, via = reached[source]
            if isinstance(via, int):
                path.append(int(self._edge_numbers[via]))
            else:
                path.append(via.edge)
                premises += [via.reason] if via.reason else []
                guesses |= via.guesses
        return _Refutation((edge, *reversed(path)), tuple(premises), guesses)

    def _add(self, added: _Added, reached: dict[int, tuple[int, int | _Added]]) -> None:
        """Add an edge, and move what its target reaches to just after its source."""
        self._added.setdefault(added.source, []).append(added)
        for guess in added.guesses:
            self._guesses[guess].append(added)
        low, high = self._position[added.target], self._position[added.source] + 1
        self._order[low:high] = window = sorted(self._order[low:high], key=reached.__contains__)
        for index, vertex in enumerate(window, start=low):
            self._position[vertex] = index

    def _retract(self, conflict: _Refutation) -> None:
        """Retract the latest guess that a conflict depends on. The order remains topological."""
        guess = max(conflict.guesses)
        dependents = self._guesses.pop(guess)
        for added in dependents:
            if added in self._added[added.source]:
                self._added[added.source].remove(added)
        self._failed[dependents[0].edge] = _Refutation(
            (), (conflict,), conflict.guesses - {guess}
        )
