"""Check that leases and their keys are linearizable. ``lease_renewal`` checks the short leases.

The key of an operation is a lease, which is granted at most once. ``put`` creates a key that is
attached to the lease, and ``detach`` creates one and then overwrites it without the lease. Their
value is the key's unique number. ``read`` returns the numbers of all these keys that exist. The other
operations fail with ``no-lease`` before the grant and after the revocation.

These rules explain the common anomalies, and ``lease_order`` finds all others:

- Once a lease is known to be gone, it accepts nothing, and no read returns an attached key.
- Until a revocation may have begun, the lease and its keys exist.
- A detached key exists forever.
- A read returns only keys that may have been written, and each only once.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import successful_reads
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    because,
    name_list,
    process_step,
    result,
    unknown_function,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import Anomaly, Observation, Result
from splitbrain.checkers.workloads.lease_order import (
    BEGIN,
    DEADLINE,
    Call,
    Window,
    contradiction,
)
from splitbrain.checkers.workloads.lease_renewal import (
    NO_RENEWAL,
    TIMED_FUNCTIONS,
    early_expiry,
    has_lapsed,
)
from splitbrain.errors import BadOperation
from splitbrain.history.history import History
from splitbrain.history.op import Op

FUNCTIONS: Final = ("grant", "put", "detach", "revoke", "read")
NO_LEASE: Final = "no-lease"

_WRITES: Final = ("put", "detach")
_ACTIONS: Final = {
    "grant": ("granted the lease", "grant the lease"),
    "put": ("attached key {} to the lease", "attach key {} to the lease"),
    "detach": ("detached key {} from the lease", "write and detach key {}"),
    "revoke": ("revoked the lease", "revoke the lease"),
}
"""The text for an operation that succeeded, and for one that was only attempted."""
_NOT_REVOKED: Final = "the lease had not been revoked, and could not have expired"
_NO_RENEWALS: Final = Observation(
    subject="lease renewals",
    expected=1,
    observed=0,
    problem="no lease was renewed, because the client has no method renew_lease",
    reason=None,
)
_LATE_RENEWAL: Final = Observation(
    subject="timely renewals",
    expected=1,
    observed=0,
    problem="a fault or a pause of the clients delayed a renewal, so that lease was allowed to expire",
    reason=None,
)


def found_no_lease(op: Op) -> bool:
    return op.type == "fail" and (op.error or "").partition(":")[0] == NO_LEASE


@declare_scope("key")
class LeasedKeysChecker:
    """The keys of a lease exist until it is revoked, and no longer."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        leases: dict[Any, list[Call]] = {}
        reads, cannot_renew, last_timed_ns = 0, False, 0
        for invoke, end in history.invocations():
            if invoke.f not in (*FUNCTIONS, *TIMED_FUNCTIONS):
                raise unknown_function(invoke, "a lease", (*FUNCTIONS, *TIMED_FUNCTIONS))
            cannot_renew |= end is not None and (end.error or "").startswith(NO_RENEWAL)
            if invoke.f in TIMED_FUNCTIONS:
                last_timed_ns = invoke.time_ns
            calls = leases.setdefault(invoke.key, [])
            if end is None or end.type == "info":
                calls.append(Call(invoke, end or invoke))
            elif end.type == "ok" or found_no_lease(end):
                calls.append(Call(invoke, end, end.index))
                reads += invoke.f == "read" and end.type == "ok"
        first_anomalies = list(map(_first_anomaly, leases.values()))
        observations = [successful_reads(reads)]
        if cannot_renew:
            observations.append(_NO_RENEWALS)
        if any(has_lapsed(calls, last_timed_ns) for calls in leases.values()):
            observations.append(_LATE_RENEWAL)
        return result(
            "leased-keys",
            [anomaly for anomaly in first_anomalies if anomaly is not None],
            {"leases": len(leases), "reads": reads},
            "keys existed exactly as long as their leases",
            observations=observations,
        )


def _first_anomaly(calls: Sequence[Call]) -> Anomaly | None:
    if any(call.invoke.f in TIMED_FUNCTIONS for call in calls):
        return early_expiry(calls)
    return next(_Lease(calls).anomalies(), None)


