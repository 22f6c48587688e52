"""The checker of the workload ``listing``.

A listing is not a snapshot. It counts as a separate read of each object in its range, at any time
between its first request and its last response. If it omits a common prefix, it has read all objects
below that prefix as missing. If it shows one, at least one of those must have been possibly present.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.model import NIL, Action, as_state
from splitbrain.checkers.linearizable.prepare import Call
from splitbrain.checkers.object_store.accesses import new_call, outcome_text
from splitbrain.checkers.object_store.base import ObjectStoreChecker, reported_anomaly
from splitbrain.checkers.object_store.coverage import RequestTally
from splitbrain.checkers.object_store.etags import wrong_etag
from splitbrain.checkers.object_store.requests import (
    MALFORMED,
    PAGE_MAX,
    ListingRequest,
    error_code,
)
from splitbrain.checkers.object_store.search import ObjectSearch
from splitbrain.checkers.result_text import anomaly_from_steps, because, process_step, show
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import ACKNOWLEDGED, Anomaly, Result, Step
from splitbrain.checkers.workloads.read_after_write import (
    RegisterCalls,
    impossible_reads,
    order_conflict,
)
from splitbrain.errors import BadOperation
from splitbrain.history.history import History
from splitbrain.history.op import Op


@declare_scope("key", prefixes=True)
class ListingChecker(ObjectStoreChecker):
    """Listings reflect the writes and deletions that completed before they began."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        anomalies: list[Anomaly] = []
        tally, search = RequestTally(history), ObjectSearch(budget)
        for key, part in history.by_key().items():
            directory = _Directory(key, part)
            tally.begin_key(part)
            for invoke, end, request in directory.operations:
                tally.add(_exercised_kinds(invoke, end, request), invoke, end)
                if end is not None and error_code(end) == MALFORMED:
                    anomalies.append(reported_anomaly(invoke, end))
                elif end is not None and end.type == "ok" and invoke.f == "list":
                    anomalies += directory.unexpected_entries(invoke, end, request)
                    anomalies += _unsorted(invoke, end)
            for name, register in directory.objects.items():
                anomalies += self._wrong_reads(register, search)
                if anomaly := wrong_etag(register, _etags(name, register)):
                    anomalies.append(anomaly)
        summary = "the listings reflect all completed writes and deletions"
        if self.linearizable:
            summary = "the listings are linearizable for each object"
        return self._result(summary, anomalies, tally, search, options)

    def _wrong_reads(self, register: RegisterCalls, search: ObjectSearch) -> list[Anomaly]:
        anomalies = []
        for read, anomaly in impossible_reads(register):
            if anomaly.write_outcome == ACKNOWLEDGED:
                anomaly = _missed_change(register, read, anomaly)
            anomalies.append(anomaly)
        if anomalies:
            return anomalies
        if conflict := order_conflict(register):
            return [replace(conflict, kind="stale-listing")]
        if self.linearizable and (outcome := search.violation(register.calls)):
            return [search.anomaly(register, register.calls, outcome, "stale-listing")]
        return []


def _exercised_kinds(invoke: Op, end: Op | None, request: ListingRequest) -> list[str]:
    """A listing that fits on one page does not show that pagination works."""
    kinds = request.kinds(invoke.f)
    if request.page_size and end is not None and (end.ext or {}).get("pages") == 1:
        kinds.remove("list-pages")
    if invoke.f == "list" and end and end.type == "ok" and len(_entries(end)) > PAGE_MAX:
        kinds.append("list-large")
    return kinds or [invoke.f]


def _unsorted(invoke: Op, end: Op) -> Iterator[Anomaly]:
    if end.ext and "unsorted" in end.ext:
        first, second = map(show, end.ext["unsorted"])
        line = _listing_step(invoke, end, f"showed {first} before {second}")
        yield anomaly_from_steps("unsorted-listing", [line], invoke, end, key=invoke.key)


