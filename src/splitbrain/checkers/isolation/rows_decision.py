"""Decides the isolation levels of a history of row transactions.

The item edges decide read committed and cursor stability. Snapshot isolation and serializability
also need an explanation for every absent row, which ``rows_search`` finds or refutes. ``rows_views``
decides most levels in between. The others are proven only by proving a stronger level.

A transaction with an unknown outcome may have deleted a row without leaving any other trace. A
violation is reported only if it exists whether or not such transactions committed. A level is
proven only by one definite set of them that committed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.checkers.isolation.appends import Coverage
from splitbrain.checkers.isolation.cycles import SNAPSHOT, Cycle, find_cycles, graph_of
from splitbrain.checkers.isolation.decision import SEARCHES, LevelDecider
from splitbrain.checkers.isolation.explain import kind_of
from splitbrain.checkers.isolation.graph import RW, WR, WW
from splitbrain.checkers.isolation.levels import (
    CYCLES,
    predicate_kind,
    ruled_out,
    stronger,
    weaker,
)
from splitbrain.checkers.isolation.registers import OutOfBudget
from splitbrain.checkers.isolation.rows import Chains, gather_rows, order_versions
from splitbrain.checkers.isolation.rows_explain import RowExplainer
from splitbrain.checkers.isolation.rows_graph import RowGraph, item_versions, row_graph
from splitbrain.checkers.isolation.rows_missing import count_missing_rows
from splitbrain.checkers.isolation.rows_outcomes import commit_guesses
from splitbrain.checkers.isolation.rows_search import contradiction
from splitbrain.checkers.isolation.rows_views import RULES, Visibility
from splitbrain.checkers.verdict import Anomaly
from splitbrain.checkers.workloads.final_reads import LastAccesses
from splitbrain.history.history import History

ROWS_PER_SELECT_MAX = 200
"""With larger groups, the absences that real time explains are omitted at first."""
_ITEM_VIEWS: Final = ("cursor-stability",)
"""The levels of ``views`` that ignore absent rows."""
_ORDERED_VIEWS: Final = ("monotonic-atomic-view",)
"""The levels of ``views`` that would take the rows of one select for a sequence of reads."""
EXTRA_SHARE = 0.5
"""The CPU time for levels that the verdict does not need, relative to the time for the verdict."""
EXTRA_SECONDS = 0.25
"""The CPU time that those levels get in any case."""


class RowDecider(LevelDecider):
    """Decides the levels that need a search one at a time."""

    def __init__(self, history: History, budget: Budget) -> None:
        self._history, self._budget = history, budget
        started_s = budget.used_cpu_s()
        self._data = data = gather_rows(history)
        self._chains = chains = order_versions(data, data.uncertain)
        data.findings += chains.findings
        accesses = LastAccesses(history, transactions=True)
        data.coverage = Coverage(
            data.operations, accesses.reads, accesses.final_readers(), count_missing_rows(data)
        )
        sizes = Counter(row.group for row in data.rows.values())
        pairs = sum(sizes[select.condition.group] for select in data.selects)
        self._begin(real_time=pairs > ROWS_PER_SELECT_MAX * len(data.selects))
        self._verdict_s = budget.used_cpu_s() - started_s
        self._extra_s = 0.0

    def _begin(self, *, real_time: bool) -> None:
        """Build the graph. With ``real_time``, only levels that respect it may be searched."""
        data, chains, self._real_time = self._data, self._chains, real_time
        self._graph = graph = row_graph(data, chains, data.uncertain, real_time=real_time)
        self._explainer = RowExplainer(data, chains, graph, self._history)
        self._searched: set[str] = set()
        super().__init__(data, graph.items, self._explainer)
        self._add_predicate_cycles()
        self._prove([level for (kind, _), level in CYCLES.items() if kind < SNAPSHOT])
        if chains.is_complete and "repeatable-read" not in self.evidence.ruled_out:
            self._prove(_ITEM_VIEWS)
        if data.vanished:
            anomaly = self._explainer.finding(self._explainer.shortest(data.vanished)[0])
            self._rule_out("repeatable-read", msgspec.structs.replace(anomaly, kind="internal"))

    def _rule_out(self, level: str, anomaly: Anomaly) -> None:
        self.evidence.by_level.setdefault(level, anomaly)
        self.evidence.ruled_out |= stronger([level])

    def _add_predicate_cycles(self) -> None:
        graph, explainer, evidence = self._graph, self._explainer, self.evidence
        if len(graph.certain.source) == len(graph.items.source):
            return
        cyclic_kinds, groups = find_cycles(graph.certain, first_key=len(graph.items.keys))
        for group in groups:
            cycles = [c for c in group.cycles if any(map(explainer.is_predicate_rw, c.steps))]
            for cycle in cycles:
                kind = predicate_kind(kind_of((cycle.steps,), group.dependencies))
                anomaly = explainer.cycle(kind, cycle)
                self._add_anomalies(kind, 1, [anomaly])
                if _is_fractured(cycle):
                    self._rule_out("read-atomic", anomaly)
            if len(cycles) == len(group.cycles):  # otherwise the rest may be item cycles
                evidence.counts[kind] += group.count - len(cycles)
        evidence.ruled_out |= stronger(
            [
                level
                for level, (snapshot, time) in SEARCHES.items()
                if (SNAPSHOT if snapshot else 3, time) in cyclic_kinds
            ]
        )

    def decide(self, level: str) -> bool:
        started_s = self._budget.used_cpu_s()
        try:
            if self._real_time:
                self._search(self._sufficient(level)[0])
                if not self.evidence.decides([level]):
                    self._begin(real_time=False)
            # A stronger time order constrains the search, so it finds an order sooner.
            for other in self._sufficient(level):
                if not self.evidence.decides([level]):
                    self._search(other)
            if not self.evidence.decides([level]):
                self._decide_item_views(level)
            for other in (level, *RULES):
                is_related = other in weaker(level) or level in weaker(other)
                if other in RULES and is_related and not self.evidence.decides([level]):
                    self._decide_rule(other)
        except OutOfBudget:
            return False
        self._verdict_s += self._budget.used_cpu_s() - started_s
        if level not in self.evidence.ruled_out:
            with self._extra_effort():
                self._decide_rule("repeatable-read")
        return True

    def decide_weaker(self, level: str) -> None:
        """Decide as many weaker levels as a fraction of the time for the verdict allows."""
        with self._extra_effort():
            for other in reversed([*SEARCHES]):
                if other in weaker(level):
                    self._require_budget()
                    self._search(other)
            self._decide_item_views(level)
            for other in RULES:
                if other in weaker(level) or other == "repeatable-read":
                    self._decide_rule(other)

    @contextmanager
    def _extra_effort(self) -> Iterator[None]:
        """Limit work that only adds to the lists of levels. Its levels may remain undecided."""
        budget = self._budget
        allowed_s = EXTRA_SECONDS + EXTRA_SHARE * self._verdict_s
        self._budget = budget.effort(allowed_s - self._extra_s)
        with suppress(OutOfBudget, BudgetExhausted):
            yield
        self._extra_s += self._budget.used_cpu_s()
        self._budget = budget

    def _require_budget(self) -> None:
        if self._budget.exceeded():
            raise OutOfBudget

    @staticmethod
    def _sufficient(level: str) -> list[str]:
        """Return the levels with a search that imply a level, with the strongest time order first."""
        levels = [other for other in SEARCHES if level in weaker(other)]
        return [other for other in levels if SEARCHES[other][0]] or levels

    def _decide_item_views(self, level: str) -> None:
        if self._chains.is_complete and "read-committed" in self.evidence.proven:
            self._require_budget()
            versions = item_versions(self._data, self._chains)
            self._decide_views(
                self._graph.items, versions, self._explainer, level, _ITEM_VIEWS, _ORDERED_VIEWS
            )

    def _decide_rule(self, level: str) -> None:
        data, evidence, rule = self._data, self.evidence, RULES[level]
        if evidence.decides([level]) or level in self._searched or self._real_time:
            return
        if not self._chains.is_complete or "read-committed" not in evidence.proven:
            return
        self._require_budget()
        self._searched.add(level)
        view = Visibility(data, self._chains, self._graph, rule, assumes=False)
        proof = view.violation(self._budget)
        if proof is not None:
            dependencies = SNAPSHOT if any(step.kind == RW for step in proof[0]) else 1
            kind = rule.kind if view.misses_write else kind_of(proof[:1], dependencies)
            explainer = RowExplainer(data, self._chains, view.graph, self._history)
            self._rule_out(level, explainer.proof(kind, proof, proof[0]))
        elif not (view.is_ambiguous or self._graph.excused) or any(
            Visibility(data, chains, graph, rule, assumes=True).violation(self._budget) is None
            for chains, graph in self._outcomes()
            if chains.is_complete
        ):
            self._prove([level])

    def _search(self, level: str) -> None:
        evidence, txns = self.evidence, self._data.transactions
        if evidence.decides([level]) or level in self._searched or not self._chains.is_complete:
            return
        self._searched.add(level)
        snapshot, time = SEARCHES[level]
        if self._real_time and time < 2:
            return
        proof = contradiction(self._graph, txns, snapshot, time, self._budget)
        if proof is not None:
            kind = predicate_kind(kind_of(proof))
            self._add_anomalies(kind, 1, [self._explainer.proof(kind, proof)])
            assert level in ruled_out([kind])
        elif not self._graph.excused or any(
            graph_of(graph.certain, SNAPSHOT if snapshot else 3, time).components().max() < 0
            and contradiction(graph, txns, snapshot, time, self._budget) is None
            for _, graph in self._outcomes()
        ):
            evidence.proven |= weaker(level)

    def _outcomes(self) -> Iterator[tuple[Chains, RowGraph]]:
        """Yield the graphs for some sets of uncertain transactions that may have committed."""
        data = self._data
        if not data.uncertain:
            self._require_budget()
            if not self._chains.findings:
                yield self._chains, self._graph
            return
        for committed in commit_guesses(data, self._chains):
            self._require_budget()
            chains = order_versions(data, data.uncertain.keys() - committed)
            if not chains.findings:
                yield chains, row_graph(data, chains, real_time=self._real_time)


def _is_fractured(cycle: Cycle) -> bool:
    """Return whether a transaction read or replaced one write of another, but missed a second."""
    return sorted(step.kind for step in cycle.steps) in ([WR, RW], [WW, RW])
