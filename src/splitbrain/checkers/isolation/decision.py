"""Decides which isolation levels a history satisfies, and collects the violations of the others.

Lists and registers produce the same kind of dependency graph. Cycles in it violate levels, and some
levels hold if and only if a certain kind of cycle is absent. If reads reveal the version order, as
they do for lists, ``views`` decides the remaining levels. If the order is unknown, a level holds if
some version order creates no cycle. ``unread`` searches for such an order among the unread appends
to lists, and ``registers_solve`` among all versions of registers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any, Final

import msgspec
import numpy as np

from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.checkers.examples import with_kind_counts
from splitbrain.checkers.isolation.appends import Appends, lost_appends
from splitbrain.checkers.isolation.appends_columns import appends_of
from splitbrain.checkers.isolation.components import Ints, better_times
from splitbrain.checkers.isolation.cycles import SNAPSHOT, Cycle, find_cycles
from splitbrain.checkers.isolation.explain import Explainer, RegisterExplainer, kind_of
from splitbrain.checkers.isolation.graph import (
    PROCESS,
    WR,
    WW,
    Edges,
    Versions,
    column,
    make_edges,
    versions_of,
)
from splitbrain.checkers.isolation.levels import (
    CYCLES,
    DECIDED,
    FORBIDS,
    LEVELS,
    SESSIONS,
    TIME_SUFFIXES,
    VIEWS,
    ruled_out,
    stronger,
    strongest,
    weaker,
    weakest,
)
from splitbrain.checkers.isolation.registers import INITIAL, OutOfBudget, Registers, sessions_of
from splitbrain.checkers.isolation.registers_shortcuts import Shortcuts
from splitbrain.checkers.isolation.registers_solve import Reason
from splitbrain.checkers.isolation.registers_versions import known_graph
from splitbrain.checkers.isolation.registers_weak import (
    Orders,
    atomic,
    causal,
    causal_by_reads,
    monotonic,
)
from splitbrain.checkers.isolation.unread import search_order
from splitbrain.checkers.isolation.views import decide_sessions, decide_views
from splitbrain.checkers.statement import in_detail, ran_out_of, summarize
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.history.history import History

_SHOWN_MAX: Final = 5
"""The maximum number of anomalies shown for each kind."""
_OVERLAPS_MAX: Final = 200
_CLOCK_SESSIONS_MAX: Final = 100
_WEAKER_SECONDS: Final = 1.0
_WEAKER_SHARE: Final = 0.5
"""After a violation, weaker levels get that much CPU time, plus this share of the verdict's."""
_SNAPSHOTS: Final = tuple(CYCLES[SNAPSHOT, time] for time in range(3))
SEARCHES: Final[Mapping[str, tuple[bool, int]]] = {
    "strong-serializable": (False, 2),
    "strong-session-serializable": (False, 1),
    "serializable": (False, 0),
    "strong-snapshot-isolation": (True, 2),
    "strong-session-snapshot-isolation": (True, 1),
    "snapshot-isolation": (True, 0),
}
"""The levels that need a search for an order: (uses snapshots, time order)."""
_VIOLATION_KINDS: Final[Mapping[str, str]] = {
    "strong-session-causal": "causality-violation-process",
    "causal": "causality-violation",
    "strong-session-read-atomic": "fractured-read-process",
    "read-atomic": "fractured-read",
    "strong-session-monotonic-atomic-view": "G-monotonic-process",
    "monotonic-atomic-view": "G-monotonic",
}
"""Levels with a dedicated anomaly kind. For registers, a single rule decides each of them."""
_PREDICATES: Final[Mapping[str, str]] = {
    "serializable": "is serializable",
    "strong-serializable": "is strictly serializable",
}
"""How a valid summary states these levels.  It states all others as "satisfies LEVEL"."""


