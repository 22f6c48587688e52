"""The checker of the workload ``objects``.

A lost or stale version also makes conditions look wrong. An object with an impossible read is
therefore not examined for other anomalies.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.prepare import Call, Calls, renumbered
from splitbrain.checkers.object_store.accesses import ObjectCalls
from splitbrain.checkers.object_store.base import ObjectStoreChecker, reported_anomaly
from splitbrain.checkers.object_store.conditions import IGNORED, Conditions, two_winners
from splitbrain.checkers.object_store.coverage import RequestTally
from splitbrain.checkers.object_store.etags import wrong_etag
from splitbrain.checkers.object_store.requests import (
    CORRUPT,
    DESTRUCTIVE_UPLOAD,
    MISSING_COPY,
    error_code,
)
from splitbrain.checkers.object_store.search import ObjectSearch
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.checkers.workloads.read_after_write import impossible_reads, order_conflict
from splitbrain.history.history import History


@declare_scope("key", prefixes=True)
class ObjectsChecker(ObjectStoreChecker):
    """Reads return intact, current objects, and conditions decide whether requests succeed."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        anomalies: list[Anomaly] = []
        tally, search = RequestTally(history), ObjectSearch(budget)
        readable = []
        for key, part in history.by_key().items():
            calls = ObjectCalls(key, part)
            tally.begin_key(part)
            for invoke, end in part.invocations():
                tally.add(calls.requests[invoke.index].kinds(invoke.f), invoke, end)
                if end is not None and error_code(end) in (
                    CORRUPT,
                    MISSING_COPY,
                    DESTRUCTIVE_UPLOAD,
                ):
                    anomalies.append(reported_anomaly(invoke, end))
            for write in _read_back(calls):
                tally.add_read_back(calls.requests[write.begin].kinds(write.invoke.f))
            if anomaly := wrong_etag(calls, _etags(calls)):
                anomalies.append(anomaly)
            wrong_reads = [anomaly for _, anomaly in impossible_reads(calls)]
            anomalies += wrong_reads
            if not wrong_reads:
                readable.append(calls)
        conditions = Conditions(readable)
        for calls in readable:
            anomalies += conditions.anomalies(calls)
            if self.linearizable:
                anomaly = _not_atomic(calls, conditions, search)
            else:
                anomaly = _not_ordered(calls)
            if anomaly is not None:
                anomalies.append(anomaly)
        guarantee = "linearizable" if self.linearizable else "read-after-write consistent"
        summary = f"the objects are intact and {guarantee}"
        return self._result(summary, anomalies, tally, search, options)


def _read_back(calls: ObjectCalls) -> list[Call]:
    """Return the writes whose whole body a client has verified."""
    versions = {
        read.last.value
        for read in calls.observers
        if read.last.type == "ok" and calls.method(read) in ("get", "copy-from")
    }
    return [write for write in calls.writes if write.action[1] in versions]


def _etags(calls: ObjectCalls) -> Iterator[tuple[Call, str]]:
    for call in calls.calls:
        etag = (call.last.ext or {}).get("etag")
        if etag is not None:
            yield call, etag


def _not_ordered(calls: ObjectCalls) -> Anomaly | None:
    conflict = order_conflict(calls)
    if conflict and any(calls.history.at(index).type == "fail" for index in conflict.ops):
        return replace(conflict, kind="wrong-rejection", write_outcome=None)
    return conflict


def _not_atomic(
    calls: ObjectCalls, conditions: Conditions, search: ObjectSearch
) -> Anomaly | None:
    """Search for a linearization. If there is none, find out which requests prevent it."""
    atomic = conditions.atomic_calls(calls)
    outcome = search.violation(atomic)
    if outcome is None:
        return None
    plain = _without_rejections(calls.calls)
    if plain_outcome := search.violation(plain):
        return search.anomaly(calls, plain, plain_outcome)
    culprit = None
    exempt: list[str] = []
    # Exempt one suspect after another until the search succeeds. If it never does, writes race.
    for method in (*reversed(conditions.never_rejected), ""):
        accepted = _without_rejections(conditions.atomic_calls(calls, exempt))
        violation = search.violation(accepted)
        if violation is None:
            break
        culprit = IGNORED.get(method, "condition-race"), accepted, violation
        exempt.append(method)
    if culprit is None:
        return search.anomaly(calls, atomic, outcome, "wrong-rejection")
    kind, accepted, violation = culprit
    return two_winners(calls, accepted, kind) or search.anomaly(
        calls, accepted, violation, kind
    )


def _without_rejections(calls: Calls) -> Calls:
    return renumbered(call for call in calls if call.last.type != "fail")
