"""A version order of unread appends by which a history has snapshot isolation.

Under snapshot isolation one of two transactions that append to a key commits before the other begins.
Reads show which one.  Where nobody read, any order that closes no cycle will do.  The search starts
with the order in which the transactions ran.  If that closes a cycle, the other dependencies show a
transaction that began before one ahead of it committed.  This pair is reversed, and the search goes on.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.appends import Appends
from splitbrain.checkers.isolation.components import Ints, Mask, rows
from splitbrain.checkers.isolation.cycles import SNAPSHOT, graph_of, inside
from splitbrain.checkers.isolation.graph import WW, Edges, with_edges

_ROUNDS_MAX: Final = 20
_VISITS_MAX: Final = 5_000_000
"""About how many edges the search may visit."""


class Order(msgspec.Struct, frozen=True):
    """The result of the search.

    Attributes:
        overlap: two transactions that appended to one key, and each began before the other committed,
            so no order exists; None if that was not shown either.
    """

    fits: bool
    overlap: tuple[int, int] | None = None


def search_order(edges: Edges, appends: Appends, time: int) -> Order:
    """Search for an order; ``time`` as in ``cycles``."""
    search = _Search(edges, appends, time)
    return Order(search.finds_order(), search.overlap)


class _Search:
    def __init__(self, edges: Edges, appends: Appends, time: int) -> None:
        self._edges = edges
        self._time = time
        self._visits_left = _VISITS_MAX
        observed = np.zeros(edges.size, bool)
        observed[edges.source] = True
        self._orders = [
            _committed_by_time(appends, observed, appenders) for appenders in edges.unread
        ]
        self._learned_pairs: set[tuple[int, int]] = set()
        self.overlap: tuple[int, int] | None = None

    def finds_order(self) -> bool:
        for _ in range(_ROUNDS_MAX):
            pairs = [pair for order in self._orders for pair in pairwise(order)]
            graph = graph_of(with_edges(self._edges, WW, pairs), SNAPSHOT, self._time)
            components = graph.components()
            if components.max(initial=-1) < 0:
                return True
            existing = graph.edge < len(self._edges.source)
            inner = inside(components, graph.source, graph.target) & existing
            if not self._learn(components, graph.source[inner], graph.target[inner]):
                return False
        return False

    def _learn(self, components: Ints, source: Ints, target: Ints) -> bool:
        """Correct the orders that close cycles; False if that was impossible or changed nothing."""
        begins, edges = rows(len(components), source)
        targets = target[edges].tolist()
        commits, component = self._edges.size, components.tolist()
        new_pairs: set[tuple[int, int]] = set()
        for index, order in enumerate(self._orders):
            if all(
                component[first + commits] < 0
                or component[first + commits] != component[second]
                for first, second in pairwise(order)
            ):
                continue
            for first in order:
                if component[first] >= 0:
                    reached = self._reachable_vertices(first, begins, targets)
                    later_txns = (
                        txn for txn in order if txn != first and txn + commits in reached
                    )
                    new_pairs |= {(first, txn) for txn in later_txns}
            learned_pairs = self._learned_pairs | new_pairs
            new_order = _arrange(order, learned_pairs)
            if new_order is None:
                contradictions = (
                    pair for pair in sorted(learned_pairs) if pair[::-1] in learned_pairs
                )
                self.overlap = next(contradictions, None)
            if new_order is None or self._visits_left < 0:
                return False
            self._orders[index] = new_order
        new_pairs -= self._learned_pairs
        self._learned_pairs |= new_pairs
        self._edges = with_edges(self._edges, WW, sorted(new_pairs))
        return bool(new_pairs)

    def _reachable_vertices(
        self, start: int, begins: list[int], targets: list[int]
    ) -> set[int]:
        reached, stack = {start}, [start]
        while stack:
            vertex = stack.pop()
            successors = targets[begins[vertex] : begins[vertex + 1]]
            self._visits_left -= len(successors)
            for successor in successors:
                if successor not in reached:
                    reached.add(successor)
                    stack.append(successor)
        return reached


def _committed_by_time(appends: Appends, observed: Mask, appenders: Ints) -> list[int]:
    """The transactions that certainly committed, sorted by the middle of their run time.

    A transaction with an unknown outcome committed if it was ``observed``.
    """
    times = []
    for number in appenders.tolist():
        txn = appends.transactions[number]
        if observed[number] or txn.end >= 0:
            times.append((txn.invoke + max(txn.end, txn.invoke), number))
    return [number for _, number in sorted(times)]


def _arrange(order: list[int], pairs: set[tuple[int, int]]) -> list[int] | None:
    """Reorder so that all ``pairs`` are respected; None if they contradict each other."""
    remaining, new_order = list(order), []
    while remaining:
        candidates = (
            candidate
            for candidate in remaining
            if not any((other, candidate) in pairs for other in remaining)
        )
        candidate = next(candidates, None)
        if candidate is None:
            return None
        remaining.remove(candidate)
        new_order.append(candidate)
    return new_order