class LevelDecider:
    """Decides the isolation levels of one list or register history.

    Attributes:
        evidence: the levels decided so far, with their anomalies.
    """

    def __init__(self, data: Appends | Registers, edges: Edges, explainer: Explainer) -> None:
        self.coverage = data.coverage
        self.evidence = evidence = Evidence(operations=data.coverage.operations)
        evidence.counts.update(finding.kind for finding in data.findings)
        evidence.anomalies += map(explainer.finding, explainer.shortest(data.findings))
        cyclic_kinds, groups = find_cycles(edges)
        for group in groups:
            kinds = [kind_of((cycle.steps,), group.dependencies) for cycle in group.cycles]
            evidence.counts.update(kinds)
            evidence.counts[kinds[-1]] += group.count - len(kinds)
            evidence.anomalies += map(explainer.cycle, kinds, group.cycles)
        evidence.ruled_out |= ruled_out(evidence.counts)
        evidence.ruled_out |= stronger({CYCLES[kind] for kind in cyclic_kinds})

    def decide(self, level: str) -> bool:
        """Try to prove or rule out a level. Return False if the budget ran out first."""
        raise NotImplementedError

    def decide_weaker(self, level: str) -> None:
        """Gather more evidence after a violation, such as the strongest levels that still hold."""

    def _prove(self, levels: Collection[str]) -> None:
        """Mark the levels as proven, unless an anomaly has ruled them out."""
        evidence = self.evidence
        for level in set(levels) - evidence.ruled_out:
            evidence.proven |= weaker(level)

    def _add_anomalies(self, kind: str, count: int, anomalies: list[Anomaly]) -> None:
        self.evidence.counts[kind] += count
        self.evidence.anomalies += anomalies
        self.evidence.ruled_out |= ruled_out([kind])

    def _decide_views(
        self,
        edges: Edges,
        versions: Versions,
        explainer: Explainer,
        level: str,
        provable: Collection[str] = LEVELS,
        skipped: Collection[str] = (),
    ) -> None:
        """Decide the levels of ``views``, apart from the ``skipped`` ones.

        Those not in ``provable`` can only be ruled out.
        """
        evidence = self.evidence
        for required_level, levels, decide in (
            ("read-committed", VIEWS, decide_views),
            ("strong-session-read-committed", SESSIONS, decide_sessions),
        ):
            if required_level not in evidence.proven or evidence.decides(levels):
                continue
            views = decide(edges, versions, patient=not evidence.decides([level]))
            broken = {name: each for name, each in views.broken.items() if name not in skipped}
            for name, violation in broken.items():
                if isinstance(violation, Cycle):
                    kind = _VIOLATION_KINDS.get(name) or kind_of((violation.steps,))
                    evidence.by_level[name] = explainer.cycle(kind, violation)
                else:
                    evidence.by_level[name] = explainer.overlap("G-nonadjacent", violation)
            evidence.ruled_out |= stronger(broken)
            self._prove(set(levels).intersection(provable) - views.undecided)
        # This level constrains single transactions, so sessions add nothing.
        view = "monotonic-atomic-view"
        if {view, "strong-session-read-committed"} <= evidence.proven:
            evidence.proven.add(f"strong-session-{view}")


class ListDecider(LevelDecider):
    """Decides all levels of a list history up front, spending the most effort on ``level``."""

    def __init__(self, history: History, level: str) -> None:
        self._history = history
        self._appends = appends = appends_of(history)
        versions = versions_of(appends)
        edges = make_edges(appends, versions)
        self._explainer = explainer = Explainer(appends, edges.keys, history)
        super().__init__(appends, edges, explainer)
        if not appends.conflicting:  # otherwise the version order is unknown, even for G0
            # Snapshot isolation forbids concurrent appends, so unread ones must also be ordered.
            self._prove(DECIDED.difference(_SNAPSHOTS if edges.unread else ()))
        self._order_unread(edges, appends, explainer)
        self._decide_views(edges, versions, explainer, level)

    def decide(self, level: str) -> bool:
        return True

    def decide_weaker(self, level: str) -> None:
        """Collect lost appends. The levels have already been decided."""
        lost = list(lost_appends(self._appends, self._history))
        self.evidence.lost_count = len(lost)
        self.evidence.lost += map(self._explainer.finding, self._explainer.shortest(lost))

    def _order_unread(self, edges: Edges, appends: Appends, explainer: Explainer) -> None:
        overlap, evidence = None, self.evidence
        for time, level in reversed(list(enumerate(_SNAPSHOTS))):
            if level in evidence.proven | evidence.ruled_out:
                continue
            order = search_order(edges, appends, time)
            if order.fits:
                evidence.proven |= weaker(level)
            elif order.overlap is not None:
                overlap = explainer.overlap(
                    f"G-nonadjacent{TIME_SUFFIXES[time]}", order.overlap
                )
        if overlap is not None:  # the last overlap found relies on the weakest time order
            self._add_anomalies(overlap.kind, 1, [overlap])


