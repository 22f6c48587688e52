"""Finds the kinds of cycles in a dependency graph, and a short example of each.

A kind is a pair of numbers. The first specifies the dependencies that the cycle may use:

    0  ww (G0)
    1  ww and wr (G1c)
    2  also rw, but never two in a row (G-single, G-nonadjacent)
    3  any (G2-item)

The second specifies the time order that it may use: 0 for none, 1 for the order of each client's
transactions, and 2 for real time.

Strongly connected components decide each kind exactly. For kind 2, a transaction is split into a
begin vertex and a commit vertex. An rw edge leads from the reader's begin to the writer's commit,
and every other edge leads from a commit to a begin. As a result, no search needs a timeout, and the
search for short cycles runs only where cycles exist.

Cycles of two transactions, such as write skew, are counted individually. Longer cycles can be too
numerous to count, so each component counts as one, provided that it contains no cycle of two
transactions and no cycle of a simpler kind.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.components import Ints, Mask, rows, strong_components
from splitbrain.checkers.isolation.graph import PROCESS, REALTIME, RW, WR, WW, Edges

SNAPSHOT: Final = 2
PREFIX: Final = 4
"""Like ``SNAPSHOT``, except that a ww edge orders only the commits."""
_DEPENDENCY_KINDS: Final = (WW, WW | WR, *[WW | WR | RW] * 3)
_TIME_KINDS: Final = (0, PROCESS, REALTIME)
_SHOWN_MAX: Final = 5
_CYCLIC_SHARE_MAX: Final = 0.5
"""If a larger fraction of the vertices is already on cycles, time orders are not searched."""
_VISITS: Final = 200_000
_VISITS_PER_EDGE: Final = 2
"""The search for a shorter cycle ends after that many visits, plus this many per edge."""


class CycleEdge(msgspec.Struct, frozen=True):
    """A dependency between two transactions.

    Attributes:
        kind: the kind of edge, as in ``Edges``.
        key: the number of the key, or -1.
        choice: the number of the version order that the dependency requires. It is negative for the
            opposite order, and 0 if no order is required.
        order: the writers of the two versions, in that order.
        timed: whether the order of the versions follows from real time.
    """

    source: int
    target: int
    kind: int
    key: int
    choice: int = 0
    order: tuple[int, int] = (-1, -1)
    timed: bool = False


class Cycle(msgspec.Struct, frozen=True):
    """A closed path, in which each step begins where the previous one ends."""

    steps: tuple[CycleEdge, ...]


class CycleGroup(msgspec.Struct, frozen=True):
    """The cycles of one kind.

    Attributes:
        dependencies: the first number of the kind.
        time: the second number of the kind.
        count: the number of cycles.
        cycles: a few of the shortest cycles.
    """

    dependencies: int
    time: int
    count: int
    cycles: tuple[Cycle, ...]


class Graph(msgspec.Struct, frozen=True, eq=False):
    """The graph for one kind of cycle.

    ``edge`` holds indexes into ``Edges``, or -1 for the edge from a begin to its commit.
    """

    size: int
    source: Ints
    target: Ints
    edge: Ints
    times: Ints

    def components(self) -> Ints:
        """Return the strongly connected components that have more than one vertex."""
        return strong_components(self.size, self.source, self.target, self.times)

    def part(self, kept: Mask | Ints) -> Graph:
        """Return the subgraph with only the given edges."""
        source, target, edge = self.source[kept], self.target[kept], self.edge[kept]
        return Graph(self.size, source, target, edge, self.times)

    def on_cycles(self) -> Mask:
        """Return a mask of the edges that are on a cycle."""
        return inside(self.components(), self.source, self.target)


def find_cycles(
    edges: Edges, first_key: int = 0
) -> tuple[set[tuple[int, int]], list[CycleGroup]]:
    """Return the kinds of cycles that occur, and the cycles that no simpler kind explains.

    A cycle of two transactions is returned only if one of its keys is at least ``first_key``.
    """
    components = strong_components(edges.size, edges.source, edges.target, edges.times)
    if components.max(initial=-1) < 0:
        return set(), []
    edges, old_vertices = _cyclic_part(edges, components)
    vertices_on_cycles: dict[tuple[int, int], Mask] = {}
    two_cycles = _two_cycles(edges)
    groups = []
    for time in range(3):
        full_graph = graph_of(edges, 3, time)
        full_components = full_graph.components()
        if full_components.max(initial=-1) < 0:
            continue
        for dependencies in range(4):
            if (
                time
                and np.mean(vertices_on_cycles.get((dependencies, 0), 0)) > _CYCLIC_SHARE_MAX
            ):
                continue  # most vertices are already on a cycle
            graph, components = full_graph, full_components
            if dependencies < 3:
                graph = graph_of(edges, dependencies, time)
                components = graph.components()
            if components.max(initial=-1) < 0:
                continue
            simpler = np.zeros(edges.size, bool)
            for (other_dependencies, other_time), on_cycle in vertices_on_cycles.items():
                if other_dependencies <= dependencies and other_time <= time:
                    simpler |= on_cycle
            # A vertex counts if it, its begin or its commit lies on a cycle.
            vertices_on_cycles[dependencies, time] = np.any(
                components.reshape(-1, edges.size) >= 0, axis=0
            )
            pairs = two_cycles[dependencies] if time == 0 else two_cycles[dependencies][:0]
            simpler[edges.source[pairs]] = True
            pairs = pairs[edges.key[pairs].max(axis=1) >= first_key]
            short_cycles = tuple(_cycle_of(edges, pair) for pair in pairs[:_SHOWN_MAX].tolist())
            longer_cycles = _unexplained_cycles(edges, graph, components, simpler)
            for count, cycles in ((len(pairs), short_cycles), longer_cycles):
                if count:
                    cycles = tuple(renamed(cycle, old_vertices) for cycle in cycles)
                    groups.append(CycleGroup(dependencies, time, count, cycles))
    return set(vertices_on_cycles), groups


def _cyclic_part(edges: Edges, components: Ints) -> tuple[Edges, Ints]:
    """Return the renumbered subgraph of edges on cycles, and the old number of each vertex."""
    part = edges.part(inside(components, edges.source, edges.target))
    old_vertices = np.flatnonzero(components >= 0)
    new_vertices: Ints = np.cumsum(components >= 0) - 1
    part = msgspec.structs.replace(
        part,
        transactions=int(np.searchsorted(old_vertices, edges.transactions)),
        size=len(old_vertices),
        times=edges.times[old_vertices],
        source=new_vertices[part.source],
        target=new_vertices[part.target],
    )
    return part, old_vertices


def renamed(cycle: Cycle, names: Ints) -> Cycle:
    """Map the vertices of a cycle in a subgraph back to their numbers in the whole graph."""
    ends = [(int(names[step.source]), int(names[step.target])) for step in cycle.steps]
    steps = zip(ends, cycle.steps, strict=True)
    return Cycle(tuple(CycleEdge(*pair, step.kind, step.key) for pair, step in steps))


def graph_of(edges: Edges, dependencies: int, time: int) -> Graph:
    """Build a graph that is cyclic if there is a cycle of the given kind or a simpler one."""
    edge = np.flatnonzero(edges.kind & (_DEPENDENCY_KINDS[dependencies] | _TIME_KINDS[time]))
    source, target = edges.source[edge], edges.target[edge]
    if dependencies not in (SNAPSHOT, PREFIX):
        return Graph(edges.size, source, target, edge, edges.times)
    is_rw = edges.kind[edge] == RW
    to_commit = is_rw | (edges.kind[edge] == WW) if dependencies == PREFIX else is_rw
    commits = edges.size  # the offset from a begin vertex to its commit vertex
    source = source + np.where((source < edges.transactions) & ~is_rw, commits, 0)
    target = target + np.where((target < edges.transactions) & to_commit, commits, 0)
    begins: Ints = np.arange(edges.transactions)
    return Graph(
        2 * commits,
        np.concatenate((source, begins)),
        np.concatenate((target, begins + commits)),
        np.concatenate((edge, np.full(len(begins), -1))),
        np.tile(edges.times, 2),
    )


def shortest_cycles(edges: Edges, graph: Graph) -> tuple[Cycle, ...]:
    """Return some short cycles of a graph, shortest first."""
    components = graph.components()
    if components.max(initial=-1) < 0:
        return ()
    return _unexplained_cycles(edges, graph, components, np.zeros(edges.size, bool))[1]


def inside(numbers: Ints, source: Ints, target: Ints) -> Mask:
    """Return a mask of the edges that lie within a strongly connected component."""
    inner: Mask = (numbers[source] >= 0) & (numbers[source] == numbers[target])
    return inner


def _two_cycles(edges: Edges) -> tuple[Ints, ...]:
    """Return the edge pairs that form two-transaction cycles, by the first number of the kind."""
    between_txns = (edges.source < edges.transactions) & (edges.target < edges.transactions)
    edge = np.flatnonzero(between_txns & (edges.kind <= RW))
    source, target, kind = edges.source[edge], edges.target[edge], edges.kind[edge]
    pair = np.minimum(source, target) * edges.size + np.maximum(source, target)
    order = np.lexsort((kind, source > target, pair))
    edge, pair, leads_back = edge[order], pair[order], (source > target)[order]
    first = np.ones(len(pair), bool)
    first[1:] = (pair[1:] != pair[:-1]) | (leads_back[1:] != leads_back[:-1])
    edge, pair = edge[first], pair[first]
    both_ways = np.flatnonzero(pair[1:] == pair[:-1])
    pairs = np.stack((edge[both_ways], edge[both_ways + 1]), axis=1)
    kinds = np.sort(edges.kind[pairs], axis=1)
    antidependencies = np.sum(kinds == RW, axis=1)
    simplest = np.where(antidependencies > 0, antidependencies + 1, kinds[:, 1] - WW)
    return tuple(pairs[simplest == dependencies] for dependencies in range(4))


def _unexplained_cycles(
    edges: Edges, graph: Graph, components: Ints, simpler: Mask
) -> tuple[int, tuple[Cycle, ...]]:
    """Count the components without a simpler cycle, and find short cycles in the smallest ones."""
    cyclic_vertices = np.flatnonzero(components >= 0)
    sizes = np.bincount(components[cyclic_vertices])
    explained = (
        np.bincount(components[cyclic_vertices], weights=simpler[cyclic_vertices % edges.size])
        > 0
    )
    unexplained = np.flatnonzero(~explained)
    if not len(unexplained):
        return 0, ()
    smallest = unexplained[np.argsort(sizes[unexplained], kind="stable")][:_SHOWN_MAX]
    inner = inside(components, graph.source, graph.target)
    graph = graph.part(inner)
    edge_component = components[graph.source]
    cycles = []
    for number in smallest.tolist():
        in_component = edge_component == number
        ends = np.concatenate((graph.source[in_component], graph.target[in_component]))
        vertices, ends = np.unique(ends, return_inverse=True)
        source, target = np.split(ends, 2)
        subgraph = Graph(
            len(vertices), source, target, graph.edge[in_component], graph.times[vertices]
        )
        cycles.append(_shortest_cycle(edges, subgraph))
    return len(unexplained), tuple(sorted(cycles, key=lambda cycle: len(cycle.steps)))


def _shortest_cycle(edges: Edges, graph: Graph) -> Cycle:
    """Return the shortest cycle of a component, or just a short one if it is very large."""
    kinds = np.where(graph.edge < 0, 0, edges.kind[graph.edge])
    order = np.lexsort((kinds, graph.source))
    graph = graph.part(order)
    begins, _ = rows(graph.size, graph.source)
    targets, edge = graph.target.tolist(), graph.edge.tolist()
    # Only edges that leave a transaction have a cost. Begin-to-commit and stop edges are free.
    costs = ((graph.edge >= 0) & (edges.source[graph.edge] < edges.transactions)).tolist()
    visits_left = _VISITS + _VISITS_PER_EDGE * len(targets)
    best: list[int] | None = None
    for start in _start_candidates(edges, graph):
        limit = graph.size + 1 if best is None else sum(map(costs.__getitem__, best))
        if limit == 2 or visits_left < 0:
            break
        path, visits = _shortest_path_back(start, limit, begins, targets, costs)
        best, visits_left = path or best, visits_left - visits
    assert best is not None  # every vertex of a strongly connected component is on a cycle
    return _cycle_of(edges, [edge[index] for index in best])


def _start_candidates(edges: Edges, graph: Graph) -> list[int]:
    """Return the sources of backward edges as start vertices, since every cycle contains one.

    Vertices are numbered in invocation order. The result alternates between the longest backward
    edges, which are typical of stale reads, and the shortest.
    """
    dependency = np.flatnonzero(graph.edge >= 0)
    edge = graph.edge[dependency]
    source, target = edges.source[edge], edges.target[edge]
    to_stop = target >= edges.transactions
    leads_back = (
        (source < edges.transactions) & (edges.kind[edge] <= RW) & (to_stop | (source > target))
    )
    distance = np.where(to_stop, 0, source - target)[leads_back]
    order = dependency[leads_back][np.argsort(-distance, kind="stable")]
    alternating = np.empty_like(order)
    half = (len(order) + 1) // 2
    alternating[::2], alternating[1::2] = order[:half], order[half:][::-1]
    return list(dict.fromkeys(graph.source[alternating].tolist()))


def _shortest_path_back(
    start: int, limit: int, begins: list[int], targets: list[int], costs: list[bool]
) -> tuple[list[int] | None, int]:
    """Return the cheapest path from ``start`` back to itself, and the number of edges visited.

    The path is None unless it costs less than ``limit``.
    """
    distance = {start: 0}
    edge_to: dict[int, int] = {}
    previous: dict[int, int] = {}
    queue = deque([(0, start)])
    shortest, visits = limit, 0
    while queue:
        vertex_cost, vertex = queue.popleft()
        if vertex_cost >= shortest:
            break
        if vertex_cost > distance[vertex]:
            continue
        visits += begins[vertex + 1] - begins[vertex]
        for edge in range(begins[vertex], begins[vertex + 1]):
            target, cost = targets[edge], vertex_cost + costs[edge]
            if target == start:
                if cost < shortest:
                    shortest, edge_to[start], previous[start] = cost, edge, vertex
            elif cost < distance.get(target, limit):
                distance[target], edge_to[target], previous[target] = cost, edge, vertex
                if cost == vertex_cost:
                    queue.appendleft((cost, target))
                else:
                    queue.append((cost, target))
    if start not in edge_to:
        return None, visits
    path, vertex = [edge_to[start]], previous[start]
    while vertex != start:
        path.append(edge_to[vertex])
        vertex = previous[vertex]
    return path[::-1], visits


def steps_of(edges: Edges, path: Iterable[int]) -> list[tuple[CycleEdge, list[int]]]:
    """Split a closed path into steps, each with its edges (several if it passes through stops)."""
    path = [edge for edge in path if edge >= 0]
    leaves_txn = [bool(edges.source[edge] < edges.transactions) for edge in path]
    start = leaves_txn.index(True)
    groups: list[list[int]] = []
    for edge in path[start:] + path[:start]:
        if edges.source[edge] < edges.transactions:
            groups.append([])
        groups[-1].append(edge)
    columns = edges.source, edges.kind, edges.key
    steps = []
    for group in groups:
        source, kind, key = (int(column[group[0]]) for column in columns)
        steps.append((CycleEdge(source, int(edges.target[group[-1]]), kind, key), group))
    return steps


def _cycle_of(edges: Edges, path: list[int]) -> Cycle:
    return Cycle(tuple(step for step, _ in steps_of(edges, path)))
