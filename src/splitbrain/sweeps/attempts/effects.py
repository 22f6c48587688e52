"""Decides whether a call with a fault took effect, from the results that were seen. It does no I/O.

The proxy sees a reply even if the caller does not. The answer only explains a verdict.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from splitbrain.nemesis.triggers.call_points import BEFORE
from splitbrain.results.call_effects import CallEffect
from splitbrain.substrates.proxy.files import FILE
from splitbrain.sweeps.calls import (
    CLIENT,
    CRASHES,
    FAULT_SIDES,
    GRACEFUL_STOP,
    OVERTAKE,
    REPLICA_LAG,
    SHUTDOWNS,
    SQLITE_BUSY,
    STORAGE_FAULTS,
    UNPARSED,
    WEBHOOK_REDELIVERY,
    Observed,
)

_FORWARDED: Final = (
    "late-request",
    "pause",
    "silent-partition",
    OVERTAKE,
    REPLICA_LAG,
    WEBHOOK_REDELIVERY,
)


def effect_of(call: Observed, all_calls: Sequence[Observed]) -> CallEffect:
    """Return the effect of a call itself, regardless of any retry."""
    if _is_withheld(call):
        return CallEffect.NOT_EXECUTED
    if not call.outcome:
        return CallEffect.NO_RESULT
    if call.protocol in UNPARSED:
        return CallEffect.UNPARSED
    if call.outcome == "error":
        return CallEffect.UNCLEAR_RESULT if call.may_write else CallEffect.FAILED
    return _file_effect(call) if call.is_file else _executed_effect(call, all_calls)


def has_changed_nothing(calls: Sequence[Observed], programs: Collection[str]) -> bool:
    """Whether these calls have certainly stored nothing, other than in the memory of a program."""
    harmless = (
        CallEffect.NOT_EXECUTED,
        CallEffect.FAILED,
        CallEffect.UNCHANGED,
        CallEffect.ROLLED_BACK,
    )
    for call in calls:
        is_own_request = call.node == CLIENT and call.target in programs
        if call.is_idle or is_own_request or not call.is_possible_write:
            continue
        if call.is_file or effect_of(call, calls) not in harmless:
            return False
    return True


def _is_withheld(call: Observed) -> bool:
    if call.fault in CRASHES:
        return not call.outcome
    if call.fault in SHUTDOWNS:
        return call.is_withdrawn
    is_forwarded = call.fault in _FORWARDED or (call.is_file and call.fault != SQLITE_BUSY)
    return FAULT_SIDES.get(call.fault) == BEFORE and not is_forwarded


def _file_effect(call: Observed) -> CallEffect:
    if call.fault not in ("kill", GRACEFUL_STOP):
        return CallEffect.UNCLEAR_DISK
    return CallEffect.SUCCEEDED if call.protocol == FILE else CallEffect.UNCLEAR_COMMIT


def _executed_effect(call: Observed, all_calls: Sequence[Observed]) -> CallEffect:
    if call.fault in STORAGE_FAULTS:
        return CallEffect.UNCLEAR_DISK
    if call.details.role == "change":
        return _transaction_effect(call, all_calls)
    if not call.is_possible_write:
        return CallEffect.UNCHANGED
    is_redirected_or_queued = call.protocol == "http" and call.status.startswith(("202", "3"))
    is_success = call.outcome == "data" or call.status == "OK"
    if call.writes and is_success and not is_redirected_or_queued:
        return CallEffect.SUCCEEDED
    return CallEffect.UNCLEAR_RESULT


def _transaction_effect(change: Observed, all_calls: Sequence[Observed]) -> CallEffect:
    """A transaction is rolled back unless its server receives something that may commit it."""
    transaction = (change.protocol, change.details.transaction)
    roles = {
        call.details.role
        for call in all_calls
        if (call.protocol, call.details.transaction) == transaction and not _is_withheld(call)
    }
    if "commit" in roles:
        return CallEffect.COMMITTED
    return CallEffect.UNCLEAR_COMMIT if "possible commit" in roles else CallEffect.ROLLED_BACK