class RegisterDecider(LevelDecider):
    """Decides the levels of a register history one at a time, because each can be expensive."""

    def __init__(self, registers: Registers, history: History, budget: Budget) -> None:
        self._registers = registers
        self._budget = budget
        self._verdict_s = 0.0
        """The CPU time that ``decide`` has used."""
        edges = known_graph(registers).edges(registers.keys)
        self._edges = msgspec.structs.replace(
            edges, times=better_times(edges.source, edges.target, edges.times)
        )
        self._explainer = RegisterExplainer(registers, history)
        self._shortcuts = Shortcuts(registers, self._edges.times)
        super().__init__(registers, self._edges, self._explainer)
        evidence = self.evidence
        # A transaction that reads two different values from a register violates repeatable read.
        internal = [anomaly for anomaly in evidence.anomalies if anomaly.kind == "internal"]
        if internal:
            evidence.by_level["repeatable-read"] = internal[0]
            evidence.ruled_out |= stronger(["repeatable-read"])
        self._prove([level for (kind, _), level in CYCLES.items() if kind < SNAPSHOT])

    def decide(self, level: str) -> bool:
        started_s = self._budget.used_cpu_s()
        try:
            self._decide(level)
        except OutOfBudget:
            return False
        finally:
            self._verdict_s += self._budget.used_cpu_s() - started_s
        return True

    def decide_weaker(self, level: str) -> None:
        """Decide weaker levels with limited effort. The rest are neither proven nor ruled out."""
        self._budget = self._budget.effort(_WEAKER_SECONDS + _WEAKER_SHARE * self._verdict_s)
        try:
            # Start with the weakest: if a level is violated, all stronger ones are as well.
            for lower_level in reversed([*SEARCHES, *_VIOLATION_KINDS]):
                if lower_level in weaker(level):
                    self._decide(lower_level)
        except (OutOfBudget, BudgetExhausted):
            return  # the verdict does not depend on this

    def _decide(self, level: str) -> None:
        if self.evidence.decides([level]):
            return
        if self._budget.exceeded():
            raise OutOfBudget
        if level in _VIOLATION_KINDS:
            self._decide_weak(level)
        elif level in SEARCHES:
            self._decide_order(level)
        else:
            for higher_level in reversed([*SEARCHES]):
                if level in weaker(higher_level) and level not in self.evidence.proven:
                    self._decide(higher_level)
            for lower_level in reversed([*_VIOLATION_KINDS]):
                if lower_level in weaker(level) and not self.evidence.decides([level]):
                    self._decide(lower_level)

    def _decide_order(self, level: str) -> None:
        snapshot, time = SEARCHES[level]
        # A stronger time order constrains the search, so it finds a version order sooner.
        for higher_level, (higher_snapshot, higher_time) in SEARCHES.items():
            if higher_snapshot == snapshot and time < higher_time <= self._useful_time:
                self._decide(higher_level)
                if self.evidence.decides([level]):
                    return
                if reason := self._shortcuts.refute_window(snapshot, time, self._budget):
                    self._rule_out(level, reason)
                    return
        self._search(level)

    @cached_property
    def _useful_time(self) -> int:
        """The strongest time order worth trying. Real time needs a choice per overlapping pair."""
        invoke, end = (column(self._registers.transactions, name) for name in ("invoke", "end"))
        overlaps = np.searchsorted(invoke, end[end >= 0]) - np.flatnonzero(end >= 0)
        return 1 if overlaps.sum() > _OVERLAPS_MAX * len(invoke) else 2

    @cached_property
    def _has_few_sessions(self) -> bool:
        """Whether vector clocks are the best method. Each timeout usually starts a new session."""
        session_count = int(sessions_of(self._registers).number.max(initial=0)) + 1
        return session_count <= _CLOCK_SESSIONS_MAX or self._useful_time < 2

    def _search(self, level: str) -> None:
        snapshot, time = SEARCHES[level]
        reason = self._shortcuts.contradiction(
            snapshot, time, self._budget, may_relax=self._useful_time == 2
        )
        if reason is None:
            self.evidence.proven |= weaker(level)
        else:
            self._rule_out(level, reason)

    def _rule_out(self, level: str, reason: Reason) -> None:
        kind = kind_of(reason)
        self._add_anomalies(kind, 1, [self._explainer.reason(kind, reason)])
        assert level in self.evidence.ruled_out

    def _decide_weak(self, level: str) -> None:
        if level == "causal":  # the strong-session variant is faster to decide
            self._decide(f"strong-session-{level}")
            if level in self.evidence.proven:
                return
        edges = self._edges
        sessions = level.startswith("strong")
        visible = (edges.kind & (WR | (PROCESS if sessions else 0))) > 0
        orders = self._orders(level, edges.source[visible], edges.target[visible])
        possible, included = orders.after != INITIAL, visible | (edges.kind == WW)
        impossible = np.flatnonzero(~possible)
        kind, count = _VIOLATION_KINDS[level], len(impossible)
        explainer, listed = self._explainer, impossible[:_SHOWN_MAX].tolist()
        anomalies = [explainer.unseen(kind, orders, index) for index in listed]
        columns = orders.before, orders.after, orders.key
        before, after, key = (column[possible] for column in columns)
        graph = edges.part(included).plus(before, after, np.full(len(key), WW), key)
        for group in find_cycles(graph)[1]:
            count += group.count
            anomalies += [explainer.order(kind, orders, cycle.steps) for cycle in group.cycles]
        if count:
            self._add_anomalies(kind, count, anomalies[:_SHOWN_MAX])
        else:
            self.evidence.proven |= weaker(level)

    def _orders(self, level: str, source: Ints, target: Ints) -> Orders:
        if level.endswith("view"):
            return monotonic(self._registers)
        if level == "strong-session-causal" and self._has_few_sessions:
            return causal(self._registers, (source, target), self._budget)
        if level.endswith("causal"):
            times = self._edges.times[: self._edges.transactions]
            return causal_by_reads(self._registers, (source, target), self._budget, times)
        return atomic(self._registers, sessions=level.startswith("strong"))


