"""What the faults of requests and replies do to the single call that has triggered them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.events import is_request

if TYPE_CHECKING:
    from splitbrain.nemesis.call_events import Hold

CALL_FAULTS: Final = {
    "lost-reply": "after-request",
    "late-request": "before-request",
    "dropped-request": "before-request",
}
"""The faults that affect a single call, each with the event at which it can do so."""

_STALL_T: Final = 2.5
"""For how many election timeouts a call is withheld, so that its caller may give up."""
_STALL_S_MAX: Final = 30.0


def side_problem(fault: str, point: str) -> str | None:
    """Return why a fault cannot wait for this side of a call, or None if it can."""
    event = CALL_FAULTS.get(fault)
    if event is None or not is_request(point) or point.startswith(event):
        return None
    reason = "there is no reply yet" if fault == "lost-reply" else "the request has arrived"
    return f"{fault} cannot wait for '{point}', because {reason} at that point. Use {event}"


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
    named = [it.partition(":")[0] for it in targets]
    return not named or any(it in names or it.partition("/")[0] not in known for it in named)


async def strike_call(injection: Injection, hold: Hold, election_s: float) -> Sequence[Proof]:
    """Lose or delay a held call. The fault is over when this returns."""
    caller, callee = hold.services
    is_between_services = caller not in (hold.caller, callee)
    injection.targets = (f"{caller}/{callee}" if is_between_services else caller,)
    parameters, is_late = injection.parameters, injection.fault == "late-request"
    parameters.pop("share", None)
    stalls = is_late or parameters.get("ending") == "stall"
    stall_s = min(_STALL_T * election_s, _STALL_S_MAX)
    held_s = stall_s if stalls else parameters.get("after_ms", 0) / 1000
    hold.extend(held_s + _STALL_S_MAX)
    await asyncio.sleep(held_s)
    was_held = hold.is_active
    hold.end(drop=not is_late)
    part = "reply" if injection.fault == "lost-reply" else "request"
    duration = f" for {held_s:g} s" if held_s else ""
    ending = "forwarded it" if is_late else "reset the connection"
    observed = f"the proxy held the {part}{duration}, and then {ending}"
    target = f"{hold.caller}->{hold.callee}"
    return [Proof(target=target, effective=was_held, observed=observed if was_held else "")]


class DroppedRequest(FaultInjector):
    """Resets the connection of the call that triggers it, before the request arrives."""

    name = "dropped-request"
    description = "Drops the request of one call between services."
    legend = "request dropped"
    scheduled_only = True

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        for start in (it for it in spec.schedule if it.f == f"start-{cls.name}"):
            at = start.parameters.get("at")
            points = at if at and isinstance(at, list | tuple) else [at]
            if not all(is_request(str(point)) for point in points):
                return "must wait for a call. Set its parameter at to before-request(PATTERN)"
        return None
