"""What the faults of requests and replies do to the single call that has triggered them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.triggers.call_actions import CALL_FAULTS, action_of, describe
from splitbrain.nemesis.triggers.call_points import AFTER
from splitbrain.nemesis.triggers.events import is_request

if TYPE_CHECKING:
    from splitbrain.nemesis.triggers.call_events import Hold

_STALL_T: Final = 2.5
"""For how many election timeouts a call is withheld, so that its caller may give up."""
_STALL_S_MAX: Final = 30.0


def side_problem(fault: str, point: str) -> str | None:
    """Return why a fault cannot wait for this side of a call, or None if it can."""
    side = CALL_FAULTS.get(fault)
    if side is None or not is_request(point) or point.startswith(side):
        return None
    reason = "there is no reply yet" if side == AFTER else "the request has arrived"
    return (
        f"{fault} cannot wait for '{point}', because {reason} at that point. Use {side}-request"
    )


def is_targeted(
    targets: Sequence[str], callers: Sequence[str], callees: Sequence[str], known: Sequence[str]
) -> bool:
    """Whether a fault's targets include the calls between two ends. Roles include all calls.

    Args:
        known: the names of all nodes and services.

    >>> is_targeted(["web/db"], ["web-1", "web"], ["queue-1", "queue"], ["web", "db", "queue"])
    False
    """
    names = {*callers, *callees, *(f"{a}/{b}" for a in callers for b in callees)}
    for target in targets:
        name = target.partition(":")[0]
        is_role = name.partition("/")[0] not in known
        if is_role or name in names:
            return True
    return not targets


async def strike_call(injection: Injection, hold: Hold, election_s: float) -> Sequence[Proof]:
    """Apply a fault to a held call. The fault is over when this returns."""
    caller, callee = hold.services
    is_between_services = caller not in (hold.caller, callee)
    injection.targets = (f"{caller}/{callee}" if is_between_services else caller,)
    fault, parameters = injection.fault, injection.parameters
    parameters.pop("share", None)
    stall_s = min(_STALL_T * election_s, _STALL_S_MAX)
    action = action_of(fault, stall_s)
    if not action.hold_s:
        stalls = parameters.get("ending") == "stall"
        action = replace(
            action, hold_s=stall_s if stalls else parameters.get("after_ms", 0) / 1000
        )
    target = f"{hold.caller}->{hold.callee}"
    if action.ending == "error" and not hold.accepts_error:
        observed = "only calls of HTTP and gRPC can be answered with an error"
        return [Proof(target=target, effective=False, observed=observed)]
    hold.extend(action.hold_s + _STALL_S_MAX)
    await asyncio.sleep(action.hold_s)  # other faults may hold the same call for longer
    was_held = hold.is_active
    hold.end(action)
    observed = describe(action, CALL_FAULTS[fault]) if was_held else ""
    return [Proof(target=target, effective=was_held, observed=observed)]


class _SingleCallFault(FaultInjector):
    """A fault that has no effect other than ``strike_call``."""

    scheduled_only = True
    optional_parameters = ("after_ms", "ending")

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        starts = [fault for fault in spec.schedule if fault.f == f"start-{cls.name}"]
        for start in starts:
            at = start.parameters.get("at")
            points = at if at and isinstance(at, list | tuple) else [at]
            if not all(is_request(str(point)) for point in points):
                side = CALL_FAULTS[cls.name]
                return f"must wait for a call. Set its parameter at to {side}-request(PATTERN)"
        return None


class DroppedRequest(_SingleCallFault):
    """Resets the connection of the call that triggers it, before the request arrives."""

    name = "dropped-request"
    description = "Drops the request of one call between services."
    legend = "request dropped"
    wording = FaultWording(
        "dropped request", ("a call {calls} was dropped", "a call was dropped")
    )


class RejectedRequest(_SingleCallFault):
    """Answers the call that triggers it with an error, before the request arrives."""

    name = "rejected-request"
    description = "Answers one call between services with an error, without executing it."
    legend = "request rejected"
    wording = FaultWording(
        "rejected request",
        (
            "a call {calls} got an error and was not executed",
            "a call got an error and was not executed",
        ),
    )


class ErrorReply(_SingleCallFault):
    """Replaces the reply to the call that triggers it with an error."""

    name = "error-reply"
    description = "Answers one call between services with an error, after executing it."
    legend = "reply replaced with an error"
    wording = FaultWording(
        "error reply",
        (
            "a call {calls} was executed, but got an error",
            "a call was executed, but got an error",
        ),
        plural="error replies",
    )
