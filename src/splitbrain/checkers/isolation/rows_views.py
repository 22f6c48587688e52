"""Decides the levels that are defined by visible writes (see ``views``), including absent rows.

A select sees the writers of the versions that it returns. An update or a delete sees the writer of
the version that it replaces, because it found that version's value.

If the newest version of a row that a select must see matches its condition, and the row is absent,
the select read a later version that does not match. It then sees the writer of that version, which
may in turn require it to see more. This is repeated until nothing changes, or a select has missed
a write that it must see.

Several later versions may explain an absence. A violation is certain only if it exists without
seeing any of their writers. A level is proven by assuming the first of those versions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec
import numpy as np

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.components import tuples
from splitbrain.checkers.isolation.cycles import CycleEdge, graph_of, shortest_cycles
from splitbrain.checkers.isolation.graph import PROCESS, RW, WR, WW
from splitbrain.checkers.isolation.registers import OutOfBudget
from splitbrain.checkers.isolation.rows import Chains, Rows, Select, Write
from splitbrain.checkers.isolation.rows_graph import Absence, RowGraph
from splitbrain.checkers.isolation.rows_search import Proof


class VisibilityRule(NamedTuple):
    """The writes that a level requires a select to see.

    Attributes:
        kind: the anomaly of a select that misses one of them.
        edges: the kinds of edges, besides wr and ww, whose source is visible to their target.
        later_only: whether only the selects after the step that saw a writer must see it.
        cycles: the forbidden cycles, as defined in ``cycles``, without predicate rw edges.
    """

    kind: str
    edges: int = 0
    transitive: bool = False
    later_only: bool = False
    cycles: tuple[int, int] = (1, 0)


RULES: Final = {
    "monotonic-atomic-view": VisibilityRule("G-monotonic", later_only=True),
    "repeatable-read": VisibilityRule("G-monotonic", later_only=True, cycles=(3, 0)),
    "read-atomic": VisibilityRule("fractured-read"),
    "causal": VisibilityRule("causality-violation", transitive=True),
    "parallel-snapshot-isolation": VisibilityRule("G-single-predicate", transitive=True),
    "strong-session-monotonic-atomic-view": VisibilityRule(
        "G-monotonic", later_only=True, cycles=(1, 1)
    ),
    "strong-session-read-atomic": VisibilityRule(
        "fractured-read-process", PROCESS, cycles=(1, 1)
    ),
    "strong-session-causal": VisibilityRule(
        "causality-violation-process", PROCESS, transitive=True, cycles=(1, 1)
    ),
}


class Visibility:
    """Checks one rule. Read committed must hold, and ``chains`` must be complete.

    Args:
        assumes: whether to assume the first of several versions that explain an absence.

    Attributes:
        graph: the given graph, with the absences that the keys of a violation refer to.
        is_ambiguous: whether an absence had several explanations.
        misses_write: whether the violation is a missed write, and not another cycle.
    """

    def __init__(
        self,
        data: Rows,
        chains: Chains,
        graph: RowGraph,
        rule: VisibilityRule,
        *,
        assumes: bool,
    ) -> None:
        self._data = data
        self._versions = chains.versions
        self._rule = rule
        self._assumes = assumes
        self._cited: list[Absence] = []
        self.graph = msgspec.structs.replace(graph, absences=self._cited)
        self.is_ambiguous = self.misses_write = False
        self._key_of = {number: key for key, number in enumerate(data.rows)}
        self._inferred: list[CycleEdge] = []
        self._unexplained: dict[int, list[Absence]] = defaultdict(list)
        """The absences without an inferred edge, by the ``id`` of their select."""
        for absence in graph.absences:
            self._unexplained[id(absence.select)].append(absence)
        self._sources: list[dict[int, tuple[int, CycleEdge]]] = [{} for _ in data.transactions]
        """For each transaction, those that it sees directly, with the first step that did."""
        self._ancestors = [0] * len(data.transactions)
        """For a transitive rule, the bit set of all transactions that each one sees."""
        edges = graph.items.part((graph.items.kind & rule.edges) > 0)
        for source, target, kind, key in tuples(
            edges.source, edges.target, edges.kind, edges.key
        ):
            self._see(CycleEdge(source, target, kind, key), -1)
        for select in data.selects:
            for write in self._returned(select):
                self._see(
                    CycleEdge(write.txn, select.txn, WR, self._key_of[write.row]), select.micro
                )
        for old, new in chains.replaced:
            self._see(CycleEdge(old.txn, new.txn, WW, self._key_of[new.row]), new.micro)

    def violation(self, budget: Budget) -> Proof | None:
        """Return a forbidden cycle, followed by the cycles that force its inferred edges.

        Raises:
            OutOfBudget: the time or memory budget ran out.
        """
        count = -1
        while count < len(self._inferred):
            count = len(self._inferred)
            if self._rule.transitive:
                self._close(budget)
            for select in self._data.selects:
                if budget.exceeded():
                    raise OutOfBudget
                if miss := self._stale_row(select) or self._missing_row(select):
                    self.misses_write = True
                    return self._with_premises(self._cycle(miss))
        columns = [(step.source, step.target, step.kind, step.key) for step in self._inferred]
        edges = self.graph.items.plus(*np.asarray(columns, np.int64).reshape(-1, 4).T)
        cycles = shortest_cycles(edges, graph_of(edges, *self._rule.cycles))
        return self._with_premises(cycles[0].steps) if cycles else None

    def _returned(self, select: Select) -> Iterator[Write]:
        for row, value in select.result:
            write = self._data.rows[row].by_value[value]
            if write.txn != select.txn:
                yield write

    def _see(self, step: CycleEdge, micro: int) -> None:
        sources = self._sources[step.target]
        if step.source not in sources or (
            self._rule.later_only and micro < sources[step.source][0]
        ):
            sources[step.source] = micro, step

    def _close(self, budget: Budget) -> None:
        ancestors = self._ancestors
        has_grown = True
        while has_grown:
            has_grown = False
            for txn, sources in enumerate(self._sources):
                if budget.exceeded():
                    raise OutOfBudget
                bits = 0
                for other in sources:
                    bits |= ancestors[other] | 1 << other
                has_grown |= bits != ancestors[txn]
                ancestors[txn] = bits

    def _must_see(self, select: Select, writer: int) -> bool:
        if self._rule.transitive:
            return bool(self._ancestors[select.txn] >> writer & 1)
        if sighting := self._sources[select.txn].get(writer):
            first_micro, _ = sighting
            return not self._rule.later_only or first_micro < select.micro
        return self._precedes_in_session(writer, select.txn)

    def _precedes_in_session(self, first: int, second: int) -> bool:
        txns = self._data.transactions
        return (
            self._rule.edges == PROCESS
            and first < second
            and txns[first].end >= 0
            and txns[first].process == txns[second].process
        )

    def _newest_visible(self, select: Select, oldest: Write) -> Write | None:
        """Return the newest version of a row that a select must see, down to ``oldest``."""
        for write in reversed(self._versions[oldest.row]):
            if write.txn != select.txn and self._must_see(select, write.txn):
                return write
            if write is oldest:
                break
        return None

    def _stale_row(self, select: Select) -> CycleEdge | None:
        first_versions: dict[int, Write] = {}
        for write in self._returned(select):
            newest = self._newest_visible(select, write)
            first = first_versions.setdefault(write.row, write)
            if first is not write:  # the select returned the row twice
                newest = max(first, newest or write, key=self._versions[write.row].index)
            if newest is not None and newest is not write:
                return CycleEdge(select.txn, newest.txn, RW, self._key_of[write.row])
        return None

    def _missing_row(self, select: Select) -> CycleEdge | None:
        """Infer the edges that explain absent rows, and return the rw edge of one that has none."""
        remaining = []
        for absence in self._unexplained[id(select)]:
            newest = self._newest_visible(select, absence.enter)
            leave = absence.leave
            if newest is None:
                remaining.append(absence)
                continue
            versions = self._versions[newest.row]
            later = versions[versions.index(leave) :] if leave else []
            if newest in later:
                continue
            key = len(self._key_of) + len(self._cited)
            self._cited.append(Absence(select, newest, leave))
            if leave is None:
                return CycleEdge(select.txn, newest.txn, RW, key)
            # Whichever later version the select read, it follows ``leave``.
            self._inferred.append(CycleEdge(leave.txn, select.txn, WR, key))
            if self._assumes or self._rule.transitive or self._is_only_reason(select, later):
                self._see(self._inferred[-1], select.micro)
            else:
                self.is_ambiguous = True
        self._unexplained[id(select)] = remaining
        return None

    def _is_only_reason(self, select: Select, versions: list[Write]) -> bool:
        """Return whether no version but the first can have hidden its row from a select."""
        data = self._data
        uncertain = (
            write for write in data.rows[versions[0].row].writes if write.txn in data.uncertain
        )
        for write in (*versions[1:], *uncertain):
            if write.txn == select.txn:
                break
            if not select.condition.matches(write.new):
                return False
        return True

    def _cycle(self, miss: CycleEdge) -> tuple[CycleEdge, ...]:
        """Close an rw edge with a shortest path of the edges that were known before it."""
        reader, writer = miss.source, miss.target
        if self._precedes_in_session(writer, reader):
            return miss, CycleEdge(writer, reader, PROCESS, -1)
        if not self._rule.transitive:
            _, step = self._sources[reader][writer]
            return miss, step
        queue = [reader]
        onward = {reader: miss}
        for txn in queue:  # the list grows during the loop
            for other, (_, step) in self._sources[txn].items():
                # The keys of absences follow those of the rows, in the order of their inference.
                is_inferred_later = len(self._key_of) <= miss.key <= step.key
                if other not in onward and not is_inferred_later:
                    onward[other] = step
                    queue.append(other)
        steps = [miss]
        while steps[-1].target != reader:
            steps.append(onward[steps[-1].target])
        return tuple(steps)

    def _with_premises(self, main: tuple[CycleEdge, ...]) -> Proof:
        cycles = [main]
        keys = set()
        for cycle in cycles:  # the list grows during the loop
            for step in cycle:
                absence = self.graph.absence(step.key)
                if absence is not None and step.kind == WR and step.key not in keys:
                    keys.add(step.key)
                    cycles.append(
                        self._cycle(CycleEdge(step.target, absence.enter.txn, RW, step.key))
                    )
        return tuple(cycles)
