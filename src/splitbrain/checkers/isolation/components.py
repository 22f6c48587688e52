"""Strongly connected components and reachability in large graphs stored as edge arrays.

    >>> import numpy as np
    >>> strong_components(5, np.array([0, 1, 2, 2, 3]), np.array([1, 2, 1, 3, 4])).tolist()
    [-1, 0, 0, -1, -1]

Nearly all edges of a history point forward in time. Vertices are therefore positioned by time, and
the target of each backward edge is repeatedly moved to just after its source. If no backward edge
remains, the graph is acyclic. Otherwise every cycle lies between the endpoints of the remaining
backward edges, and Tarjan's algorithm runs only on those vertices.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, pairwise
from typing import Final

import numpy as np
import numpy.typing as npt

Ints = npt.NDArray[np.int64]
Mask = npt.NDArray[np.bool_]

_ROUNDS_MAX: Final = 64
"""The maximum number of rounds in which vertices are moved."""
_VISITS_PER_EDGE_MAX: Final = 2
"""The maximum average number of visits per edge while vertices are moved."""
_LAYERED_EDGES, _EDGES_PER_LAYER = 100_000, 30
"""If times do not help, ``layers`` is faster than Tarjan's algorithm on graphs this large and wide."""


def sorting(codes: Ints) -> Ints:
    """Return the stable order of the codes. Sorting them with their positions is faster than argsort.

    >>> sorting(np.array([5, -1, 5, 0])).tolist()
    [1, 3, 0, 2]
    """
    bits = len(codes).bit_length()
    if max(codes.max(initial=0), -codes.min(initial=0)) >> (62 - bits):
        return np.argsort(codes, kind="stable")
    packed: Ints = codes << bits
    packed |= np.arange(len(codes))
    packed.sort()
    packed &= (1 << bits) - 1
    return packed


def search(codes: Ints, wanted: Ints) -> Ints:
    """Like ``np.searchsorted``, which is several times faster if ``wanted`` is also sorted."""
    order = sorting(wanted)
    found = np.empty_like(order)
    found[order] = np.searchsorted(codes, wanted[order])
    return found


def offsets(size: int, groups: Ints) -> Ints:
    """Return where each group begins if the entries are sorted by group, and then their number."""
    begins = np.zeros(size + 1, np.int64)
    np.cumsum(np.bincount(groups, minlength=size), out=begins[1:])
    return begins


def rows(size: int, sources: Ints) -> tuple[list[int], Ints]:
    """Return the edges in compressed sparse row form, as offsets and edge indexes."""
    return offsets(size, sources).tolist(), sorting(sources)


def tuples(*columns: Ints | Mask) -> Iterator[tuple[int, ...]]:
    """Iterate over the rows of a table given as columns."""
    return zip(*(column.tolist() for column in columns), strict=True)


def matches(codes: Ints, wanted: Ints) -> tuple[Ints, Ints]:
    """Join ``wanted`` with the sorted ``codes``, and return the matching indexes in each."""
    return spread(*(np.searchsorted(codes, wanted, side=side) for side in ("left", "right")))


def spread(low: Ints, high: Ints) -> tuple[Ints, Ints]:
    """Expand the ranges [low, high) into two arrays: range indexes and the integers in them.

    >>> [column.tolist() for column in spread(np.array([3, 5, 0]), np.array([5, 5, 1]))]
    [[0, 0, 2], [3, 4, 0]]
    """
    counts = np.maximum(high - low, 0)
    range_index = np.repeat(np.arange(len(low)), counts)
    begins = np.cumsum(counts) - counts
    return range_index, np.arange(len(range_index)) + (low - begins)[range_index]


def strong_components(
    size: int, sources: Ints, targets: Ints, times: Ints | None = None
) -> Ints:
    """Return the component number of each vertex, or -1 if the vertex is not on a cycle.

    Self-loops are ignored. ``times`` gives the approximate time of each vertex. It affects only the
    speed, not the result.
    """
    components = np.full(size, -1, np.int64)
    vertices: Ints = np.arange(size)
    if times is not None:
        candidates = _cycle_candidates(sources, targets, times)
        if len(sources) > _LAYERED_EDGES and candidates.mean() > 0.5:
            candidates &= _depths(size, sources, targets) < 0
        vertices = np.flatnonzero(candidates)
        if not len(vertices):
            return components
        inner = candidates[sources] & candidates[targets]
        new_vertices = np.cumsum(candidates) - 1
        sources, targets = new_vertices[sources[inner]], new_vertices[targets[inner]]
    if len(sources):
        begins, order = rows(len(vertices), sources)
        components[vertices] = _tarjan(begins, targets[order].tolist())
    return components


def better_times(sources: Ints, targets: Ints, times: Ints) -> Ints:
    """Replace times that contradict many edges, as in a file that is sorted by client."""
    if (times[sources] > times[targets]).sum() <= max(_LAYERED_EDGES, len(sources)) / 8:
        return times
    depths = _depths(len(times), sources, targets)
    return depths if depths.min() >= 0 else times


