"""What each fault does to a call that the proxy holds, in runs and in sweeps."""

from __future__ import annotations

from typing import Final, NamedTuple

from splitbrain.nemesis.triggers.call_points import AFTER, BEFORE, PROXY_SIDES
from splitbrain.substrates.proxy import Action, Flow, LinkState
from splitbrain.substrates.proxy.protocols.base import (
    CUT,
    DEADLOCK,
    READ_ONLY,
    SERIALIZATION_FAILURE,
)


class InjectedError(NamedTuple):
    """The side of the request on which an error strikes, and its name in ``HeldCall.errors``."""

    side: str
    name: str


CALL_FAULTS: Final = {
    "lost-reply": AFTER,
    "error-reply": AFTER,
    "dropped-request": BEFORE,
    "rejected-request": BEFORE,
    "late-request": BEFORE,
}
"""The faults that affect a single call, each with the side of the request on which it does so."""
ERROR_FAULTS: Final = {
    "error-reply": InjectedError(AFTER, "503"),
    "rejected-request": InjectedError(BEFORE, "503"),
    "rate-limit": InjectedError(BEFORE, "429"),
    "error-500": InjectedError(AFTER, "500"),
    "rejected-500": InjectedError(BEFORE, "500"),
    "error-504": InjectedError(AFTER, "504"),
    "rejected-504": InjectedError(BEFORE, "504"),
    "cut-reply": InjectedError(AFTER, CUT),
    "deadlock": InjectedError(BEFORE, DEADLOCK),
    "serialization-failure": InjectedError(BEFORE, SERIALIZATION_FAILURE),
    "read-only": InjectedError(BEFORE, READ_ONLY),
}
"""The faults that answer a call with an error. Ordinary runs have only those in ``CALL_FAULTS``."""
FORWARD: Final = Action()

_SILENT: Final = LinkState(forward=Flow(hold=True), backward=Flow(hold=True))
_ENDINGS: Final = {
    "forward": "forwarded it",
    "reset": "reset the connection",
    "error": "answered with an error",
}


def action_of(fault: str, stall_s: float, links: tuple[str, ...] = ()) -> Action:
    """Return the action of a fault. ``links`` are the links that a partition cuts."""
    if fault in ERROR_FAULTS:
        return Action(ending="error", error=ERROR_FAULTS[fault].name)
    actions = {
        "lost-reply": Action(ending="reset"),
        "dropped-request": Action(ending="reset"),
        "late-request": Action(hold_s=stall_s),
        "partition": Action(
            hold_s=stall_s, ending="reset", cuts=links, cut_state=LinkState(reset=True)
        ),
        "silent-partition": Action(hold_s=stall_s, cuts=links, cut_state=_SILENT),
    }
    return actions[fault]


def describe(action: Action, side: str) -> str:
    """Return the evidence of an action that has been performed.

    >>> describe(action_of("late-request", 3), BEFORE)
    'the proxy held the request for 3 s, and then forwarded it'
    """
    held = f"the proxy held the {PROXY_SIDES[side]}"
    if action.cuts:
        verb = "reset" if action.cut_state.reset else "stalled"
        return f"{held}, and {verb} all connections of the link for {action.hold_s:g} s"
    if action.error == CUT:
        return f"{held}, and then closed the connection in the middle of its body"
    duration = f" for {action.hold_s:g} s" if action.hold_s else ""
    return f"{held}{duration}, and then {_ENDINGS[action.ending]}"