# --- the verdict for one level ----------------------------------------------------------------


class Evidence(msgspec.Struct, kw_only=True):
    """The findings for a history, independent of the requested level.

    Attributes:
        operations: the number of non-empty committed transactions.
        counts: the number of anomalies of each kind.
        anomalies: the first few anomalies of each kind.
        by_level: one anomaly for each level that forbids only some anomalies of a kind.
        lost: the first few lost writes. Levels without real-time order allow them, but if a level
            is violated, they are the most useful explanation.
        lost_count: the total number of lost writes.
        missing_count: the number of acknowledged writes missing from the last reads, or None if
            they were not counted.
        ruled_out: the levels that the history violates.
        proven: the levels that hold.
    """

    operations: int = 0
    counts: Counter[str] = msgspec.field(default_factory=Counter)
    anomalies: list[Anomaly] = []
    by_level: dict[str, Anomaly] = {}
    lost: list[Anomaly] = []
    lost_count: int = 0
    missing_count: int | None = None
    ruled_out: set[str] = set()
    proven: set[str] = set()

    def decides(self, levels: Collection[str]) -> bool:
        """Return whether every given level has been proven or ruled out."""
        return self.proven | self.ruled_out >= set(levels)

    def against(self, level: str) -> tuple[list[Anomaly], Counter[str]]:
        """Return the anomalies that violate a level, worst first, and their counts by kind."""
        kinds = {kind for kind in self.counts if not weaker(level).isdisjoint(FORBIDS[kind])}
        anomalies = [anomaly for anomaly in self.anomalies if anomaly.kind in kinds]
        counts = Counter({kind: self.counts[kind] for kind in kinds})
        if not anomalies:
            levels = weakest(weaker(level) & self.by_level.keys())
            anomalies = [self.by_level[name] for name in levels]
            counts = Counter(anomaly.kind for anomaly in anomalies)
        anomalies.sort(key=lambda anomaly: (_severity(anomaly.kind)[0], len(anomaly.ops)))
        return anomalies, counts


