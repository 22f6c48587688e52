"""Version orders that follow from known edges, without comparing each pair of versions.

Of two chains of versions of one key, one precedes the other.  If the begin of the first reaches the end
of the second, it comes first.  This order adds edges, from which more orders can follow, until no new
one does.  A key with a thousand chains has half a million pairs.  But the transactions of a client are
sequential, so only the last of its chains that precede another one is compared: it implies the rest.

Vector clocks (Fidge; Mattern) find them: for each transaction and client the last transaction that
reaches it.  A round takes O(edges * clients) to compute them and O(chains * clients) to compare them.
Pairs without an order remain.  (Saturation: Biswas and Enea, On the complexity of checking
transactional consistency.  Pruning: Huang et al., Efficient black-box checking of snapshot isolation
in databases.)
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
"""How many clock entries are compared at once."""
_ADVANCED_EDGES_MAX: Final = 400
"""Up to this number of new edges clocks are updated; for more, all are computed again."""

Clocks = npt.NDArray[np.int32]


class Pairs(msgspec.Struct, frozen=True, eq=False):
    """Pairs of chains, by their indexes.

    Attributes:
        first: the first chain of each pair,
        second: and the second one.
        turn: the round that put the first chain before the second; 0 if either order is possible.
        cyclic: the order contradicts itself, and the search stopped.
    """

    first: Ints
    second: Ints
    turn: Ints
    cyclic: bool


def saturate(
    size: int, edges: tuple[Ints, Ints], spans: Spans, sessions: Sessions, budget: Budget
) -> Pairs:
    """The pairs of chains that are ordered, and those that may have either order.

    Pairs whose order follows from the edges and other pairs are left out.

    Args:
        edges: sources and targets of the known edges.
        spans: the chains, by key.
        sessions: of the transactions, which are the first vertices; the edges contain their order.

    Raises:
        OutOfBudget: the time or memory is used up.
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

        # An event is twice its transaction's position in the session, plus one for the commit.
        txn_count = len(sessions.number)
        commit = int((spans.visible - spans.begun).max(initial=0))
        self._session: Ints = np.zeros(size, np.int64)
        self._event: Ints = np.zeros(size, np.int64)
        for vertex, event in ((0, 2 * sessions.place), (commit, 2 * sessions.place + 1)):
            self._session[vertex : vertex + txn_count] = sessions.number
            self._event[vertex : vertex + txn_count] = event

        self._clocks: Clocks = np.zeros((size, self._session_count), np.int32)
        """The last event of each session that reaches a vertex, or is it, by vertex and session."""
        self._clocks[np.arange(size), self._session] = self._event
        self._clock = [*self._clocks]
        self._topological_position = [0] * size
        """The position of each vertex in a topological order of most edges."""

        # Chains are sorted by key, session and position there.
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
                break  # a chain comes after another that it had to precede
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
        """Put each first chain before the second; False if a cycle was noticed, but not all are."""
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
        """Compute all clocks; False if there is a cycle."""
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
        """The last position in each session that precedes a chain, by chain and session."""
        spans, clocks = self._spans, self._clocks
        bound = clocks[spans.written] // 2
        has_readers = spans.read >= 0
        bound[has_readers] = np.maximum(
            bound[has_readers], (clocks[spans.read[has_readers]] - 1) // 2
        )
        return bound

    def _new_predecessors(self, bound: Clocks) -> tuple[Ints, Ints]:
        """The last chain of each session that precedes a chain, if any of them is new to the chain."""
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
        """The pairs without those that follow from others or from the edges."""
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
        # A chain that precedes another predecessor needs no pair of its own.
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
        """Pairs of chains whose order is unknown."""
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
    """The position of each vertex in a plausible order of execution.

    The scheduler knows which version each transaction read.  It always runs the earliest transaction
    that is ready, but replaces no version before all its readers have run.  Where all transactions
    wait for each other, the earliest runs all the same, so the order may contradict some reads.  It
    decides nothing: the solver tries the version order that follows from it first, which mostly fits.
    The cost is that of a topological sort with a heap, O(edges + vertices * log vertices).

    Args:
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
