"""Derives version orders from known edges, without comparing every pair of versions.

Any two chains of versions of one key are ordered one way or the other. If the begin of one chain
reaches the end of another, it must come first. That order adds edges, which can imply further
orders, and the process repeats until nothing changes. A key with a thousand chains has half a
million pairs. However, a client's transactions are sequential, so it is enough to compare a chain
with each client's last chain that precedes it, which implies the other pairs.

Vector clocks (Fidge; Mattern) find those chains. For each transaction and client, they hold the
client's last transaction that reaches it. A round takes O(edges * clients) to compute the clocks
and O(chains * clients) to compare them. Some pairs may remain unordered.

Saturation follows Biswas and Enea, "On the complexity of checking transactional consistency".
Pruning follows Huang et al., "Efficient black-box checking of snapshot isolation in databases".
"""

from __future__ import annotations

from collections import defaultdict
from heapq import heapify, heappop, heappush
from itertools import pairwise
from typing import Final

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.components import (
    Ints,
    Mask,
    matches,
    rows,
    sorted_vertices,
    tuples,
)
from splitbrain.checkers.isolation.registers import OutOfBudget, Sessions
from splitbrain.checkers.isolation.registers_versions import PAIR_BYTES

_BATCH: Final = 1 << 23
"""The number of clock entries compared in one batch."""
_ADVANCED_EDGES_MAX: Final = 400
"""Clocks are updated incrementally for up to this many new edges, and recomputed for more."""

Clocks = npt.NDArray[np.int32]


class Pairs(msgspec.Struct, frozen=True, eq=False):
    """Pairs of chains, identified by their indexes.

    Attributes:
        first: the first chain of each pair.
        second: the second chain of each pair.
        turn: the round that ordered the first chain before the second, or 0 if either order is
            possible.
        cyclic: whether the search stopped because the orders contradict each other.
    """

    first: Ints
    second: Ints
    turn: Ints
    cyclic: bool


def saturate(
    size: int, edges: tuple[Ints, Ints], spans: Spans, sessions: Sessions, budget: Budget
) -> Pairs:
    """Return the pairs of chains whose order is forced, and those whose order is still open.

    Pairs whose order follows from the edges and from other pairs are omitted.

    Args:
        edges: the sources and targets of the known edges, which must include session order.
        spans: the chains, sorted by key.
        sessions: the sessions of the transactions, which are the first vertices.

    Raises:
        OutOfBudget: the time or memory budget ran out.
    """
    return _Saturation(size, edges, spans, sessions, budget).pairs()