def merge_evidence(parts: Mapping[Any, Evidence]) -> Evidence:
    """Combine the evidence of independent databases, given by name."""
    proven = set(LEVELS).intersection(*(part.proven for part in parts.values()))
    merged = Evidence(proven=proven)
    for name, part in parts.items():
        merged.operations += part.operations
        merged.counts += part.counts
        merged.ruled_out |= part.ruled_out
        merged.anomalies += [_with_key(name, anomaly) for anomaly in part.anomalies]
        merged.lost += [_with_key(name, anomaly) for anomaly in part.lost]
        merged.lost_count += part.lost_count
        for level, anomaly in part.by_level.items():
            merged.by_level.setdefault(level, _with_key(name, anomaly))
    return merged


def _with_key(name: Any, anomaly: Anomaly) -> Anomaly:
    """Add the name of the database to an anomaly's explanation and events."""
    steps = tuple(
        msgspec.structs.replace(step, text=f"{step.text} (in database {name})")
        if step.op >= 0
        else step
        for step in anomaly.steps
    )
    explanation = f"key {name}: {anomaly.explanation}"
    return msgspec.structs.replace(
        anomaly, explanation=explanation, key_noun="key", steps=steps
    )


def result_of(
    evidence: Evidence,
    level: str,
    assumed: tuple[str, ...],
    *,
    advice: str | None = "check a different level",
    is_out_of_memory: bool = False,
) -> Result:
    """Return the verdict for a level.

    ``advice`` is printed if the level is undecided. None means that the budget ran out.
    """
    holds, counts = strongest(evidence.proven), evidence.counts
    stats = {
        "operations": evidence.operations,
        "level": level,
        "holds": list(holds),
        "ruled_out": list(weakest(evidence.ruled_out)),
        **({"kinds": dict(sorted(counts.items()))} if counts else {}),
    }
    anomalies: list[Anomaly] = []
    allowed = f", which allows the anomalies found ({_counts_text(counts)})" if counts else ""
    verdict, summary, reason = (
        VALID,
        summarize(f"the history {_PREDICATES.get(level, f'satisfies {level}')}{allowed}"),
        None,
    )
    if level in evidence.ruled_out:
        anomalies, forbidden = evidence.against(level)
        if forbidden.total() > len(anomalies):
            stats["anomalies"] = forbidden.total()
        anomalies = list(with_kind_counts(anomalies, forbidden))
        best = f"it does satisfy {' and '.join(holds)}" if holds else ""
        verdict, summary = (
            INVALID,
            summarize(f"the history violates {level} ({_counts_text(forbidden)})").with_detail(
                best
            ),
        )
        if evidence.lost:
            lost = with_kind_counts(evidence.lost, {"lost-write": evidence.lost_count})
            anomalies = [*lost, *anomalies]
            stats["lost_count"] = evidence.lost_count
            summary = summary.with_detail(f"{_writes_text(evidence.lost_count)} lost")
    elif level not in evidence.proven:
        verdict, reason = UNKNOWN, "undecided"
        if advice is not None and "incompatible-order" in counts:
            advice = (
                "the reads of a list disagree on the order of its appends, so check "
                "read-committed or a stronger level"
            )
        if advice is not None:
            summary = in_detail(
                f"no anomaly violates {level}, but the level could not be proven", advice
            )
        else:
            reason = "budget"
            problem = (
                "the checker ran out of memory" if is_out_of_memory else "the budget ran out"
            )
            summary = ran_out_of(
                "memory" if is_out_of_memory else "time",
                f"{problem} before {level} was decided",
                "increase the budget, or check a weaker level",
            )
    if evidence.missing_count is not None:
        stats["missing_writes"] = evidence.missing_count
    if evidence.missing_count and verdict == VALID:
        summary = summary.with_detail(
            f"{_writes_text(evidence.missing_count)} missing from the last reads"
        )
    return Result.of(
        verdict,
        summary,
        reason=reason,
        anomalies=tuple(
            msgspec.structs.replace(each, forbidden_by=level) for each in anomalies
        ),
        stats=stats,
        kernel="isolation",
        assumed=assumed,
    )


def _writes_text(count: int) -> str:
    return "1 acknowledged write is" if count == 1 else f"{count:,} acknowledged writes are"


def _severity(kind: str) -> tuple[int, str]:
    return min(LEVELS.index(level) for level in FORBIDS[kind]), kind


def _counts_text(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{counts[kind]:,} {kind}" for kind in sorted(counts, key=_severity))
