"""Check that a lease which is renewed in time does not expire.

The value of ``grant-short`` is the number of seconds for which the lease must exist after the
invocation of the grant, or of a ``renew-short`` that completes in time. Once a renewal is late, the
lease may expire at any moment, even if later renewals succeed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from splitbrain.checkers.result_text import anomaly_from_steps, because, process_step
from splitbrain.checkers.verdict import Anomaly
from splitbrain.checkers.workloads.lease_order import BEGIN, DEADLINE, Call
from splitbrain.errors import BadOperation

TIMED_FUNCTIONS: Final = ("grant-short", "renew-short")
NO_RENEWAL: Final = "no-renewal"
"""The error of a ``grant-short`` whose client cannot renew leases."""


def early_expiry(calls: Sequence[Call]) -> Anomaly | None:
    """Check the calls of one lease. Those that failed have found that it does not exist."""
    for call in calls:
        if call.invoke.f not in TIMED_FUNCTIONS:
            raise BadOperation(call.invoke, "a short lease supports only renew-short")
    succeeded = sorted((call for call in calls if call.last.type == "ok"), key=DEADLINE)
    grant = next((call for call in succeeded if call.invoke.f == "grant-short"), None)
    if grant is None:
        return None
    seconds = grant.invoke.value
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise BadOperation(grant.invoke, "the value of grant-short must be a number of seconds")
    rejected = [c for c in calls if c.last.type == "fail" and BEGIN(c) > grant.deadline]
    gone = min(rejected, key=DEADLINE, default=None)
    if gone is None:
        return None
    earlier = [call for call in succeeded if call.deadline < gone.deadline]
    latest = _last_timely(grant, earlier)
    if gone.last.time_ns >= latest.invoke.time_ns + seconds * 1e9:
        return None
    steps = [process_step(grant.last, f"granted the lease for at least {seconds:g} s")]
    if latest is not grant:
        steps.append(process_step(latest.last, "renewed it, and no renewal had been late"))
    steps += [
        process_step(gone.last, "found that the lease does not exist"),
        because("a lease that is renewed in time must not expire"),
    ]
    events = {call.last.index: call.last for call in (grant, latest, gone)}.values()
    return anomaly_from_steps(
        "lost-lease",
        steps,
        *events,
        key=grant.invoke.key,
        noun="lease",
        culprit=gone.last.index,
    )


def has_lapsed(calls: Sequence[Call], end_ns: int) -> bool:
    """Whether a lease was renewed for a while, but not in time until ``end_ns``."""
    succeeded = sorted((call for call in calls if call.last.type == "ok"), key=DEADLINE)
    grant = next((call for call in succeeded if call.invoke.f == "grant-short"), None)
    if grant is None or len(calls) == 1:
        return False
    expiry_ns: float = _last_timely(grant, succeeded).invoke.time_ns + grant.invoke.value * 1e9
    return expiry_ns < end_ns


def _last_timely(grant: Call, succeeded: Sequence[Call]) -> Call:
    latest = grant
    for call in succeeded:
        expiry_ns = latest.invoke.time_ns + grant.invoke.value * 1e9
        if call.last.time_ns < expiry_ns and BEGIN(call) > BEGIN(latest):
            latest = call
    return latest
