"""Levels between read committed and snapshot isolation, defined by which writes must be visible.

Once a transaction reads a write of T, it must also see the following writes:

    monotonic-atomic-view        all writes of T, in later reads
    read-atomic                  all writes of T
    causal                       all writes of T and of the transactions that T depends on
    update-atomic                as read-atomic, plus earlier writers of the keys that it writes
    parallel-snapshot-isolation  as causal, plus earlier writers of the keys that it writes
    consistent-view              as parallel-snapshot-isolation
    strong-session-...           additionally, the earlier transactions of its client

A read that misses one of these writes violates the level. In a graph with edges from each
transaction to those that see it, a level therefore holds if no path leads from a missed write to
the read that missed it. As in ``cycles``, each transaction has two vertices: it reads at its begin
and becomes visible at its commit. If visibility is not transitive, there is no edge from the begin
to the commit.

``prefix`` and ``cursor-stability`` are decided by a plain cycle search instead.

These levels are decided only if read committed holds, which ensures that the version order is
known. Only transactions on cycles are examined, because every such violation is a cycle.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations, groupby, islice, permutations
from operator import itemgetter
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.components import Ints, Mask, Reach, tuples
from splitbrain.checkers.isolation.cycles import (
    PREFIX,
    SNAPSHOT,
    Cycle,
    CycleEdge,
    Graph,
    graph_of,
    renamed,
    shortest_cycles,
)
from splitbrain.checkers.isolation.graph import (
    PROCESS,
    RW,
    WR,
    WW,
    Edges,
    GraphBuilder,
    Versions,
)
from splitbrain.checkers.isolation.levels import SESSIONS, VIEWS

_BYTES: Final = 1 << 26
"""The memory limit for the bit sets of reachable vertices."""
_BATCH: Final = 1 << 13
"""The number of missed writes checked in one batch."""
_VISITS_MAX: Final = 5_000_000
"""The maximum number of edge visits for proving one level."""
_ORDERS_MAX: Final = 500
"""The maximum number of orders of unread appends to try in one component."""
_VERSIONS_MAX: Final = 50_000
"""The maximum total number of versions across all orders tried in one component."""
_COMPONENTS_MAX: Final = 200
"""The maximum number of components with unread appends to decide."""
_UNREAD_MAX: Final = 100
"""The maximum number of unread appends to one key for which an order is searched."""
_EXPLAINED_MAX: Final = 2
"""The maximum number of violating reads for which a shortest cycle is searched."""
_QUICK_MAX: Final = 5_000
"""The maximum number of transactions on cycles for a search that must be quick."""

Overlap = tuple[int, int]
"""Two transactions that appended to the same key although neither could see the other."""


class Views(msgspec.Struct, frozen=True):
    """The result for several levels.

    Attributes:
        broken: the violation of each violated level.
        undecided: the levels without a result. All other levels hold.
    """

    broken: Mapping[str, Cycle | Overlap]
    undecided: frozenset[str]


class _Rule(msgspec.Struct, frozen=True):
    """Defines which transactions are visible, in addition to those whose writes were read.

    Attributes:
        earlier_writers: whether earlier writers of the same keys are visible.
        sessions: whether earlier transactions of the same client are visible.
    """

    transitive: bool
    earlier_writers: bool
    sessions: bool = False


_SESSION_RULES: Final[Mapping[str, _Rule]] = {
    "strong-session-read-atomic": _Rule(transitive=False, earlier_writers=False, sessions=True),
    "strong-session-causal": _Rule(transitive=True, earlier_writers=False, sessions=True),
}
_RULES: Final[Mapping[str, _Rule]] = {
    "causal": _Rule(transitive=True, earlier_writers=False),
    "update-atomic": _Rule(transitive=False, earlier_writers=True),
    "parallel-snapshot-isolation": _Rule(transitive=True, earlier_writers=True),
}


class _Conflicts(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """The transactions on cycles, with their writes and the writes that they missed.

    Each key is split by component, because dependencies between components cannot close a cycle.

    Attributes:
        graph_txn: the number of each transaction in the whole graph.
        times: the approximate time of each transaction.
        component: the component of each transaction.
        before: the first of each pair of consecutive transactions of a client.
        after: the second of each such pair.
        writer: the transaction that wrote each version, in version order.
        key: the number of each version's key, in ascending order.
        graph_key: the number of each version's key in the whole graph.
        unread: for each key with several versions in unknown order, the indexes of those versions.
        reader: the transaction of each read, in execution order.
        read_key: the number of each read's key in the whole graph.
        read_from: the writer of the version that each read observed, or -1.
        first_missed: the first version that each read did not see, or -1.
    """

    graph_txn: Ints
    times: Ints
    component: Ints
    before: Ints
    after: Ints
    writer: Ints
    key: Ints
    graph_key: Ints
    unread: tuple[Ints, ...]
    reader: Ints
    read_key: Ints
    read_from: Ints
    first_missed: Ints

    def component_conflicts(self, number: int) -> _Conflicts:
        """Return the transactions, versions and reads of one component."""
        in_component = self.component == number
        new_txn: Ints = np.append(np.cumsum(in_component) - 1, -1)
        versions, reads = in_component[self.writer], in_component[self.reader]
        new_version: Ints = np.append(np.cumsum(versions) - 1, -1)
        return _Conflicts(
            graph_txn=self.graph_txn[in_component],
            times=self.times[in_component],
            component=self.component[in_component],
            before=new_txn[self.before[in_component[self.before]]],
            after=new_txn[self.after[in_component[self.after]]],
            writer=new_txn[self.writer[versions]],
            key=self.key[versions],
            graph_key=self.graph_key[versions],
            unread=tuple(new_version[group] for group in self.unread if versions[group[0]]),
            reader=new_txn[self.reader[reads]],
            read_key=self.read_key[reads],
            read_from=new_txn[self.read_from[reads]],
            first_missed=new_version[self.first_missed[reads]],
        )

    def visibility(
        self, rule: _Rule, ordered_pairs: Sequence[tuple[int, int]] = ()
    ) -> _Visibility:
        """Build the graph of which transactions see each other and which writes each read missed.

        ``ordered_pairs`` are pairs of unread versions in the order being tried.
        """
        writer, graph_key = self.writer, self.graph_key
        builder = GraphBuilder(self.times)
        # The tail stop of a version leads to its writer and to the writers of all later versions.
        rw_tails = builder.stops(len(writer), self.times[writer])
        same_key = self.key[1:] == self.key[:-1]
        misses, sees = self.first_missed >= 0, self.read_from >= 0
        missed = rw_tails[self.first_missed[misses]]
        builder.add(RW, self.reader[misses], missed, self.read_key[misses])
        builder.add(RW, rw_tails, writer, graph_key)
        builder.add(
            RW, rw_tails[:-1][same_key], rw_tails[1:][same_key], graph_key[1:][same_key]
        )
        builder.add(WR, self.read_from[sees], self.reader[sees], self.read_key[sees])
        if rule.earlier_writers:
            ww_tails = builder.stops(len(writer), self.times[writer])
            has_order = np.ones(len(writer), bool)
            for group in self.unread:
                has_order[group] = False
            builder.add(WW, ww_tails, writer, graph_key)
            builder.add(
                WW, ww_tails[:-1][same_key], ww_tails[1:][same_key], graph_key[1:][same_key]
            )
            same_key &= has_order[:-1]
            builder.add(
                WW, writer[:-1][same_key], ww_tails[1:][same_key], graph_key[1:][same_key]
            )
            pairs = np.asarray(ordered_pairs, np.int64).reshape(-1, 2)
            builder.add(WW, writer[pairs[:, 0]], writer[pairs[:, 1]], graph_key[pairs[:, 0]])
        if rule.sessions and rule.transitive:
            builder.add(PROCESS, self.before, self.after)
        elif rule.sessions:
            chain = builder.stops(len(self.graph_txn), self.times)
            builder.add(PROCESS, chain, np.arange(len(chain)))
            builder.add(PROCESS, chain[self.before], chain[self.after])
            builder.add(PROCESS, self.before, chain[self.after])
        return _Visibility(builder.edges(()), rule)

    def fractured(self, *, later: bool) -> Cycle | None:
        """Find a transaction that read one write of another transaction but missed a second one.

        If ``later`` is true, only writes that were missed after that read count.
        """
        writes = enumerate(tuples(self.writer, self.graph_key))
        versions = {write: version for version, write in writes}
        reads = tuples(self.reader, self.read_from, self.read_key, self.first_missed)
        for reader, group in groupby(reads, key=itemgetter(0)):
            txn_reads = list(group)
            seen_writers = {} if later else {writer: key for _, writer, key, _ in txn_reads}
            for _, writer, key, first_missed in txn_reads:
                seen_writers[writer] = key
                if first_missed < 0:
                    continue
                for other, read_key in seen_writers.items():
                    if versions.get((other, key), -1) >= first_missed:
                        ends = int(self.graph_txn[reader]), int(self.graph_txn[other])
                        return Cycle(
                            (CycleEdge(*ends, RW, key), CycleEdge(*ends[::-1], WR, read_key))
                        )
        return None


def _conflicts(edges: Edges, versions: Versions, component: Ints) -> _Conflicts:
    begin, version_count = versions.begin, len(versions.writer)
    lengths = [len(group) for group in versions.unread.values()]
    writer = np.concatenate((versions.writer, *versions.unread.values()))
    known_keys = np.repeat(np.arange(len(versions.keys)), np.diff(begin))
    unread_keys = np.repeat(np.fromiter(versions.unread, np.int64, len(lengths)), lengths)
    key = np.concatenate((known_keys, unread_keys))
    included = component[writer] >= 0
    if version_count:
        # A transaction that wrote both the last known version and an unread one is already ordered.
        last = versions.writer[np.maximum(begin[key + 1] - 1, 0)]
        included[version_count:] &= (last != writer)[version_count:] | (
            begin[key] == begin[key + 1]
        )[version_count:]
    version = np.flatnonzero(included)
    component_count = int(component.max()) + 1
    key_part = key[version] * component_count + component[writer[version]]
    order = np.lexsort((version, key_part))
    version, key_part = version[order], key_part[order]
    ends = np.ones(len(version), bool)  # consecutive appends of one transaction count as one
    ends[:-1] = (key_part[1:] != key_part[:-1]) | (writer[version[1:]] != writer[version[:-1]])
    version = version[ends]
    key_parts, part_number = np.unique(key_part[ends], return_inverse=True)
    width = len(writer) + 1
    codes = part_number * width + version

    reads = np.flatnonzero(component[versions.reader] >= 0)
    reader, read_key = versions.reader[reads], versions.read_key[reads]
    missed = versions.first_missed[reads]
    key_part = read_key * component_count + component[reader]
    read_part = np.searchsorted(key_parts, key_part)
    first_missed = np.searchsorted(codes, read_part * width + missed)
    exists = np.append(key_parts, -1)[read_part] == key_part
    exists &= np.append(part_number, -1)[first_missed] == read_part
    read_from = np.append(versions.writer, -1)[missed - 1]
    read_from[(missed <= begin[read_key]) | (component[read_from] != component[reader])] = -1
    new_txn: Ints = np.append(np.cumsum(component >= 0) - 1, -1)
    is_process = edges.kind == PROCESS
    before, after = edges.source[is_process], edges.target[is_process]
    same_component = (component[before] >= 0) & (component[before] == component[after])
    unread = np.flatnonzero(version >= version_count)
    groups = np.split(unread, np.flatnonzero(np.diff(part_number[unread])) + 1)
    return _Conflicts(
        graph_txn=np.flatnonzero(component >= 0),
        times=edges.times[: len(component)][component >= 0],
        component=component[component >= 0],
        before=new_txn[before[same_component]],
        after=new_txn[after[same_component]],
        writer=new_txn[writer[version]],
        key=part_number,
        graph_key=key[version],
        unread=tuple(group for group in groups if len(group) > 1),
        reader=new_txn[reader],
        read_key=read_key,
        read_from=new_txn[read_from],
        first_missed=np.where(exists, first_missed, -1),
    )


# --- each level -----------------------------------------------------------------------------------


def decide_views(edges: Edges, versions: Versions, *, patient: bool) -> Views:
    """Decide the ``VIEWS`` levels for a history that satisfies read committed.

    Unless ``patient`` is true, they stay undecided if very many transactions are on cycles.
    """
    return _decide(edges, versions, VIEWS, _RULES, patient=patient)


def decide_sessions(edges: Edges, versions: Versions, *, patient: bool) -> Views:
    """Decide the ``SESSIONS`` levels for a history that satisfies strong-session-read-committed."""
    return _decide(edges, versions, SESSIONS, _SESSION_RULES, patient=patient)


def _decide(
    edges: Edges,
    versions: Versions,
    levels: Sequence[str],
    rules: Mapping[str, _Rule],
    *,
    patient: bool,
) -> Views:
    components = graph_of(edges, 3, int(levels is SESSIONS)).components()
    if components.max(initial=-1) < 0:
        return Views({}, frozenset())
    conflicts = _conflicts(edges, versions, components[: edges.transactions])
    if not patient and len(conflicts.graph_txn) > _QUICK_MAX:
        return Views({}, frozenset(levels))
    violations: dict[str, Cycle | Overlap | None] = {}
    undecided = set()
    for level, rule in rules.items():
        try:
            violations[level] = _violation(conflicts, rule)
        except _Undecided:
            undecided.add(level)
    if levels is VIEWS:
        updates = _update_graph(edges, versions)
        violations["prefix"] = _shortest_cycle(edges, graph_of(edges, PREFIX, 0))
        violations["cursor-stability"] = _shortest_cycle(updates, graph_of(updates, 3, 0))
        violations["monotonic-atomic-view"] = conflicts.fractured(later=True)
        violations["read-atomic"] = conflicts.fractured(later=False)
        # These two levels differ only in single-read anomalies.
        violations["consistent-view"] = violations.get("parallel-snapshot-isolation")
        if "parallel-snapshot-isolation" in undecided:
            undecided.add("consistent-view")
    broken = {
        level: violation for level, violation in violations.items() if violation is not None
    }
    return Views(broken, frozenset(undecided))


def _shortest_cycle(edges: Edges, graph: Graph) -> Cycle | None:
    return next(iter(shortest_cycles(edges, graph)), None)


def _update_graph(edges: Edges, versions: Versions) -> Edges:
    """Build a graph in which each updater of a key precedes the writers that it did not see."""
    builder = GraphBuilder(edges.times[: edges.transactions])
    for kind in (WW, WR):
        of_kind = edges.kind == kind
        builder.add(kind, edges.source[of_kind], edges.target[of_kind], edges.key[of_kind])
    columns = versions.reader, versions.read_key, versions.first_missed
    reader, key, first_missed = (column[versions.updating] for column in columns)
    at_end = first_missed == versions.begin[key + 1]
    builder.add(RW, reader[~at_end], versions.writer[first_missed[~at_end]], key[~at_end])
    updaters: dict[int, dict[int, None]] = {}
    for txn, number in zip(reader[at_end].tolist(), key[at_end].tolist(), strict=True):
        if number in versions.unread:
            updaters.setdefault(number, {})[txn] = None
    for number, txns in updaters.items():
        # Two updaters that must both come first are already a contradiction
        for txn in list(txns)[:2]:
            unread_writers = versions.unread[number]
            builder.add(RW, np.full(len(unread_writers), txn), unread_writers, number)
    return builder.edges(edges.keys)


# --- visibility -----------------------------------------------------------------------------------


class _Undecided(Exception):
    """Deciding a level would take too long."""


def _violation(conflicts: _Conflicts, rule: _Rule) -> Cycle | Overlap | None:
    """Return a violation of the rule that exists in every order of the unread appends, if any.

    Raises:
        _Undecided: the search limits were exceeded.
    """
    cycle = conflicts.visibility(rule).violation(conflicts.graph_txn)
    if cycle is not None or not rule.earlier_writers or not conflicts.unread:
        return cycle
    if max(map(len, conflicts.unread)) > _UNREAD_MAX:
        raise _Undecided
    first_versions = [group[0] for group in conflicts.unread]
    components = np.unique(conflicts.component[conflicts.writer[first_versions]]).tolist()
    is_undecided = len(components) > _COMPONENTS_MAX
    for number in components[:_COMPONENTS_MAX]:
        component = conflicts.component_conflicts(number)
        groups = [group.tolist() for group in component.unread]
        tries = max(1, min(_ORDERS_MAX, _VERSIONS_MAX // len(component.writer)))
        orders = (
            [pair for group in order for pair in combinations(group, 2)]
            for order in islice(_orders(groups), tries)
        )
        if any(component.visibility(rule, pairs).is_consistent() for pairs in orders):
            continue
        for group in groups:
            for pair in islice(combinations(group, 2), tries):
                visibilities = (
                    component.visibility(rule, [pair]),
                    component.visibility(rule, [pair[::-1]]),
                )
                if not any(visibility.is_consistent() for visibility in visibilities):
                    overlap = component.graph_txn[component.writer[[*pair]]].tolist()
                    return overlap[0], overlap[1]
        is_undecided = True
    if is_undecided:
        raise _Undecided
    return None


def _orders(groups: Sequence[Sequence[int]]) -> Iterator[tuple[tuple[int, ...], ...]]:
    """Yield every combination of one permutation per group.

    ``itertools.product`` would materialize all permutations first, which exhausts memory for groups
    of a dozen elements.

    >>> next(_orders([range(3), range(100)]))[0], len(list(_orders([[1, 2], [3, 4, 5]])))
    ((0, 1, 2), 12)
    """
    iterators = [permutations(group) for group in groups]
    order = [next(iterator) for iterator in iterators]
    while True:
        yield tuple(order)
        for index in reversed(range(len(groups))):
            next_permutation = next(iterators[index], None)
            if next_permutation is not None:
                order[index] = next_permutation
                break
            iterators[index] = permutations(groups[index])
            order[index] = next(iterators[index])
        else:
            return


class _Visibility:
    """Searches for paths from a missed write to the read that missed it.

    Args:
        edges: edges from each transaction to those that see it, and from each read to the writes
            that it missed.
        rule: defines which transactions see each other.
    """

    def __init__(self, edges: Edges, rule: _Rule) -> None:
        self._edges = edges
        graph = graph_of(edges, SNAPSHOT, 1)
        if not rule.transitive:
            graph = graph.part(graph.edge >= 0)
        self._graph = graph.part(graph.on_cycles())
        edge = self._graph.edge
        self._is_missed_write: Mask = (
            (edge >= 0) & (edges.kind[edge] == RW) & (edges.source[edge] < edges.transactions)
        )

    def is_consistent(self) -> bool:
        """Return whether a commit order exists and no read misses a visible write."""
        if graph_of(self._edges, 1, 0).components().max(initial=-1) >= 0:
            return False
        contradictions = self._contradictory_reads()
        return contradictions is not None and not contradictions

    def violation(self, names: Ints) -> Cycle | None:
        """Return one of the shortest violations, if any."""
        cycles: list[Cycle] = []
        contradictions = self._contradictory_reads()
        assert contradictions is not None, "read committed does not hold"
        for edge in contradictions[:_EXPLAINED_MAX]:
            kept = ~self._is_missed_write
            kept[edge] = True
            cycles += shortest_cycles(self._edges, self._graph.part(kept))
        cycles.sort(key=lambda cycle: len(cycle.steps))
        return renamed(cycles[0], names) if cycles else None

    def _contradictory_reads(self) -> list[int] | None:
        """Return the first batch of edges at which a read missed a visible write.

        Return None if visibility is cyclic.

        Raises:
            _Undecided: the search would take too long.
        """
        graph, misses = self._graph, np.flatnonzero(self._is_missed_write)
        ends = np.concatenate((graph.source, graph.target))
        vertices, ends = np.unique(ends, return_inverse=True)
        source, target = np.split(ends, 2)
        reach = Reach(
            len(vertices), source[~self._is_missed_write], target[~self._is_missed_write]
        )
        if reach.cyclic:
            return None
        misses = misses[np.argsort(target[misses], kind="stable")]
        width, visits = max(64, min(_BATCH, 8 * _BYTES // max(1, len(vertices)))), _VISITS_MAX
        for first in range(0, len(misses), width):
            visits -= len(source)
            if visits < 0:
                raise _Undecided
            batch = misses[first : first + width]
            contradictions = batch[reach.before(target[batch], source[batch])]
            if len(contradictions):
                return sorted(contradictions.tolist())
        return []
