"""Finds the cheapest cycle through an edge, for the clauses and proofs of ``registers_solve``."""

from __future__ import annotations

import heapq
import sys

from splitbrain.checkers.isolation.components import Ints, rows
from splitbrain.checkers.isolation.cycles import Graph


class PathFinder:
    """Runs Dijkstra's algorithm on a subset of a graph's edges.

    Args:
        edges: the indexes of the edges.
        rounds: the round in which each edge was derived.
        positions: a position for each vertex. A search does not pass the position of its goal.

    Attributes:
        visits: the number of edges that all searches have visited.
    """

    def __init__(
        self,
        graph: Graph,
        edges: Ints,
        prices: Ints,
        *,
        rounds: Ints | None = None,
        positions: Ints | None = None,
    ) -> None:
        self._graph = graph
        self._begins, order = rows(graph.size, graph.source[edges])
        self._targets: list[int] = graph.target[edges][order].tolist()
        self._edge: list[int] = edges[order].tolist()
        self._price: list[int] = prices[order].tolist()
        self._round = [0] * len(edges) if rounds is None else rounds[order].tolist()
        self._position = [0] * graph.size if positions is None else positions.tolist()
        self.visits = 0

    def cheapest_cycle(
        self, closing_edge: int, round_number: int = 1, limit: int = sys.maxsize
    ) -> list[int] | None:
        """Return an edge and the cheapest path back to its source, as edge indexes.

        The path costs less than ``limit``, and uses only edges derived before ``round_number``.
        """
        start = int(self._graph.target[closing_edge])
        goal = int(self._graph.source[closing_edge])
        last_position = self._position[goal]
        cost = {start: 0}
        edge_to: dict[int, tuple[int, int]] = {}
        queue = [(0, start)]
        while queue:
            vertex_cost, vertex = heapq.heappop(queue)
            if vertex == goal:
                path = []
                while vertex != start:
                    edge, vertex = edge_to[vertex]
                    path.append(edge)
                return [closing_edge, *reversed(path)]
            if vertex_cost > cost[vertex] or self._position[vertex] > last_position:
                continue
            low, high = self._begins[vertex], self._begins[vertex + 1]
            self.visits += high - low
            for index in range(low, high):
                target = self._targets[index]
                target_cost = vertex_cost + self._price[index]
                if self._round[index] < round_number and target_cost < cost.get(target, limit):
                    cost[target] = target_cost
                    edge_to[target] = (self._edge[index], vertex)
                    heapq.heappush(queue, (target_cost, target))
        return None