def _missed_change(register: RegisterCalls, read: Call, anomaly: Anomaly) -> Anomaly:
    """Distinguish an outdated listing from an overwrite that is not atomic."""
    if read.action[1] is not NIL:
        return replace(anomaly, kind="stale-listing")
    for write in register.possible_writes(read):
        if write.completion is None or write.completion.index > read.begin:
            calls = (register.latest_before(read), write, read)
            conclusion = "the listing overlapped the overwrite, and showed neither version"
            return register.anomaly(
                "unlisted-during-overwrite", calls, conclusion, ACKNOWLEDGED
            )
    return replace(anomaly, kind="unlisted-object")


class _Directory:
    """The operations on one directory, and the calls of each object in it."""

    def __init__(self, key: Any, history: History) -> None:
        self._key = key
        self.operations = [
            (invoke, end, ListingRequest.of(invoke)) for invoke, end in history.invocations()
        ]
        self._names = sorted(
            {name for _, _, request in self.operations for name in request.names}
        )
        calls: dict[str, list[Call]] = defaultdict(list)
        failed_writes: dict[str, dict[Any, Op]] = defaultdict(dict)
        for invoke, end, request in self.operations:
            if end is not None and end.type == "fail":
                for name in request.names:
                    failed_writes[name][request.version] = end
                continue
            for name, action in self._actions(invoke, end, request):
                calls[name].append(new_call(len(calls[name]), invoke, end, action))
        self.objects = {
            name: RegisterCalls(key, calls[name], failed_writes[name], partial(_describe, name))
            for name in self._names
        }

    def _actions(
        self, invoke: Op, end: Op | None, request: ListingRequest
    ) -> Iterator[tuple[str, Action]]:
        if invoke.f != "list":
            for name in request.names:
                yield name, ("write", as_state(request.version))
        elif end is not None and end.type == "ok":
            entries = _entries(end)
            for name in self._names:
                entry = request.entry_for(name)
                if entry is not None and not (request.is_grouped(name) and entry in entries):
                    yield name, ("read", as_state(entries.get(name)))

    def unexpected_entries(
        self, invoke: Op, end: Op, request: ListingRequest
    ) -> Iterator[Anomaly]:
        """Yield an anomaly for each entry that is not a read of an object, or a justified prefix."""
        members = defaultdict(list)
        for name in self._names:
            members[request.entry_for(name)].append(name)
        listing = new_call(0, invoke, end, ())
        for entry, version in _entries(end).items():
            is_prefix = version is None
            steps = [_listing_step(invoke, end, f"showed {show(entry)}")]
            if entry not in members or is_prefix != request.is_grouped(entry):
                steps.append(
                    because("with these parameters, no object is listed as that entry")
                )
                yield anomaly_from_steps(MALFORMED, steps, invoke, end, key=self._key)
                continue
            objects = [self.objects[name] for name in members[entry]]
            if is_prefix and all(each.possible_values(listing) == {NIL} for each in objects):
                for register in objects:
                    deletion = register.latest_before(listing)
                    if deletion is not None:
                        steps.append(register.describe(deletion))
                events = [line.op for line in steps]
                steps.append(because("no object had that prefix during the listing"))
                yield anomaly_from_steps("empty-prefix", steps, invoke, *events, key=self._key)


def _entries(end: Op) -> dict[str, int | None]:
    try:
        return dict(msgspec.convert(end.value, list[tuple[str, int | None]]))
    except msgspec.ValidationError as error:
        raise BadOperation(end, f"invalid listing: {error}") from None


def _etags(name: str, register: RegisterCalls) -> Iterator[tuple[Call, str]]:
    if name.endswith("/"):  # its versions are indistinguishable
        return
    for call in register.calls:
        etag = (call.last.ext or {}).get("etags", {}).get(name)
        if etag is not None:
            yield call, etag


def _listing_step(invoke: Op, end: Op, action: str) -> Step:
    parameters = [f"{name} {show(value)}" for name, value in (invoke.value or {}).items()]
    if parameters:
        action = f"with {', '.join(parameters)} {action}"
    return process_step(end, action, request="listing")


def _describe(name: str, call: Call) -> Step:
    version = call.action[1]
    subject = show(name) if version is NIL else f"version {version} of {show(name)}"
    if call.invoke.f == "list":
        verb = "omitted" if version is NIL else "showed"
        return _listing_step(call.invoke, call.last, f"{verb} {subject}")
    return process_step(call.last, f"of {subject} {outcome_text(call)}", request=call.invoke.f)