class _Saturation:
    def __init__(
        self,
        size: int,
        edges: tuple[Ints, Ints],
        spans: Spans,
        sessions: Sessions,
        budget: Budget,
    ) -> None:
        self._size = size
        self._empty: Ints = np.zeros(0, np.int64)
        self._source, self._target = edges
        begins, order = rows(size, edges[0])
        targets = edges[1][order].tolist()
        self._targets_of = [targets[low:high] for low, high in pairwise(begins)]
        self._spans = spans
        self._budget = budget
        self._session_count = int(sessions.number.max(initial=0)) + 1
        if size * self._session_count * 8 > budget.bytes_max:
            raise OutOfBudget

        # An event number is twice the transaction's session position, plus one for a commit.
        txn_count = len(sessions.number)
        commit = int((spans.visible - spans.begun).max(initial=0))
        self._session: Ints = np.zeros(size, np.int64)
        self._event: Ints = np.zeros(size, np.int64)
        for vertex, event in ((0, 2 * sessions.place), (commit, 2 * sessions.place + 1)):
            self._session[vertex : vertex + txn_count] = sessions.number
            self._event[vertex : vertex + txn_count] = event

        self._clocks: Clocks = np.zeros((size, self._session_count), np.int32)
        """The last event of each session that reaches or equals a vertex, by vertex and session."""
        self._clocks[np.arange(size), self._session] = self._event
        self._clock = [*self._clocks]
        self._topological_position = [0] * size
        """The position of each vertex in a topological order that respects most edges."""

        # Chains are sorted by key, session and position in the session.
        first = spans.begun
        self._stride = 2 * txn_count + 2
        codes = (spans.key * self._session_count + sessions.number[first]) * self._stride
        self._position_of, self._session_of = sessions.place[first], sessions.number[first]
        self._order: Ints = np.argsort(codes + self._position_of)
        self._codes: Ints = (codes + self._position_of)[self._order]
        # Each chain is paired with each session that wrote its key.
        groups = np.unique(codes)
        key = groups // self._stride // self._session_count
        self._chain, group = matches(key, spans.key)
        self._group = groups[group]
        self._group_session = self._group // self._stride % self._session_count
        self._group_begin: Ints = np.searchsorted(self._codes, self._group)
        self._last_predecessor = self._group_begin - 1
        """The last chain of the session that preceded the chain in the previous round."""

    def pairs(self) -> Pairs:
        first, second, turn = self._empty, self._empty, self._empty
        is_acyclic = self._set_clocks()
        while is_acyclic:
            self._check_budget()
            bound = self._bound()
            if (bound[first, self._session_of[second]] >= self._position_of[second]).any():
                break  # a chain now follows another that it was required to precede
            new_pairs = self._without_implied(*self._new_predecessors(bound))
            if not len(new_pairs[0]):
                open_first, open_second = self._unordered_pairs(bound)
                return Pairs(
                    np.append(first, open_first),
                    np.append(second, open_second),
                    np.append(turn, np.zeros(len(open_first), np.int64)),
                    cyclic=False,
                )
            first, second = np.append(first, new_pairs[0]), np.append(second, new_pairs[1])
            turn = np.append(turn, np.full(len(new_pairs[0]), turn.max(initial=0) + 1))
            is_acyclic = self._add_orders(*new_pairs)
        return Pairs(first, second, turn, cyclic=True)

    # --- clocks -------------------------------------------------------------------------------------

    def _add_orders(self, first: Ints, second: Ints) -> bool:
        """Order each first chain before the second.

        Return False if a cycle was detected. Not every cycle is detected at this point.
        """
        spans = self._spans
        has_readers = spans.read[first] >= 0
        source = np.append(spans.written[first], spans.read[first[has_readers]])
        target = np.append(spans.begun[second], spans.visible[second[has_readers]])
        self._source = np.append(self._source, source)
        self._target = np.append(self._target, target)
        for vertex, successor in zip(source.tolist(), target.tolist(), strict=True):
            self._targets_of[vertex].append(successor)
        if len(source) > _ADVANCED_EDGES_MAX:
            return self._set_clocks()
        self._advance_clocks(source.tolist())
        return True

    def _set_clocks(self) -> bool:
        """Recompute all clocks. Return False if the graph has a cycle."""
        self._check_budget()
        order = sorted_vertices(self._size, self._source, self._target)
        if len(order) < self._size:
            return False
        clock, maximum = self._clock, np.maximum
        for position, vertex in enumerate(order):
            self._topological_position[vertex] = position
            vertex_clock = clock[vertex]
            for successor in self._targets_of[vertex]:
                maximum(clock[successor], vertex_clock, out=clock[successor])
        return True

    def _advance_clocks(self, vertices: list[int]) -> None:
        """Update the clocks of all vertices that can be reached from the given ones."""
        clock, position = self._clock, self._topological_position
        queue = [(position[vertex], vertex) for vertex in vertices]
        heapify(queue)
        while queue:
            vertex = heappop(queue)[1]
            vertex_clock = clock[vertex]
            for successor in self._targets_of[vertex]:
                if (vertex_clock > clock[successor]).any():
                    np.maximum(clock[successor], vertex_clock, out=clock[successor])
                    heappush(queue, (position[successor], successor))

    def _check_budget(self) -> None:
        if self._budget.exceeded():
            raise OutOfBudget

    # --- pairs --------------------------------------------------------------------------------------

    def _bound(self) -> Clocks:
        """Return the last position in each session that precedes a chain, by chain and session."""
        spans, clocks = self._spans, self._clocks
        bound = clocks[spans.written] // 2
        has_readers = spans.read >= 0
        bound[has_readers] = np.maximum(
            bound[has_readers], (clocks[spans.read[has_readers]] - 1) // 2
        )
        return bound

    def _new_predecessors(self, bound: Clocks) -> tuple[Ints, Ints]:
        """For each chain with a new predecessor, return its last predecessor in every session."""
        chain = self._chain
        bound_codes = self._group + bound[chain, self._group_session]
        predecessor: Ints = np.searchsorted(self._codes, bound_codes, side="right") - 1
        predecessor -= (predecessor >= self._group_begin) & (self._order[predecessor] == chain)
        has_new = np.zeros(len(self._position_of), bool)
        has_new[chain[predecessor > self._last_predecessor]] = True
        self._last_predecessor = predecessor
        included = has_new[chain] & (predecessor >= self._group_begin)
        return self._order[predecessor[included]], chain[included]

    def _without_implied(self, first: Ints, second: Ints) -> tuple[Ints, Ints]:
        """Remove the pairs that are implied by other pairs or by the edges."""
        pair_indexes = [self._empty]
        bounds = np.searchsorted(second, np.arange(len(self._position_of) + 1))
        low, batch = 0, _BATCH // self._session_count
        while low < len(first):
            end = int(np.searchsorted(bounds, low + batch, side="right")) - 1
            high = max(int(bounds[end]), int(bounds[second[low] + 1]))
            pair_indexes.append(low + self._not_implied(first[low:high], second[low:high]))
            low = high
        pairs = np.concatenate(pair_indexes)
        return first[pairs], second[pairs]

    def _not_implied(self, first: Ints, second: Ints) -> Ints:
        spans, clocks, pair = self._spans, self._clocks, np.arange(len(first))
        # A chain that precedes another predecessor does not need a separate pair.
        covered = clocks[spans.begun[first]] // 2
        covered[pair, self._session_of[first]] = self._position_of[first] - 1
        starts = np.flatnonzero(np.diff(second, prepend=-1))
        covered = np.maximum.reduceat(covered, starts)
        chain = np.cumsum(np.diff(second, prepend=second[0]) > 0)
        covered = covered[chain, self._session_of[first]]
        uncovered: Ints = np.flatnonzero(self._position_of[first] > covered)
        first, second = first[uncovered], second[uncovered]
        write_end, begin = spans.written[first], spans.begun[second]
        is_ordered: Mask = clocks[begin, self._session[write_end]] >= self._event[write_end]
        has_readers = np.flatnonzero(spans.read[first] >= 0)
        visible_clocks = clocks[spans.visible[second[has_readers]]]
        is_ordered[has_readers] &= (
            clocks[spans.read[first[has_readers]]] <= visible_clocks
        ).all(axis=1)
        return uncovered[~is_ordered]

    def _unordered_pairs(self, bound: Clocks) -> tuple[Ints, Ints]:
        """Return the pairs of chains whose order is unknown."""
        chain, session = self._chain, self._group_session
        index = np.searchsorted(self._codes, self._group + bound[chain, session], side="right")
        high = np.searchsorted(self._codes, self._group + self._stride)
        batches = [(self._empty, self._empty)]
        pair_count = 0
        while len(chain):
            if pair_count * PAIR_BYTES > self._budget.bytes_max:
                raise OutOfBudget
            remaining = index < high
            chain, index, high = chain[remaining], index[remaining], high[remaining]
            second = self._order[index]
            is_same = second == chain
            is_unordered = bound[second, self._session_of[chain]] < self._position_of[chain]
            is_new = is_unordered & (chain < second)
            batches.append((chain[is_new], second[is_new]))
            pair_count += int(is_new.sum())
            continues = is_unordered | is_same
            chain, index, high = chain[continues], index[continues] + 1, high[continues]
        first, second = (np.concatenate(column) for column in zip(*batches, strict=True))
        return first, second


