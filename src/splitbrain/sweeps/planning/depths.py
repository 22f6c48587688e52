"""Assigns each attempt to a depth. It does no I/O.

writes   the most damaging faults at each call of the test that may write, the loss of each
         notification, a long stall at each write of background work, races with workers, outages,
         cut downloads, restarts between actions and at one write of each link, and each order of a
         race with one preemption
calls    every fault at every call of the test, and the other orders
full     also second faults, and faults during the startup and within SQLite's commits
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from splitbrain.nemesis.triggers.call_points import BEFORE, CallPoint
from splitbrain.substrates.proxy.files import SQLITE_STEP
from splitbrain.sweeps.calls import (
    CUT_REPLY,
    DISK_FAULTS,
    GRACEFUL_STOP,
    OUTAGES,
    OVERTAKE,
    REDELIVERY,
    REPLICA_LAG,
    SERVER_RESTART,
    SQLITE_BUSY,
    UNPARSED,
    WEBHOOK_REDELIVERY,
    FaultStep,
    Observed,
)

WRITES, CALLS, FULL = range(3)
"""Positions in ``results.sweeps.DEPTHS``."""

EARLY_OCCURRENCES: Final = 2
"""Later occurrences of a call count as repetitions."""
_DAMAGING: Final = ("lost-reply", "kill", "callee-kill", "error-reply", "dropped-request")
_AT_EARLY_CALLS: Final = (REPLICA_LAG, SQLITE_BUSY, REDELIVERY, WEBHOOK_REDELIVERY, *OUTAGES)
_SUBSTITUTES: Final = 2
"""How many other faults a write gets at the first depth, if no damaging one has been chosen."""


def depths_of(
    steps: Sequence[FaultStep],
    call: Observed,
    *,
    early_kills: Collection[CallPoint],
    warm_restarts: Collection[CallPoint],
    long_stall: str,
) -> list[int]:
    """Return the depth of each first fault at a call.

    Args:
        early_kills: the result of ``points_around_one_way_writes``.
        warm_restarts: the result of ``decisions.warm_restarts``.
        long_stall: the fault that outlasts the leases of the caller's background work, or "".
    """
    if call.is_startup or call.protocol == SQLITE_STEP:
        return [FULL] * len(steps)
    shallow = []
    if call.is_possible_write:
        damaging = [step for step in steps if step.fault in _DAMAGING]
        shallow = damaging or list(steps[:_SUBSTITUTES])
        shallow += [step for step in steps if step.fault in ("rejected-request", OVERTAKE)]
        if not call.is_idle:
            shallow += [step for step in steps if step.fault == GRACEFUL_STOP]
    if call.point.occurrence <= EARLY_OCCURRENCES:
        if call.is_background and call.has_effect and not call.is_poll:
            shallow += [step for step in steps if step.fault == long_stall]
        shallow += [step for step in steps if step.fault in _AT_EARLY_CALLS]
    if call.point.occurrence == 1 and not (call.writes or call.is_idle):  # a download
        shallow += [step for step in steps if step.fault == CUT_REPLY]
    is_delivery = call.protocol == "amqp" and call.name.signature.startswith("deliver ")
    if is_delivery or call.before in warm_restarts:  # a message may not be persistent
        shallow += [step for step in steps if step.fault == SERVER_RESTART]
    if _is_notification(call):
        shallow += [step for step in steps if step.fault == "lost-reply"]
    shallow += [step for step in steps if step.fault == "kill" and step.point in early_kills]
    shallow += [step for step in steps if step.fault in DISK_FAULTS]
    return [WRITES if step in shallow else CALLS for step in steps]


def _is_notification(call: Observed) -> bool:
    """Whether a call is a message to a subscriber, which is lost together with its connection."""
    verb = call.name.signature.partition(" ")[0]
    return call.protocol in ("postgres", "redis") and verb in (
        "notification",
        "message",
        "invalidate",
    )


def is_one_way(call: Observed) -> bool:
    """Whether a call of the test gets no reply, so that its caller cannot be killed at one."""
    has_no_reply = not call.has_reply or (call.protocol in UNPARSED and not call.outcome)
    return has_no_reply and not call.is_idle


def points_around_one_way_writes(calls: Sequence[Observed]) -> set[CallPoint]:
    """Return the points at which a kill directly precedes or follows a write without a reply."""
    points, writers = set(), set()
    for call in calls:
        if call.is_idle or call.before is None:
            continue
        is_write = is_one_way(call) and call.is_possible_write
        if is_write or call.node in writers:
            points.add(call.before)
        if call.node in writers and call.is_poll:  # faults strike the first poll
            points.add(CallPoint(BEFORE, call.name, "", 1))
        if is_write:
            writers.add(call.node)
        else:
            writers.discard(call.node)
    return points