def _depths(size: int, sources: Ints, targets: Ints) -> Ints:
    """Return the number of each vertex's layer, or -1 if it has none or that takes too long."""
    depths = np.full(size, -1)
    for depth, layer in enumerate(
        islice(layers(size, sources, targets), len(sources) // _EDGES_PER_LAYER)
    ):
        depths[layer] = depth
    return depths


def layers(size: int, sources: Ints, targets: Ints) -> Iterator[Ints]:
    """Remove and yield the vertices without predecessors, until only cycles have successors left.

    >>> [part.tolist() for part in layers(5, np.array([0, 1, 2, 3, 4]), np.array([2, 2, 3, 4, 3]))]
    [[0, 1], [2]]
    """
    begins, targets = offsets(size, sources), targets[sorting(sources)]
    ends, degrees, numbers = begins[1:], np.diff(begins), np.arange(len(targets))
    remaining = np.bincount(targets, minlength=size)
    layer = np.flatnonzero(remaining == 0)
    while len(layer):
        yield layer
        counts = degrees[layer]
        edges = (ends[layer] - counts.cumsum()).repeat(counts)
        reached = targets[edges + numbers[: len(edges)]]
        np.subtract.at(remaining, reached, 1)
        layer = reached[remaining[reached] == 0]
        remaining[layer] = marks = numbers[: len(layer)]  # one of equal vertices keeps its mark
        layer = layer[remaining[layer] == marks]


def _forward_positions(sources: Ints, targets: Ints, times: Ints) -> tuple[Ints, bool]:
    """Move the targets of backward edges. Return the positions, and True if no such edge remains."""
    positions = times * (2 * _ROUNDS_MAX)
    edges = np.flatnonzero(positions[sources] >= positions[targets])
    visits_left = (_VISITS_PER_EDGE_MAX - 1) * len(sources) + len(edges)
    for _ in range(_ROUNDS_MAX):
        visits_left -= len(edges)
        if visits_left < 0:
            break
        edges = edges[positions[sources[edges]] >= positions[targets[edges]]]
        if not len(edges):
            return positions, True
        moved = np.zeros(len(times), bool)
        moved[targets[edges]] = True
        np.maximum.at(positions, targets[edges], positions[sources[edges]] + 1)
        edges = np.flatnonzero(moved[sources])
    return positions, False


def _cycle_candidates(sources: Ints, targets: Ints, times: Ints) -> Mask:
    """Return a mask of the vertices that may be on a cycle."""
    positions, is_acyclic = _forward_positions(sources, targets, times)
    if is_acyclic:
        return np.zeros(len(times), bool)
    leads_back = positions[sources] >= positions[targets]
    low, high = positions[targets[leads_back]], positions[sources[leads_back]]
    order = np.argsort(low)
    highest = np.maximum.accumulate(np.append(-1, high[order]))
    candidates: Mask = highest[np.searchsorted(low[order], positions, "right")] >= positions
    return candidates


def _tarjan(begins: list[int], targets: list[int]) -> Ints:
    """Number the components that have at least two vertices, starting at 0."""
    size = len(begins) - 1
    low = [0] * size
    """Tarjan's low-link: the earliest entry time reachable from each vertex, or 0 if unvisited."""
    entered = [0] * size
    component = [-1] * size
    next_edge = begins[:size]
    infinity = size + 1
    clock = count = 0
    stack: list[int] = []
    for root in range(size):
        if low[root]:
            continue
        clock += 1
        low[root] = entered[root] = clock
        path = [root]
        while path:
            vertex = path[-1]
            edge = next_edge[vertex]
            if edge < begins[vertex + 1]:
                next_edge[vertex] = edge + 1
                target = targets[edge]
                if not low[target]:
                    clock += 1
                    low[target] = entered[target] = clock
                    path.append(target)
                elif low[target] < low[vertex]:
                    low[vertex] = low[target]
                continue
            path.pop()
            if path and low[vertex] < low[path[-1]]:
                low[path[-1]] = low[vertex]
            if low[vertex] < entered[vertex]:
                stack.append(vertex)
                continue
            first = len(stack)
            while first and low[stack[first - 1]] >= low[vertex]:
                first -= 1
            members = [vertex, *stack[first:]]
            del stack[first:]
            number, count = (count, count + 1) if len(members) > 1 else (-1, count)
            for member in members:
                low[member], component[member] = infinity, number
    return np.asarray(component, np.int64)


# --- reachability -----------------------------------------------------------------------------


_BITS_MAX: Final = 1 << 31
"""The approximate limit on the number of bits held in memory."""
_COLUMNS_MAX: Final = 1 << 13
"""The maximum size of a vertex's bit set."""
_NEAR_COLUMNS: Final = 1 << 10
"""The size of the bit sets for queries about vertices that are close in time."""
_NEAR_DISTANCE: Final = 1 << 12
"""The maximum number of vertices between the two of such a query."""


def sorted_vertices(size: int, source: Ints, target: Ints) -> list[int]:
    """Sort the vertices topologically, omitting any that are on a cycle or reachable from one."""
    begins, edges = rows(size, source)
    targets = target[edges].tolist()
    in_degrees = np.bincount(target, minlength=size)
    order = np.flatnonzero(in_degrees == 0).tolist()
    remaining = in_degrees.tolist()
    for vertex in order:  # the list grows during the loop
        for successor in targets[begins[vertex] : begins[vertex + 1]]:
            remaining[successor] -= 1
            if not remaining[successor]:
                order.append(successor)
    return order


def sorted_by_time(size: int, source: Ints, target: Ints, times: Ints) -> Ints:
    """Like ``sorted_vertices``, but keep the order of the times as far as the edges allow.

    >>> sorted_by_time(4, np.array([3]), np.array([1]), np.array([0, 1, 2, 3])).tolist()
    [0, 2, 3, 1]
    """
    times, is_acyclic = _forward_positions(source, target, times)
    if is_acyclic:
        return sorting(times)
    begins, edges = rows(size, source)
    targets = target[edges].tolist()
    # Each vertex waits for its predecessors and for its own time.
    remaining = (np.bincount(target, minlength=size) + 1).tolist()
    order = []
    for due in sorting(times).tolist():
        remaining[due] -= 1
        if remaining[due]:
            continue
        ready = [due]
        for vertex in ready:  # the list grows during the loop
            for successor in targets[begins[vertex] : begins[vertex + 1]]:
                remaining[successor] -= 1
                if not remaining[successor]:
                    ready.append(successor)
        order += ready
    return np.array(order, np.int64)


class Reach:
    """Answers reachability queries with one bit set per vertex.

    >>> source, target = np.array([0, 1, 3]), np.array([1, 2, 2])
    >>> reach = Reach(4, source, target)
    >>> reach.before(np.array([0, 2, 3]), np.array([2, 0, 1])).tolist()
    [True, False, False]

    Args:
        times: the approximate time of each vertex. It speeds up queries about nearby vertices.

    Attributes:
        cyclic: whether the graph has a cycle, in which case queries are not supported.
        position: the position of each vertex in a topological order, if there is one.
    """

    def __init__(
        self, size: int, source: Ints, target: Ints, times: Ints | None = None
    ) -> None:
        self._size = size
        if times is None:
            order = np.array(sorted_vertices(size, source, target), np.int64)
        else:
            order = sorted_by_time(size, source, target, times)
        self.cyclic = len(order) < size
        if not self.cyclic:
            self.position = np.empty(size, np.int64)
            self.position[order] = np.arange(size)
            self._begins, edges = rows(size, self.position[target])
            self._sources = self.position[source[edges]].tolist()
            self._bits = [0] * size

    def before(self, source: Ints, target: Ints) -> Mask:
        """Return whether each source reaches, or equals, the target at the same index."""
        reaches = np.zeros(len(source), bool)
        source, target = self.position[source], self.position[target]
        is_far = target - source > _NEAR_DISTANCE
        is_near = (source <= target) & ~is_far
        far_width = min(_COLUMNS_MAX, max(64, _BITS_MAX // max(1, self._size)))
        if is_far.sum() > is_near.sum():  # a separate pass would save nothing
            is_far, is_near = is_far | is_near, np.zeros(len(source), bool)
        for queries, width in ((is_near, _NEAR_COLUMNS), (is_far, far_width)):
            reaches[queries] = self._reaches(source[queries], target[queries], width)
        return reaches

    def _reaches(self, source: Ints, target: Ints, width: int) -> Mask:
        """Answer queries about topological positions, for ``width`` sources at a time."""
        reaches = np.zeros(len(source), bool)
        column_positions, column = np.unique(source, return_inverse=True)
        order = sorting(column)
        bounds = np.searchsorted(
            column[order], np.arange(0, len(column_positions) + width, width)
        )
        for number, (low, high) in enumerate(pairwise(bounds.tolist())):
            queries = order[low:high]
            row_positions, row = np.unique(target[queries], return_inverse=True)
            batch = column_positions[number * width : (number + 1) * width].tolist()
            table = self._table(batch, row_positions.tolist())
            bit = column[queries] - number * width
            reaches[queries] = table[row, bit >> 3] >> (bit & 7) & 1
        return reaches

    def _table(self, columns: list[int], vertices: list[int]) -> npt.NDArray[np.uint8]:
        """Build a row of bytes per queried vertex, with a bit set for each column that reaches it.

        Vertices are identified by their topological positions. Only the vertices between the first
        column and the last queried vertex are visited.
        """
        bits, begins, sources = self._bits, self._begins, self._sources
        for number, vertex in enumerate(columns):
            bits[vertex] = 1 << number
        first, end = columns[0], vertices[-1] + 1
        for vertex in range(first, end):
            vertex_bits = bits[vertex]
            for source in sources[begins[vertex] : begins[vertex + 1]]:
                vertex_bits |= bits[source]
            bits[vertex] = vertex_bits
        width = len(columns) + 7 >> 3
        table = b"".join([bits[vertex].to_bytes(width, "little") for vertex in vertices])
        bits[first:end] = [0] * (end - first)
        return np.frombuffer(table, np.uint8).reshape(len(vertices), width)
