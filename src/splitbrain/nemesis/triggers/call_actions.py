"""What each fault does to a call that the proxy holds, in runs and in sweeps."""

from __future__ import annotations

from typing import Final

from splitbrain.nemesis.triggers.call_points import AFTER, BEFORE, PROXY_SIDES
from splitbrain.substrates.proxy import Action, Flow, LinkState

CALL_FAULTS: Final = {
    "lost-reply": AFTER,
    "error-reply": AFTER,
    "dropped-request": BEFORE,
    "rejected-request": BEFORE,
    "late-request": BEFORE,
}
"""The faults that affect a single call, each with the side of the request on which it does so."""
ERROR_FAULTS: Final = frozenset({"error-reply", "rejected-request"})
FORWARD: Final = Action()

_SILENT: Final = LinkState(forward=Flow(hold=True), backward=Flow(hold=True))
_ENDINGS: Final = {
    "forward": "forwarded it",
    "reset": "reset the connection",
    "error": "answered with an error",
}


def action_of(fault: str, stall_s: float, links: tuple[str, ...] = ()) -> Action:
    """Return the action of a fault. ``links`` are the links that a partition cuts."""
    actions = {
        "lost-reply": Action(ending="reset"),
        "error-reply": Action(ending="error"),
        "dropped-request": Action(ending="reset"),
        "rejected-request": Action(ending="error"),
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
    duration = f" for {action.hold_s:g} s" if action.hold_s else ""
    return f"{held}{duration}, and then {_ENDINGS[action.ending]}"