class _Lease:
    """The calls of one lease, in the order of their invocations.

    Attributes:
        _proof: the first completion that shows that the lease was granted. The grant may have taken
            effect just before it, which explains all earlier rejections and empty reads.
        _revocation: the only one that can have succeeded. Of the unknown ones, the first allows most.
        _gone: the first completion that shows that the lease was revoked.
        _sightings: for each key, the first completion that shows that it was written.
    """

    def __init__(self, calls: Sequence[Call]) -> None:
        possible = [call for call in calls if call.last.type != "fail"]
        _reject_repetitions(possible)
        succeeded = sorted((call for call in calls if call.last.type == "ok"), key=DEADLINE)
        self._changes = [call for call in succeeded if call.invoke.f not in ("read", "grant")]
        self._grant = next((call for call in possible if call.invoke.f == "grant"), None)
        self._writes = {c.invoke.value: c for c in possible if c.invoke.f in _WRITES}
        self._proof = next((c for c in succeeded if c.invoke.f != "read" or c.last.value), None)
        granted_at = self._proof.deadline if self._proof else math.inf
        self._reads = [
            call
            for call in succeeded
            if call.invoke.f == "read" and (call.last.value or BEGIN(call) > granted_at)
        ]
        revocations = [call for call in possible if call.invoke.f == "revoke"]
        self._revocation = min(revocations, key=DEADLINE, default=None)
        self._exists_until = BEGIN(self._revocation) if self._revocation else math.inf
        rejections = [c for c in calls if c.last.type == "fail" and BEGIN(c) > granted_at]
        self._gone = min(rejections + revocations, key=DEADLINE, default=None)
        self._sightings: dict[Any, Call] = {}
        for call in succeeded:
            numbers = [call.invoke.value] if call.invoke.f in _WRITES else []
            for number in call.last.value if call.invoke.f == "read" else numbers:
                self._sightings.setdefault(number, call)

    def anomalies(self) -> Iterator[Anomaly]:
        """Yield anomalies. Each check requires that the earlier ones have found none."""
        if self._proof is None:
            return
        if self._gone and self._gone.deadline < self._exists_until:
            yield _anomaly("lost-lease", [self._proof], self._gone, _NOT_REVOKED)
        for read in self._reads:
            yield from self._extra_keys(read)
            yield from self._missing_keys(read)
        if self._grant is None or BEGIN(self._grant) > self._proof.deadline:
            yield _anomaly("phantom-element", [], self._proof, "the lease had not been granted")
        yield from self._late_changes()
        writes = {number: self._writes[number] for number in self._sightings}
        window = None
        if self._revocation and self._gone:
            window = Window.between([self._revocation, *writes.values()], [self._gone])
        if calls := contradiction(self._reads, writes, window):
            *others, last = sorted(calls, key=lambda call: call.last.index)
            reason = "no order of these operations is consistent with their results and timing"
            yield _anomaly("not-linearizable", others, last, reason, _disputed_keys(calls))

    def _late_changes(self) -> Iterator[Anomaly]:
        gone = self._gone
        for call in self._changes:
            if self._revocation and call.invoke.f == "revoke" and call is not self._revocation:
                reason = "a lease can be revoked only once"
                yield _anomaly("revoked-key", [self._revocation], call, reason)
            elif gone and BEGIN(call) > gone.deadline:
                yield _anomaly(
                    "revoked-key", [gone], call, "a revoked lease must reject new keys"
                )

    def _extra_keys(self, read: Call) -> Iterator[Anomaly]:
        gone = self._gone
        for number, count in Counter(read.last.value).items():
            write = self._writes.get(number)
            if write is None or BEGIN(write) > read.deadline:
                reason = "no write of that key could have taken effect"
                yield _anomaly("phantom-element", [], read, reason, [number])
            elif count > 1:
                reason = f"the read returned that key {count} times"
                yield _anomaly("duplicate-element", [], read, reason, [number])
            elif gone and gone.deadline < BEGIN(read if write.invoke.f == "put" else write):
                reason = "the keys of a lease must be deleted together with it"
                if BEGIN(write) > gone.deadline:
                    reason = "a revoked lease must reject new keys"
                yield _anomaly("revoked-key", [write, gone], read, reason, [number])

    def _missing_keys(self, read: Call) -> Iterator[Anomaly]:
        for number in sorted(
            self._sightings.keys() & self._writes.keys() - set(read.last.value)
        ):
            write, sighting = self._writes[number], self._sightings[number]
            if write.invoke.f == "detach" and write.deadline < BEGIN(read):
                reason = "a detached key must outlive its former lease"
                yield _anomaly("lost-lease", [write], read, reason, [number])
            elif sighting.deadline < BEGIN(read) and read.deadline < self._exists_until:
                earlier = write if write.deadline < BEGIN(read) else sighting
                yield _anomaly("lost-lease", [earlier], read, _NOT_REVOKED, [number])


def _reject_repetitions(calls: Sequence[Call]) -> None:
    seen = set()
    for call in calls:
        op = call.invoke
        if op.f == "grant" or op.f in _WRITES:
            subject = (
                "the lease is granted" if op.f == "grant" else f"key {op.value} is written"
            )
            if subject in seen:
                raise BadOperation(op, f"{subject} twice. Use a new number each time")
            seen.add(subject)


def _disputed_keys(calls: Collection[Call]) -> list[Any]:
    """Return the keys that the calls write, and those that only some of the reads returned."""
    results = [set(call.last.value) for call in calls if call.invoke.f == "read"]
    written = {call.invoke.value for call in calls if call.invoke.f in _WRITES}
    return sorted(written | (set.union(*results) - set.intersection(*results)))


def _action(call: Call, numbers: Sequence[Any]) -> str:
    """Describe a call. For a read, state which of the given keys it returned."""
    end = call.last
    if found_no_lease(end):
        return "found that the lease does not exist"
    if end.f != "read":
        done, attempted = _ACTIONS[end.f]
        text = done if end.type == "ok" else f"tried to {attempted}, with an unknown outcome"
        return text.format(call.invoke.value)
    found = [str(number) for number in numbers or end.value if number in end.value]
    missed = [str(number) for number in numbers if number not in end.value]
    clauses = [
        f"{verb} {'keys' if len(names) > 1 else 'key'} {name_list(names)}"
        for verb, names in (("read", found), ("did not find", missed))
        if names
    ]
    return ", but ".join(clauses) or "found no keys"


def _anomaly(
    kind: str, context: Sequence[Call], wrong: Call, reason: str, numbers: Sequence[Any] = ()
) -> Anomaly:
    calls = [*context, wrong]
    steps = [
        *(process_step(call.last, _action(call, numbers)) for call in calls),
        because(reason),
    ]
    events = [call.last for call in calls]
    return anomaly_from_steps(
        kind, steps, *events, key=wrong.invoke.key, noun="lease", culprit=wrong.last.index
    )
