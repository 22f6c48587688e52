"""Reachability in a graph without cycles.

>>> import numpy as np
>>> source, target = np.array([0, 1, 3]), np.array([1, 2, 2])
>>> reach = Reach(4, source, target)
>>> reach.before(np.array([0, 2, 3]), np.array([2, 0, 1])).tolist()
[True, False, False]
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

import numpy as np
import numpy.typing as npt

from splitbrain.checkers.isolation.components import Ints, rows
from splitbrain.checkers.isolation.registers import Mask

_BITS_MAX: Final = 1 << 31
"""About how many bits are in memory at once."""
_COLUMNS_MAX: Final = 1 << 13
"""How many bits a vertex has at most."""


def sorted_vertices(size: int, source: Ints, target: Ints) -> list[int]:
    """The vertices in topological order, without those that lie on cycles or are reached from them."""
    begins, edges = rows(size, source)
    targets = target[edges].tolist()
    in_degrees = np.bincount(target, minlength=size)
    order = np.flatnonzero(in_degrees == 0).tolist()
    remaining = in_degrees.tolist()
    for vertex in order:  # grows meanwhile
        for successor in targets[begins[vertex] : begins[vertex + 1]]:
            remaining[successor] -= 1
            if not remaining[successor]:
                order.append(successor)
    return order


class Reach:
    """Answers which vertex reaches which, by a bit set for each vertex.

    Attributes:
        cyclic: the graph has cycles, so nothing can be answered.
    """

    def __init__(self, size: int, source: Ints, target: Ints) -> None:
        self._size = size
        self._order = sorted_vertices(size, source, target)
        self.cyclic = len(self._order) < size
        self._begins, edges = rows(size, target)
        self._sources = source[edges].tolist()

    def before(self, source: Ints, target: Ints) -> Mask:
        """Whether each source reaches the target at the same index, or is the same vertex."""
        reaches = np.zeros(len(source), bool)
        position = np.empty(self._size, np.int64)
        position[self._order] = np.arange(self._size)
        column_positions, column = np.unique(position[source], return_inverse=True)
        width = min(_COLUMNS_MAX, max(64, _BITS_MAX // max(1, self._size)))
        order = np.argsort(column, kind="stable")
        bounds = np.searchsorted(
            column[order], np.arange(0, len(column_positions) + width, width)
        )
        for number, (low, high) in enumerate(pairwise(bounds.tolist())):
            queries = order[low:high]
            row_positions, row = np.unique(position[target[queries]], return_inverse=True)
            batch = column_positions[number * width : (number + 1) * width].tolist()
            table = self._table(batch, row_positions.tolist())
            bit = column[queries] - number * width
            reaches[queries] = table[row, bit >> 3] >> (bit & 7) & 1
        return reaches

    def _table(self, columns: list[int], vertices: list[int]) -> npt.NDArray[np.uint8]:
        """A row of bytes for each queried vertex, with a bit for each column that reaches it.

        Vertices are given by their positions in the order, and only those between are visited.
        """
        bits = [0] * self._size
        for number, position in enumerate(columns):
            bits[self._order[position]] = 1 << number
        begins, sources = self._begins, self._sources
        for vertex in self._order[columns[0] : vertices[-1] + 1]:
            vertex_bits = bits[vertex]
            for source in sources[begins[vertex] : begins[vertex + 1]]:
                vertex_bits |= bits[source]
            bits[vertex] = vertex_bits
        width = len(columns) + 7 >> 3
        table = b"".join(
            [bits[self._order[position]].to_bytes(width, "little") for position in vertices]
        )
        return np.frombuffer(table, np.uint8).reshape(len(vertices), width)
