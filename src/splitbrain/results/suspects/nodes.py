"""Finds the node that went wrong.

A client's node may answer from its own data, or forward the request to the leader. No single wrong
result therefore identifies a node. The rules look for further *signs*, starting with the strongest.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from functools import cached_property
from math import comb, inf
from typing import Any, Final, NamedTuple

from splitbrain.checkers.first_write import is_known_write
from splitbrain.checkers.kinds import LOST_WRITE, NODE_CRASH, kind_id
from splitbrain.checkers.runs.replica_comparison import key_entry
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.checkers.watch.feed import WATCH_FUNCTIONS
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import findings, pick
from splitbrain.results.bands import Application, affected_nodes
from splitbrain.results.stored_result import Sign
from splitbrain.results.suspects.symptoms import (
    Symptom,
    declared_node,
    is_divergence,
    shows_failed_write,
    step_events,
    symptom_of,
)
from splitbrain.results.suspects.timeline import (
    AFTERMATH_NS,
    NEARBY_NS,
    Timeline,
    is_outage,
    victims,
)

_MISSED_WRITES: Final = frozenset({LOST_WRITE, "stale-read", "not-linearizable"})
_CONFLICTS: Final = frozenset({"version-order", "revision-conflict", "incompatible-order"})
"""In these kinds, two results contradict each other, and either may be the wrong one."""
_RESULTS_MAX: Final = 12
"""Only the first wrong results count, because damage can spread to other nodes."""
_MOST: Final = 0.75
"""The share of the wrong results that must have come through one node."""
_CHANCE_MAX: Final = 0.05
"""The probability up to which such a share is not considered a coincidence."""
_REJOIN_NS: Final = 100_000_000
"""How long a former leader may take to hear from the other nodes after a fault."""


class Culprit(NamedTuple):
    """A node, and what singles it out.

    Attributes:
        symptom: its period has the faults that led to the anomaly.
        faults: those faults, if the sign itself identifies them.
    """

    node: str
    sign: Sign
    symptom: Symptom
    faults: Sequence[Application] = ()


class NodeFinder:
    """Applies the rules to the anomalies of one run.

    Args:
        has_own_endpoints: whether each client reaches the node that the history names.
    """

    def __init__(
        self,
        result: Result,
        history: Sequence[Op],
        timeline: Timeline,
        *,
        has_own_endpoints: bool,
    ) -> None:
        self._result = result
        self._history = history
        self._timeline = timeline
        self._has_own_endpoints = has_own_endpoints

    def find(self, anomaly: Anomaly, symptom: Symptom) -> Culprit | None:
        node = declared_node(anomaly)
        if node in self._timeline.nodes and anomaly.kind == NODE_CRASH:
            return Culprit(node, "crash", symptom)
        if node in self._timeline.nodes and is_divergence(anomaly):
            if self._is_majority_wrong(node, anomaly):
                return None
            return Culprit(node, "replica", self._first_on(node, symptom))
        if culprit := self._by_write(anomaly, symptom):
            return culprit
        if kind_id(anomaly.kind) in _CONFLICTS:
            return self._by_conflict(anomaly, symptom)
        return self._by_wrong_result(anomaly, symptom)

    def best_clues(self) -> list[tuple[Anomaly, Symptom]]:
        """Return the run's first anomaly, which is nearest to its cause, and a divergence."""
        by_time = sorted(self._symptoms, key=lambda each: each[1].end_ns)
        divergences = [each for each in by_time if is_divergence(each[0])]
        return [*by_time[:1], *divergences[:1]]

    # --- writes -----------------------------------------------------------------------------------

    def _by_write(self, anomaly: Anomaly, symptom: Symptom) -> Culprit | None:
        """Return the node that mishandled a write of the evidence, wherever the damage showed."""
        if not self._has_own_endpoints or self._clients_fail_over:
            return None
        events = step_events(anomaly, self._history)
        writes = [op for op in events if is_known_write(op) and op.node in self._timeline.nodes]
        for write in writes:
            if write.type == "ok" and (band := self._fault_without_quorum(write)):
                period = Symptom(write, (), band.start_ns, write.time_ns)
                return Culprit(write.node or "", "no-quorum", period, (band,))
        for op in pick(self._history, anomaly.ops).values():
            is_open_write = op.type == "info" and is_known_write(op)
            if is_open_write and (culprit := self._by_uncommitted_write(op, events)):
                return culprit
        kind, wrong = kind_id(anomaly.kind), symptom.wrong
        earlier_writes = [op for op in writes if op != wrong]  # a transaction also reads
        if kind == "duplicate-element" and earlier_writes:
            return self._by_interrupted_write(earlier_writes[0], "repeated-write", symptom)
        if shows_failed_write(anomaly) and wrong is not None and wrong in writes:
            return self._by_interrupted_write(wrong, "failed-write", symptom)
        return None

    def _fault_without_quorum(self, write: Op) -> Application | None:
        """Return the fault that kept the leader which acknowledged a write from a majority."""
        node, time_ns = write.node or "", write.time_ns
        for band in self._timeline.during(time_ns - _REJOIN_NS, time_ns):
            if band.is_crash and node in band.targets:
                continue  # after its restart, the node may have forwarded the write
            has_begun = band.applied_ns is not None and band.applied_ns <= time_ns
            is_cut_off = node in band.leaders and self._timeline.denies_quorum(band, node)
            # A leader that stays can commit as soon as the fault ends.
            is_replaced = self._timeline.successor(band) not in (None, node)
            is_premature = time_ns < band.until_ns(time_ns) - _REJOIN_NS
            has_quorums = len(self._timeline.nodes) > 2
            if has_begun and is_cut_off and (is_replaced or (is_premature and has_quorums)):
                return band
        return None

    def _by_uncommitted_write(self, write: Op, events: Sequence[Op]) -> Culprit | None:
        """Return the leader that alone returned a write which it had been unable to commit."""
        node, value = write.node or "", _written_value(write)
        reads = [
            op
            for op in self._successes
            if (op.f, op.key) == ("read", write.key) and value is not None and _shows(op, value)
        ]
        if {op.node for op in reads} != {node} or not any(op in events for op in reads):
            return None
        begin_ns, _ = self._period_of(write)
        for band in self._timeline.during(begin_ns, begin_ns + _REJOIN_NS):
            if node in band.leaders and self._timeline.denies_quorum(band, node):
                period = Symptom(reads[0], (), begin_ns, reads[0].time_ns)
                return Culprit(node, "uncommitted-write", period, (band,))
        return None

    def _period_of(self, event: Op) -> tuple[int, int]:
        """Return when the operation of an invocation or a completion began and ended."""
        own = [op for op in self._history if op.process == event.process]
        position = own.index(event)
        if event.type != "invoke" and position:
            position -= 1
        call = own[position : position + 2]
        return call[0].time_ns, call[-1].time_ns

    def _by_interrupted_write(self, write: Op, sign: Sign, symptom: Symptom) -> Culprit | None:
        """Return the node that received a write, if an outage held up its response."""
        begin_ns, end_ns = self._period_of(write)
        if sign == "repeated-write":
            end_ns = min(end_ns, symptom.end_ns)
        outages = list(filter(is_outage, self._timeline.during(begin_ns, end_ns)))
        node = write.node or ""
        # A node that crashed can neither retry nor respond, and its recovery may replay the write.
        has_crashed = any(band.is_crash and node in victims(band) for band in outages)
        if not outages or has_crashed:
            return None
        return Culprit(node, sign, Symptom(write, (), begin_ns, end_ns), outages)

    # --- results ----------------------------------------------------------------------------------

    def _by_conflict(self, anomaly: Anomaly, symptom: Symptom) -> Culprit | None:
        events = step_events(anomaly, self._history) if self._has_own_endpoints else []
        nodes = [op.node or "" for op in events if op.node in self._timeline.nodes]
        for node in nodes:
            if self._differs(node):
                return Culprit(node, "replica", symptom)
        return self._last_affected(nodes, symptom)

    def _by_wrong_result(self, anomaly: Anomaly, symptom: Symptom) -> Culprit | None:
        node = symptom.wrong.node or "" if symptom.wrong else ""
        sign = self._sign(node, anomaly, symptom) if node in self._timeline.nodes else None
        # The node of a single wrong result may only have forwarded it.
        if sign in (None, "disagreement") and (
            leader := self._outdated_leader(anomaly, symptom)
        ):
            return Culprit(leader, "new-leader", symptom)
        if sign:
            return Culprit(node, sign, self._first_on(node, symptom))
        if node not in self._timeline.nodes or not self._has_own_endpoints:
            return None
        # If two nodes lead at once, each side misses the writes of the other.
        stands_out = self._is_alone(node, anomaly, symptom) or self._was_absent(node, symptom)
        is_local = not (self._clients_fail_over or self._is_repeated_elsewhere(symptom))
        culprit = self._last_affected([node], symptom)
        if culprit and stands_out and is_local:
            return culprit
        if symptom.wrong and symptom.wrong.f in WATCH_FUNCTIONS:  # it needs no leader
            return None
        election = self._timeline.last_election(symptom.end_ns)
        return self._last_affected([election.node], symptom) if election else None

    def _last_affected(self, nodes: Sequence[str], symptom: Symptom) -> Culprit | None:
        """Return the one of the nodes that the latest outage affected, if that was recent."""
        recent = self._timeline.during(symptom.begin_ns - AFTERMATH_NS, symptom.invoked_ns)
        for band in filter(is_outage, reversed(recent)):
            for node in nodes:
                if node in victims(band):
                    faults = [] if symptom.is_latent else [band]
                    return Culprit(node, "recent-fault", symptom, faults)
        return None

    def _sign(self, node: str, anomaly: Anomaly, symptom: Symptom) -> Sign | None:
        """Return what singles out the node that returned a wrong result, if anything does."""
        if not self._has_own_endpoints:
            return None
        if self._differs(node):
            return "replica"
        of_kind = _wrong_results(s for a, s in self._symptoms if a.kind == anomaly.kind)
        of_run = _wrong_results(s for a, s in self._symptoms if a.kind not in _CONFLICTS)
        if self._is_concentrated(node, of_kind) or self._is_concentrated(node, of_run):
            return "wrong-results"
        if self._clients_fail_over or not self._is_alone(node, anomaly, symptom):
            return None
        if self._was_absent(node, symptom):
            return "unreachable"
        if self._is_contradicted(symptom) or self._has_other_watch(symptom):
            return "disagreement"
        return None

    def _is_alone(self, node: str, anomaly: Anomaly, symptom: Symptom) -> bool:
        """Whether a node returned all wrong results of this kind between two faults.

        Each further fault can trigger the same bug on another node.
        """
        starts_ns = [band.start_ns for band in self._timeline.bands]
        begin_ns = max((ns for ns in starts_ns if ns <= symptom.invoked_ns), default=0)
        end_ns = min((ns for ns in starts_ns if ns > symptom.end_ns), default=inf)
        return all(
            each.wrong.node == node
            for other, each in self._symptoms
            if other.kind == anomaly.kind and each.wrong and begin_ns <= each.end_ns <= end_ns
        )

    def _outdated_leader(self, anomaly: Anomaly, symptom: Symptom) -> str | None:
        """Return the leader that took over before a wrong result, if its own state was behind."""
        wrong = symptom.wrong
        if wrong is None or wrong in symptom.earlier or wrong.f in WATCH_FUNCTIONS:
            return None
        election = self._timeline.last_election(symptom.end_ns, NEARBY_NS)
        if election is None or election.time_ns <= symptom.begin_ns:
            return None
        elected_ns, node = election
        is_fresh = elected_ns >= symptom.invoked_ns - NEARBY_NS
        if self._differs(node) or self._was_absent(node, symptom):
            return node
        if self._is_contradicted(symptom):
            return node if is_fresh else None
        # A node that a fault had just cut off may have answered by itself.
        is_connected = wrong.node == node or not self._was_absent(wrong.node or "", symptom)
        misses_write = kind_id(anomaly.kind) in _MISSED_WRITES
        return node if is_connected and misses_write and symptom.earlier else None

    def _is_majority_wrong(self, node: str, divergence: Anomaly) -> bool:
        """Whether a node has no part in the wrong results, or clients have verified its keys."""
        if wrong := _wrong_results(symptom for _, symptom in self._symptoms):
            election = self._timeline.last_election(wrong[0].time_ns, NEARBY_NS)
            is_follower = election is not None and election.node != node
            has_answered = any(op.node == node for op in wrong) or not self._has_own_endpoints
            return is_follower and not has_answered
        elections = self._timeline.elections
        is_leader = bool(elections) and elections[-1].node == node
        entries = (divergence.picture or {}).get("entries", ())
        has_keys = any(name.startswith(key_entry("")) for name in entries)
        is_unnoticed = all(is_divergence(anomaly) for anomaly, _ in self._symptoms)
        return is_leader and has_keys and is_unnoticed

    def _differs(self, node: str) -> bool:
        return any(is_divergence(a) and declared_node(a) == node for a, _ in self._symptoms)

    @cached_property
    def _successes(self) -> list[Op]:
        return [
            op for op in self._history if op.type == "ok" and op.node in self._timeline.nodes
        ]

    def _is_concentrated(self, node: str, wrong: Sequence[Op]) -> bool:
        """Whether a node has more of the wrong results than its share of the traffic explains."""
        total, own = len(wrong), sum(op.node == node for op in wrong)
        if not own or own < _MOST * total:
            return False
        periods = {(op.f, op.time_ns // NEARBY_NS) for op in wrong}
        nearby = [
            op.node for op in self._successes if (op.f, op.time_ns // NEARBY_NS) in periods
        ]
        share = (
            max(nearby.count(node) / len(nearby), 1 / len(self._timeline.nodes))
            if nearby
            else 1
        )
        # The first wrong result only selects the node.
        chance = sum(
            comb(total - 1, count - 1) * share ** (count - 1) * (1 - share) ** (total - count)
            for count in range(own, total + 1)
        )
        return chance <= _CHANCE_MAX

    def _is_contradicted(self, symptom: Symptom) -> bool:
        """Whether the next read through another node returned the value that was missed."""
        wrong = symptom.wrong
        if wrong is None or wrong.f != "read" or not symptom.earlier:
            return False
        missed = _written_value(symptom.earlier[-1])
        if missed is None or _shows(wrong, missed):
            return False
        readers = set()
        for op in self._history:
            if op.index <= symptom.earlier[-1].index or op.key != wrong.key:
                continue
            if op.f != "read" and _shows(op, missed):
                return False  # the value was written again
            if op.f == "read" and op.index > wrong.index and op.node != wrong.node:
                if op.type == "invoke":
                    readers.add(op.process)
                elif op.type == "ok" and op.process in readers:
                    return _shows(op, missed)
        return False

    def _is_repeated_elsewhere(self, symptom: Symptom) -> bool:
        """Whether the next read through another node returned the same wrong value."""
        wrong = symptom.wrong
        if wrong is None:
            return False
        later = (
            op.value == wrong.value
            for op in self._successes
            if op.index > wrong.index and op.node != wrong.node
            if (op.f, op.key) == (wrong.f, wrong.key)
        )
        return next(later, False)

    def _has_other_watch(self, symptom: Symptom) -> bool:
        """Every watch is checked on its own, so one without an anomaly was correct."""
        wrong = symptom.wrong
        if wrong is None or wrong.f not in WATCH_FUNCTIONS:
            return False
        later = (op for op in self._successes if op.time_ns >= symptom.begin_ns)
        return any(op.f in WATCH_FUNCTIONS and op.node != wrong.node for op in later)

    def _was_absent(self, node: str, symptom: Symptom) -> bool:
        """Whether the node alone was unreachable at the last correct result.

        For a leader, the start of the wrong operation also counts.
        """

        def covers(band: Application, time_ns: int, after_ns: int = 0) -> bool:
            return band.start_ns <= time_ns <= band.until_ns(time_ns) + after_ns

        return any(
            any(op.node != node and covers(band, op.time_ns) for op in symptom.earlier[-1:])
            or (node in band.leaders and covers(band, symptom.invoked_ns, _REJOIN_NS))
            for band in self._timeline.bands
            if is_outage(band)
            if list(affected_nodes(band)) == [node]
        )

    @cached_property
    def _clients_fail_over(self) -> bool:
        """Whether a node's clients succeeded while it was down, so that they use other nodes."""
        outages = {
            b.ops[-1]: b for b in self._timeline.bands if b.is_crash or b.fault == "pause"
        }
        down: Sequence[str] = ()
        callers: set[int] = set()
        for op in self._history:
            if op.index in outages:
                down, callers = outages[op.index].targets, set()
            elif op.process == NEMESIS and op.f.startswith(("stop-", "heal-")):
                down, callers = (), set()
            elif op.type == "invoke" and op.node in down and op.f not in WATCH_FUNCTIONS:
                callers.add(op.process)
            elif op.process in callers:
                if op.type == "ok":
                    return True
                callers.remove(op.process)
        return False

    @cached_property
    def _symptoms(self) -> list[tuple[Anomaly, Symptom]]:
        anomalies = (found.anomaly for found in findings(self._result))
        return [
            (anomaly, symptom)
            for anomaly in anomalies
            if (symptom := symptom_of(anomaly, self._history))
        ]

    def _first_on(self, node: str, symptom: Symptom) -> Symptom:
        """Return the first symptom in which the node may have been wrong."""
        own = [
            each
            for anomaly, each in self._symptoms
            if node in self._doubted_nodes(anomaly, each)
        ]
        return min((symptom, *own), key=lambda each: each.end_ns)

    def _doubted_nodes(self, anomaly: Anomaly, symptom: Symptom) -> list[str | None]:
        doubted = [symptom.wrong] if symptom.wrong else []
        if kind_id(anomaly.kind) in _CONFLICTS:
            doubted += step_events(anomaly, self._history)
        return [op.node for op in doubted]


def _wrong_results(symptoms: Iterable[Symptom]) -> list[Op]:
    """Return the first distinct ones. A read that misses many writes counts once."""
    by_index = {each.wrong.index: each.wrong for each in symptoms if each.wrong}
    return [by_index[index] for index in sorted(by_index)[:_RESULTS_MAX]]


def _written_value(op: Op) -> Any:
    if op.f == "cas" and isinstance(op.value, list | tuple) and op.value:
        return op.value[-1]
    return op.value


def _shows(op: Op, value: Any) -> bool:
    if isinstance(op.value, str) and isinstance(value, str):  # it may have been appended
        return re.search(rf"{re.escape(value)}\b", op.value) is not None
    return op.value == value or (isinstance(op.value, list | tuple) and value in op.value)
