"""Which kinds of cycles a dependency graph has, and a short one of each.

A kind is two numbers.  The first says which dependencies it needs:

    0  ww (G0)
    1  ww and wr (G1c)
    2  also rw, but no two in a row (G-single, G-nonadjacent)
    3  any (G2-item)

The second says which order of time it needs: 0 none, 1 that of each client, 2 real time.

Strongly connected components decide each kind exactly.  For kind 2 a transaction is two vertices, its
begin and its commit: an rw edge leads from the reader's begin to the writer's commit, every other edge
from a commit to a begin.  So no search needs a time-out, and short cycles are only searched for where
cycles exist.

Cycles of two transactions, such as write skew, are counted one by one.  Longer cycles can be too many
to count, so a component counts as one, and only if it has no cycle of two and none of a simpler kind.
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
"""As ``SNAPSHOT``, but a ww edge orders only the commits."""
_DEPENDENCY_KINDS: Final = (WW, WW | WR, *[WW | WR | RW] * 3)
_TIME_KINDS: Final = (0, PROCESS, REALTIME)
_SHOWN_MAX: Final = 5
_CYCLIC_SHARE_MAX: Final = 0.5
"""If more than this share of all vertices lies on cycles, the rest is not searched."""
_VISITS_MAX: Final = 1_000_000
"""About how many edges the search for a component's shortest cycle may visit."""


class Step(msgspec.Struct, frozen=True):
    """A dependency between two transactions.

    Attributes:
        kind: as in ``Edges``.
        key: the number of the key, or -1.
        choice: the number of the version order that it depends on; negative if it depends on the
            opposite order, 0 if on none.
        order: the writers of the two versions, in that order.
        timed: real time gives the order of the versions.
    """

    source: int
    target: int
    kind: int
    key: int
    choice: int = 0
    order: tuple[int, int] = (-1, -1)
    timed: bool = False


class Cycle(msgspec.Struct, frozen=True):
    """Steps that each begin where the previous one ends."""

    steps: tuple[Step, ...]


class CycleGroup(msgspec.Struct, frozen=True):
    """Cycles of one kind.

    Attributes:
        dependencies: the first number of the kind.
        time: its second number.
        count: how many cycles there are.
        cycles: the shortest few.
    """

    dependencies: int
    time: int
    count: int
    cycles: tuple[Cycle, ...]


class Graph(msgspec.Struct, frozen=True, eq=False):
    """The graph of one kind; ``edge`` is an index in ``Edges``, or -1 from a begin to its commit."""

    size: int
    source: Ints
    target: Ints
    edge: Ints
    times: Ints

    def components(self) -> Ints:
        """Components of more than one vertex."""
        return strong_components(self.size, self.source, self.target, self.times)

    def part(self, kept: Mask | Ints) -> Graph:
        """The graph with some of its edges."""
        source, target, edge = self.source[kept], self.target[kept], self.edge[kept]
        return Graph(self.size, source, target, edge, self.times)

    def on_cycles(self) -> Mask:
        """Which of its edges lie on cycles."""
        return inside(self.components(), self.source, self.target)


def find_cycles(edges: Edges) -> tuple[set[tuple[int, int]], list[CycleGroup]]:
    """The kinds that occur, and the cycles that no simpler kind explains."""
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
                continue  # nearly every vertex lies on a cycle already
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
            short_cycles = tuple(_cycle_of(edges, pair) for pair in pairs[:_SHOWN_MAX].tolist())
            longer_cycles = _unexplained_cycles(edges, graph, components, simpler)
            for count, cycles in ((len(pairs), short_cycles), longer_cycles):
                if count:
                    cycles = tuple(renamed(cycle, old_vertices) for cycle in cycles)
                    groups.append(CycleGroup(dependencies, time, count, cycles))
    return set(vertices_on_cycles), groups


