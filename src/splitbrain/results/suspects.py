"""Finds the node that went wrong, and the faults that most likely led to an anomaly.

A client may notice damage long after the fault that did it, so the latest fault is often unrelated.
If one node stands out, the suspects are the faults that last affected it. Otherwise, they are the
faults that struck the leader between the last correct result and the wrong one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from math import comb
from typing import Any, Final, NamedTuple

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.first_write import is_known_write, is_write
from splitbrain.checkers.kinds import LOST_WRITE, NODE_CRASH, kind_id
from splitbrain.checkers.runs.replica_comparison import key_entry
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.checkers.watch.feed import WATCH_FUNCTIONS
from splitbrain.contracts.endpoint_hosts import shares_endpoints
from splitbrain.contracts.evidence import Evidence
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import failing_operation, findings, pick
from splitbrain.results.bands import Application, affected_nodes
from splitbrain.results.stored_result import SHARD_FIELD, Sign, Suspect, SuspectFault

AFTERMATH_NS: Final = 5_000_000_000
"""A fault counts as recent for this long after its end."""
_FAULTS_MAX: Final = 2
_MISSED_WRITES: Final = frozenset({LOST_WRITE, "stale-read", "not-linearizable"})
_RESULTS_MAX: Final = 12
"""Only the first wrong results count, because damage can spread to other nodes."""
_MOST: Final = 0.75
"""The share of the wrong results that must have come through one node."""
_CHANCE_MAX: Final = 0.05
"""The probability up to which such a share is not considered a coincidence."""
_REJOIN_NS: Final = 100_000_000
"""How long a former leader may take to hear from the other nodes after a fault."""
_NEARBY_NS: Final = 500_000_000
"""Traffic and elections this close to a wrong result count as simultaneous with it."""


class _Symptom(NamedTuple):
    """When and where an anomaly became visible.

    Attributes:
        wrong: the completion with the wrong result, or None if no single result was wrong.
        earlier: the completions in the evidence that precede it.
        begin_ns, end_ns: the period in which the damage was done.
        invoked_ns: when the operation with the wrong result began.
    """

    wrong: Op | None
    earlier: Sequence[Op]
    begin_ns: int
    end_ns: int
    invoked_ns: int = 0


class Suspects:
    """Finds the suspects of one run. ``bands`` is a result of ``with_leaders``."""

    def __init__(
        self,
        result: Result,
        history: Sequence[Op],
        spec: TestSpec | None,
        bands: Sequence[Application],
        events: Sequence[Mapping[str, Any]],
    ) -> None:
        self._result = result
        self._history = history
        self._nodes = spec.nodes if spec and len(spec.nodes) > 1 else ()
        self._has_own_endpoints = spec is not None and not shares_endpoints(spec)
        self._bands = [band for band in bands if band.ops and band.has_struck]
        self._has_existing_servers = spec is not None and spec.has_endpoints
        self._events = events

    def of_anomaly(self, anomaly: Anomaly) -> Suspect | None:
        """Return None if neither a node nor a fault stands out."""
        symptom = self._symptom(anomaly) if self._nodes or self._bands else None
        if symptom is None:
            return None
        node = _declared_node(anomaly)
        if node in self._nodes and anomaly.kind == NODE_CRASH:
            return self._node_suspect(node, "crash", symptom)
        if node in self._nodes and _is_divergence(anomaly):
            if self._has_verified_keys(node, anomaly):  # so the majority is wrong
                return None
            return self._node_suspect(node, "replica", self._first_on(node, symptom))
        node = symptom.wrong.node or "" if symptom.wrong else ""
        sign = self._sign(node, anomaly, symptom) if node in self._nodes else None
        # The node of a single wrong result may only have forwarded it.
        if sign in (None, "disagreement") and (
            leader := self._outdated_leader(anomaly, symptom)
        ):
            return self._node_suspect(leader, "new-leader", symptom)
        if sign:
            return self._node_suspect(node, sign, self._first_on(node, symptom))
        return self._fault_suspect(symptom)

    def of_stuck_cluster(self) -> Suspect | None:
        """Return the node that did not recover, if all others did."""
        phases = {value_of(op).get("phase"): op for op in self._history if op.f == "phase"}
        ends = [op for op in self._history if op.process != NEMESIS and op.type != "invoke"]
        stuck = set(value_of(phases["end"]).get("stuck") or ()) if "end" in phases else set()
        if not stuck and "final" in phases and self._has_own_endpoints:
            final = [op for op in ends if op.index > phases["final"].index]
            if serving := {op.node for op in final if op.type == "ok"}:
                stuck = {op.node for op in final} - serving
        if len(stuck) != 1 or (node := stuck.pop()) not in self._nodes:
            return None
        own = [op for op in ends if op.node == node]
        served_ns = max((op.time_ns for op in own if op.type == "ok"), default=0)
        failure = next((op for op in own if op.time_ns > served_ns), self._history[-1])
        return self._node_suspect(node, "stuck", _Symptom(None, (), served_ns, failure.time_ns))

    def evidence(self, anomaly: Anomaly) -> Evidence:
        """Return the facts that a system's explanation of an anomaly must fit."""
        symptom = self._symptom(anomaly)
        if symptom is None or self._has_existing_servers:
            return Evidence(anomaly=anomaly)
        bands = [band for band in self._bands if band.start_ns <= symptom.end_ns]
        on_leader = (
            band.fault
            for band in bands
            if band.until_ns(symptom.end_ns) >= symptom.end_ns - AFTERMATH_NS
            if _struck_leader(band) or not band.leaders
        )
        faults = frozenset(band.fault for band in bands)
        return Evidence(anomaly=anomaly, faults=faults, leader_faults=frozenset(on_leader))

    # --- when it went wrong -----------------------------------------------------------------------

    def _symptom(self, anomaly: Anomaly) -> _Symptom | None:
        evidence = pick(self._history, sorted(anomaly.ops))
        operation = failing_operation(anomaly, evidence)
        if operation is None:
            return None
        first, last = operation
        if _is_divergence(anomaly):
            return _Symptom(None, (), self._unrepaired_since_ns(anomaly), last.time_ns)
        if last.process == NEMESIS:
            return _Symptom(None, (), first.time_ns, last.time_ns)
        steps = pick(self._history, (step.op for step in anomaly.steps if step.op >= 0))
        writes = [op for op in steps.values() if op.type != "ok" and is_known_write(op)]
        if kind_id(anomaly.kind) == "failed-write-visible" and writes:
            # The rejection was wrong, not the read. The evidence may only have its invocation.
            wrong = next((op for op in writes if op.type == "fail"), writes[0])
            return _Symptom(wrong, (wrong,), wrong.time_ns, wrong.time_ns, wrong.time_ns)
        is_only_operation = evidence.keys() <= {first.index, last.index}
        if kind_id(anomaly.kind) == LOST_WRITE and is_only_operation and is_write(first):
            return _Symptom(None, (last,), first.time_ns, self._history[-1].time_ns)
        earlier = [op for op in evidence.values() if op.type == "ok" and op.index < first.index]
        earlier = [op for op in earlier if op.index in steps] or earlier
        if anomaly.kind == "stale-read" and anomaly.write_outcome == "acknowledged":
            # A correct read may have come from another replica.
            earlier = list(filter(is_known_write, earlier)) or earlier
        begin = earlier[-1] if earlier else first
        return _Symptom(last, earlier, begin.time_ns, last.time_ns, first.time_ns)

    def _unrepaired_since_ns(self, divergence: Anomaly) -> int:
        """Return when the first of the differing keys had its last write, or -1."""
        entries = (divergence.picture or {}).get("entries") or [key_entry(divergence.key)]
        written_ns = {
            key_entry(op.key): op.time_ns
            for op in self._successes
            if op.key is not None and is_known_write(op)
        }
        return min((written_ns[name] for name in entries if name in written_ns), default=-1)

    @cached_property
    def _symptoms(self) -> list[tuple[Anomaly, _Symptom]]:
        anomalies = (found.anomaly for found in findings(self._result))
        return [(each, symptom) for each in anomalies if (symptom := self._symptom(each))]

    def _first_on(self, node: str, symptom: _Symptom) -> _Symptom:
        own = (each for _, each in self._symptoms if each.wrong and each.wrong.node == node)
        return min((symptom, *own), key=lambda each: each.end_ns)

    # --- which node went wrong --------------------------------------------------------------------

    def _sign(self, node: str, anomaly: Anomaly, symptom: _Symptom) -> Sign | None:
        """Return what singles out the node that returned a wrong result, if anything does."""
        if not self._has_own_endpoints:
            return None
        if self._differs(node):
            return "replica"
        of_kind = _wrong_results(s for a, s in self._symptoms if a.kind == anomaly.kind)
        of_run = _wrong_results(each for _, each in self._symptoms)
        if self._is_concentrated(node, of_kind) or self._is_concentrated(node, of_run):
            return "wrong-results"
        if self._clients_fail_over:
            return None
        is_alone = all(op.node == node for op in of_kind)
        if is_alone and self._was_absent(node, symptom):
            return "unreachable"
        if is_alone and (self._is_contradicted(symptom) or self._has_other_watch(symptom)):
            return "disagreement"
        return None

    def _outdated_leader(self, anomaly: Anomaly, symptom: _Symptom) -> str | None:
        """Return the leader that took over before a wrong result, if its own state was behind."""
        wrong = symptom.wrong
        if wrong is None or wrong in symptom.earlier or wrong.f in WATCH_FUNCTIONS:
            return None
        leads = [lead for lead in self._leads if lead[0] <= symptom.end_ns + _NEARBY_NS]
        if not leads:
            return None
        elected_ns, node = leads[-1]
        if elected_ns <= symptom.begin_ns:
            return None
        is_fresh = elected_ns >= symptom.invoked_ns - _NEARBY_NS
        if self._differs(node) or self._was_absent(node, symptom):
            return node
        if self._is_contradicted(symptom):
            return node if is_fresh else None
        # A node that a fault had just cut off may have answered by itself.
        is_connected = wrong.node == node or not self._was_absent(wrong.node or "", symptom)
        misses_write = kind_id(anomaly.kind) in _MISSED_WRITES
        return node if is_connected and misses_write and symptom.earlier else None

    @cached_property
    def _leads(self) -> list[tuple[int, str]]:
        """When each leader was first observed. It is empty for a system with several shards."""
        events = [
            event
            for event in self._events
            if event.get("kind") == "leader" and event.get("node") in self._nodes
            if isinstance(event.get("time_ns"), int)
        ]
        if len({str(event.get(SHARD_FIELD)) for event in events}) > 1:
            return []
        return sorted((event["time_ns"], event["node"]) for event in events)

    def _has_verified_keys(self, node: str, divergence: Anomaly) -> bool:
        """Whether a node is the last leader, and no client got a wrong value of its keys."""
        is_leader = bool(self._leads) and self._leads[-1][1] == node
        entries = (divergence.picture or {}).get("entries", ())
        has_keys = any(name.startswith(key_entry("")) for name in entries)
        is_unnoticed = all(_is_divergence(anomaly) for anomaly, _ in self._symptoms)
        return is_leader and has_keys and is_unnoticed

    def _differs(self, node: str) -> bool:
        return any(_is_divergence(a) and _declared_node(a) == node for a, _ in self._symptoms)

    @cached_property
    def _successes(self) -> list[Op]:
        return [op for op in self._history if op.type == "ok" and op.node in self._nodes]

    def _is_concentrated(self, node: str, wrong: Sequence[Op]) -> bool:
        """Whether a node has more of the wrong results than its share of the traffic explains."""
        total, own = len(wrong), sum(op.node == node for op in wrong)
        if not own or own < _MOST * total:
            return False
        periods = {(op.f, op.time_ns // _NEARBY_NS) for op in wrong}
        nearby = [
            op.node for op in self._successes if (op.f, op.time_ns // _NEARBY_NS) in periods
        ]
        share = max(nearby.count(node) / len(nearby), 1 / len(self._nodes)) if nearby else 1
        # The first wrong result only selects the node.
        chance = sum(
            comb(total - 1, count - 1) * share ** (count - 1) * (1 - share) ** (total - count)
            for count in range(own, total + 1)
        )
        return chance <= _CHANCE_MAX

    def _is_contradicted(self, symptom: _Symptom) -> bool:
        """Whether the next read through another node returned the value that was missed."""
        wrong = symptom.wrong
        if wrong is None or wrong.f != "read" or not symptom.earlier:
            return False
        missed = symptom.earlier[-1].value
        if symptom.earlier[-1].f == "cas" and isinstance(missed, list | tuple) and missed:
            missed = missed[-1]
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

    def _has_other_watch(self, symptom: _Symptom) -> bool:
        """Every watch is checked on its own, so one without an anomaly was correct."""
        wrong = symptom.wrong
        if wrong is None or wrong.f not in WATCH_FUNCTIONS:
            return False
        later = (op for op in self._successes if op.time_ns >= symptom.begin_ns)
        return any(op.f in WATCH_FUNCTIONS and op.node != wrong.node for op in later)

    def _was_absent(self, node: str, symptom: _Symptom) -> bool:
        """Whether the node alone was unreachable at the last correct result.

        For a leader, the start of the wrong operation also counts.
        """

        def covers(band: Application, time_ns: int, after_ns: int = 0) -> bool:
            return band.start_ns <= time_ns <= band.until_ns(time_ns) + after_ns

        return any(
            any(op.node != node and covers(band, op.time_ns) for op in symptom.earlier[-1:])
            or (node in band.leaders and covers(band, symptom.invoked_ns, _REJOIN_NS))
            for band in self._bands
            if _is_outage(band)
            if list(affected_nodes(band)) == [node]
        )

    @cached_property
    def _clients_fail_over(self) -> bool:
        """Whether a node's clients succeeded while it was down, so that they use other nodes."""
        outages = {b.ops[-1]: b for b in self._bands if b.is_crash or b.fault == "pause"}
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

    # --- which faults led to it -------------------------------------------------------------------

    def _node_suspect(self, node: str, sign: Sign, symptom: _Symptom) -> Suspect:
        """Choose the node's last fault, and any others that affected it since it was last correct."""
        begin_ns, end_ns = symptom.begin_ns, symptom.end_ns
        bands = [band for band in reversed(self._bands) if band.start_ns <= end_ns]
        own = [band for band in bands if node in _victims(band)]
        own = [band for band in own if band.until_ns(end_ns) >= begin_ns] or own[:1]
        # Outages come first, and among them, those that hid the write.
        own.sort(key=lambda band: (not _is_outage(band), band.start_ns > begin_ns))
        since_ns = max([begin_ns - AFTERMATH_NS, *(band.start_ns for band in own[:1])])
        indirect = [
            band
            for band in bands
            if band.until_ns(end_ns) >= since_ns
            and (not _victims(band) or self._has_promoted(band, node))
        ]
        recent_ns = begin_ns if sign == "new-leader" else begin_ns - AFTERMATH_NS
        is_recent = own and own[0].until_ns(end_ns) >= recent_ns
        chosen = [*own, *indirect] if is_recent else [*indirect[:1], *own]
        return Suspect(node=node, sign=sign, time_ns=end_ns, faults=_listed(chosen))

    def _has_promoted(self, band: Application, node: str) -> bool:
        """Whether a fault struck the leader, and this node became the next one."""
        if not _struck_leader(band) or node in band.leaders:
            return False
        successors = (
            leader
            for time_ns, leader in self._leads
            if 0 < time_ns - band.start_ns <= AFTERMATH_NS
        )
        return next(successors, None) == node

    def _fault_suspect(self, symptom: _Symptom) -> Suspect | None:
        """Choose the first faults on the leader, then those on the writer's node or the cluster."""
        earlier, begin_ns, end_ns = symptom.earlier, symptom.begin_ns, symptom.end_ns
        if not earlier:
            return None
        writers = [op.node for op in earlier if is_known_write(op)][-1:]
        chosen = [
            band
            for band in self._bands
            if band.start_ns <= end_ns and band.until_ns(end_ns) >= begin_ns
            if _struck_leader(band)
            or not _victims(band)
            or not set(writers).isdisjoint(_victims(band))
        ]
        chosen.sort(key=lambda band: (not _struck_leader(band), not _is_outage(band)))
        if symptom.wrong and symptom.wrong.f in WATCH_FUNCTIONS:  # it needs no leader
            chosen.sort(key=lambda band: bool(_victims(band)))
        return Suspect(time_ns=end_ns, faults=_listed(chosen)) if chosen else None


def is_stuck(result: Result) -> bool:
    return any(each.reason == "no-progress" for each in (result, *result.checkers.values()))


def suspect_bands(
    suspect: Suspect | None, bands: Sequence[Application]
) -> Iterator[Application]:
    """Yield the suspect's faults that are among ``bands``, starting with the most likely one."""
    for fault in suspect.faults if suspect else ():
        yield from (band for band in bands if fault.op in band.ops)


def _declared_node(anomaly: Anomaly) -> str:
    """Return the only node that the checker blames, or ""."""
    match anomaly.picture:
        case {"node": str(node)}:
            return node
    return ""


def _is_divergence(anomaly: Anomaly) -> bool:
    return kind_id(anomaly.kind) == "divergence"


def _wrong_results(symptoms: Iterable[_Symptom]) -> list[Op]:
    """Return the first distinct ones. A read that misses many writes counts once."""
    by_index = {each.wrong.index: each.wrong for each in symptoms if each.wrong}
    return [by_index[index] for index in sorted(by_index)[:_RESULTS_MAX]]


def _shows(op: Op, value: Any) -> bool:
    if isinstance(op.value, str) and isinstance(value, str):  # it may have been appended
        return re.search(rf"{re.escape(value)}\b", op.value) is not None
    return op.value == value or (isinstance(op.value, list | tuple) and value in op.value)


def _victims(band: Application) -> Sequence[str]:
    """Return no node for a fault of the whole cluster. A compaction's target only requests it."""
    return () if band.fault == "compact" else affected_nodes(band)


def _is_outage(band: Application) -> bool:
    return band.is_crash or band.fault in ("pause", "partition")


def _struck_leader(band: Application) -> bool:
    return not set(band.leaders).isdisjoint(_victims(band))


def _listed(bands: Iterable[Application]) -> tuple[SuspectFault, ...]:
    """Keep the first fault of each kind."""
    faults: dict[str, SuspectFault] = {}
    for band in bands:
        nodes = tuple(_victims(band))
        faults.setdefault(
            band.fault, SuspectFault(fault=band.fault, op=band.ops[0], nodes=nodes)
        )
    return tuple(faults.values())[:_FAULTS_MAX]