# --- a first guess at the version order -------------------------------------------------------


class Spans(msgspec.Struct, frozen=True, eq=False):
    """The vertices at which each chain of versions begins and ends.

    Two chains of one key do not overlap if one is written before the other begins, and is read
    before the other becomes visible.

    Attributes:
        key: the number of the chain's key.
        begun: the vertex at which its first writer begins.
        written: the vertex at which its last writer finishes.
        visible: the vertex at which its first version becomes visible.
        read: the vertex at which all readers of its last version have finished, or -1 if there are
            none.
    """

    key: Ints
    begun: Ints
    written: Ints
    visible: Ints
    read: Ints


def schedule(size: int, edges: tuple[Ints, Ints], times: Ints, spans: Spans) -> Ints:
    """Return the position of each vertex in a plausible execution order.

    The scheduler always runs the earliest transaction that is ready, but does not overwrite a
    version until all of its readers have run. If all transactions are waiting for each other, the
    earliest one runs anyway, so the order may contradict some reads. The result is only a
    heuristic: the solver tries the corresponding version order first, and it usually works. The
    cost is that of a topological sort with a heap, O(edges + vertices * log vertices).

    Args:
        edges: the sources and targets of an acyclic graph.
        times: the approximate time of each vertex.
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
        # Each key gets two numbers, one for its write spans and one for its read spans.
        self._opens: defaultdict[int, list[int]] = defaultdict(list)
        self._closes: defaultdict[int, list[int]] = defaultdict(list)
        for keys, first, last in (
            (2 * spans.key, spans.begun, spans.written),
            (2 * spans.key + 1, spans.visible, spans.read),
        ):
            ends = np.where(last >= 0, last, first)
            for key, vertex, end in tuples(keys, first, ends):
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
        """Record that a vertex has run, and return the vertices that are ready or worth retrying."""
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
