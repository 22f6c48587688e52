"""Searches for an order of unread appends under which a history satisfies snapshot isolation.

Under snapshot isolation, if two transactions append to the same key, one must commit before the
other begins. Reads reveal which one came first. For appends that were never read, any order that
closes no cycle is acceptable. The search starts with the order in which the transactions ran. If
that order closes a cycle, the other dependencies identify a transaction that began before a
supposedly earlier one committed. The search swaps that pair and continues.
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
"""The approximate number of edges that the search may visit."""


class Order(msgspec.Struct, frozen=True):
    """The result of the search.

    Attributes:
        fits: whether a valid order was found.
        overlap: two concurrent transactions that appended to the same key, which proves that no
            valid order exists. None if no such pair was found.
    """

    fits: bool
    overlap: tuple[int, int] | None = None


def search_order(edges: Edges, appends: Appends, time: int) -> Order:
    """Search for a valid order. ``time`` is the time order, as defined in ``cycles``."""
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
        """Correct the orders that close cycles. Return False if no progress was possible."""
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
    """Return the transactions known to have committed, sorted by the midpoint of their execution.

    A transaction with an unknown outcome is known to have committed if it was ``observed``.
    """
    times = []
    for number in appenders.tolist():
        txn = appends.transactions[number]
        if observed[number] or txn.end >= 0:
            times.append((txn.invoke + max(txn.end, txn.invoke), number))
    return [number for _, number in sorted(times)]


def _arrange(order: list[int], pairs: set[tuple[int, int]]) -> list[int] | None:
    """Reorder to respect all ``pairs``, or return None if they contradict each other."""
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
