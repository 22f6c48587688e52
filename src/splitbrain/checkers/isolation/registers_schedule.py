"""A plausible execution order of transactions, as a first guess at the version order.

The scheduler knows which version each transaction read.  It always runs the earliest transaction that
is ready, but replaces no version before all its readers have run.  Where all transactions wait for each
other, the earliest runs all the same, so the order may contradict some reads.  It decides nothing: the
solver tries the version order that follows from it first, which mostly fits.  The cost is that of a
topological sort with a heap, O(edges + vertices * log vertices).
"""

from __future__ import annotations

from collections import defaultdict
from heapq import heapify, heappop, heappush

import msgspec
import numpy as np

from splitbrain.checkers.isolation.components import Ints, rows


class Spans(msgspec.Struct, frozen=True, eq=False):
    """The vertices where each chain of versions begins and ends.

    Two chains of one key do not overlap if one is written before the other begins, and read before the
    other becomes visible.

    Attributes:
        key: the number of its key.
        begun: where its first writer begins,
        written: and where its last writer is done.
        visible: where its first version becomes visible,
        read: and where all readers of its last version are done; -1 if there are none.
    """

    key: Ints
    begun: Ints
    written: Ints
    visible: Ints
    read: Ints


def schedule(size: int, edges: tuple[Ints, Ints], times: Ints, spans: Spans) -> Ints:
    """The position of each vertex in the order.

    Args:
        size: the number of vertices.
        edges: sources and targets; they have no cycle.
        times: roughly when each vertex happened.
        spans: chains that should not overlap.
    """
    return _Scheduler(size, edges, times, spans).positions()


class _Scheduler:
    def __init__(self, size: int, edges: tuple[Ints, Ints], times: Ints, spans: Spans) -> None:
        source, target = edges
        self._begins, order = rows(size, source)
        self._targets: list[int] = target[order].tolist()
        self._missing_sources: list[int] = np.bincount(target, minlength=size).tolist()
        self._times: list[int] = times.tolist()
        # Each key has two numbers here: one for its spans of writing, one for those of reading.
        self._opens: defaultdict[int, list[int]] = defaultdict(list)
        self._closes: defaultdict[int, list[int]] = defaultdict(list)
        for keys, first, last in (
            (2 * spans.key, spans.begun, spans.written),
            (2 * spans.key + 1, spans.visible, spans.read),
        ):
            has_end = last >= 0
            for key, vertex, end in zip(
                keys.tolist(),
                first.tolist(),
                np.where(has_end, last, first).tolist(),
                strict=True,
            ):
                self._opens[vertex].append(key)
                self._closes[end].append(key)
        self._open_spans: defaultdict[int, int] = defaultdict(int)
        self._waiting_vertices: defaultdict[int, list[int]] = defaultdict(list)

    def positions(self) -> Ints:
        ready = [
            (self._times[vertex], vertex)
            for vertex, missing_sources in enumerate(self._missing_sources)
            if not missing_sources
        ]
        heapify(ready)
        blocked: list[tuple[int, int]] = []
        positions = [-1] * len(self._missing_sources)
        position = 0
        while ready or blocked:
            is_forced = not ready
            time, vertex = heappop(ready or blocked)
            if positions[vertex] >= 0:
                continue
            if not is_forced:
                key = next(
                    (key for key in self._opens.get(vertex, ()) if self._open_spans[key]), -1
                )
                if key >= 0:
                    self._waiting_vertices[key].append(vertex)
                    heappush(blocked, (time, vertex))
                    continue
            positions[vertex] = position
            position += 1
            for released in self._finish(vertex):
                heappush(ready, (self._times[released], released))
        return np.array(positions, np.int64)

    def _finish(self, vertex: int) -> list[int]:
        """Note that a vertex has run; returns those that may run now, or should be tried again."""
        released: list[int] = []
        for key in self._opens.get(vertex, ()):
            self._open_spans[key] += 1
        for key in self._closes.get(vertex, ()):
            self._open_spans[key] -= 1
            if not self._open_spans[key]:
                released += self._waiting_vertices.pop(key, ())
        for target in self._targets[self._begins[vertex] : self._begins[vertex + 1]]:
            self._missing_sources[target] -= 1
            if not self._missing_sources[target]:
                released.append(target)
        return released