def _cyclic_part(edges: Edges, components: Ints) -> tuple[Edges, Ints]:
    """The part that lies on cycles, with new vertex numbers, and the old number of each vertex."""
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
    """The cycle of a part with the vertex numbers of the whole graph."""
    ends = [(int(names[step.source]), int(names[step.target])) for step in cycle.steps]
    steps = zip(ends, cycle.steps, strict=True)
    return Cycle(tuple(Step(*pair, step.kind, step.key) for pair, step in steps))


def graph_of(edges: Edges, dependencies: int, time: int) -> Graph:
    """The graph that has a cycle if there is one of this kind or a simpler one."""
    edge = np.flatnonzero(edges.kind & (_DEPENDENCY_KINDS[dependencies] | _TIME_KINDS[time]))
    source, target = edges.source[edge], edges.target[edge]
    if dependencies not in (SNAPSHOT, PREFIX):
        return Graph(edges.size, source, target, edge, edges.times)
    is_rw = edges.kind[edge] == RW
    to_commit = is_rw | (edges.kind[edge] == WW) if dependencies == PREFIX else is_rw
    commits = edges.size  # a commit has the number of its begin plus this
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
    """Short cycles of a graph, the shortest first."""
    components = graph.components()
    if components.max(initial=-1) < 0:
        return ()
    return _unexplained_cycles(edges, graph, components, np.zeros(edges.size, bool))[1]


def inside(numbers: Ints, source: Ints, target: Ints) -> Mask:
    """The edges within strongly connected components."""
    inner: Mask = (numbers[source] >= 0) & (numbers[source] == numbers[target])
    return inner


def _two_cycles(edges: Edges) -> tuple[Ints, ...]:
    """Pairs of edges that form a cycle of two transactions, by the first number of the kind."""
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
    """How many components hold no simpler cycle, and short cycles of the smallest ones."""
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
    """The shortest cycle of a strongly connected component; of a very large one a short one."""
    kinds = np.where(graph.edge < 0, 0, edges.kind[graph.edge])
    order = np.lexsort((kinds, graph.source))
    graph = graph.part(order)
    begins, _ = rows(graph.size, graph.source)
    targets, edge = graph.target.tolist(), graph.edge.tolist()
    # Only edges that leave a transaction count, not those between its begin and commit or stops.
    costs = ((graph.edge >= 0) & (edges.source[graph.edge] < edges.transactions)).tolist()
    tries = max(4, _VISITS_MAX // len(targets))
    best: list[int] | None = None
    for start in _start_candidates(edges, graph)[:tries]:
        limit = graph.size + 1 if best is None else sum(map(costs.__getitem__, best))
        if limit == 2:
            break
        best = _shortest_path_back(start, limit, begins, targets, costs) or best
    assert best is not None  # each vertex of a strongly connected component lies on a cycle
    return _cycle_of(edges, [edge[index] for index in best])


def _start_candidates(edges: Edges, graph: Graph) -> list[int]:
    """Start vertices for the search: every cycle has a source of an edge that leads back in time.

    Vertices are numbered by invocation.  The edges that lead farthest back, as stale reads do,
    alternate with the shortest.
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
) -> list[int] | None:
    """A cheapest path from a vertex back to it, if it costs less than ``limit``."""
    distance = {start: 0}
    edge_to: dict[int, int] = {}
    previous: dict[int, int] = {}
    queue = deque([(0, start)])
    shortest = limit
    while queue:
        vertex_cost, vertex = queue.popleft()
        if vertex_cost >= shortest:
            break
        if vertex_cost > distance[vertex]:
            continue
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
        return None
    path, vertex = [edge_to[start]], previous[start]
    while vertex != start:
        path.append(edge_to[vertex])
        vertex = previous[vertex]
    return path[::-1]


def steps_of(edges: Edges, path: Iterable[int]) -> list[tuple[Step, list[int]]]:
    """The steps of a closed path, each with its edges: a step through stops has several."""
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
        steps.append((Step(source, int(edges.target[group[-1]]), kind, key), group))
    return steps


def _cycle_of(edges: Edges, path: list[int]) -> Cycle:
    return Cycle(tuple(step for step, _ in steps_of(edges, path)))
