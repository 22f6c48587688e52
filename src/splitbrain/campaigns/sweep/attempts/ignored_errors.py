"""Finds an action that has ignored a server error. It does no I/O.

Such an action counts as acknowledged, so a correct application then appears to lose its write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from splitbrain.campaigns.sweep.calls import CLIENT, Observed
from splitbrain.checkers.runs.attempts import ACT
from splitbrain.history.op import Op
from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS


def ignored_error(ops: Sequence[Op], calls: Sequence[Observed]) -> str:
    """Describe the first status of 5xx that ended an acknowledged action, or return ""."""
    requests = [
        call for call in calls if call.node == CLIENT and not (call.is_observer or call.is_file)
    ]
    previous_end_ns = defaultdict[str, int](int)
    for op in ops:
        if op.f != ACT or op.type == "invoke":
            continue
        actor = op.value.get("actor", "")
        own = [
            call
            for call in requests
            if call.actor == actor and previous_end_ns[actor] < call.sent_ns <= op.time_ns
        ]
        previous_end_ns[actor] = op.time_ns
        if op.type == "ok" and own and (status := _http_status(own[-1])).startswith("5"):
            return f"status {status} ({own[-1].name.signature})"
    return ""


def _http_status(call: Observed) -> str:
    """Return the status that a fault has injected, or else the callee's."""
    if call.protocol != "http":
        return ""
    return ERROR_FAULTS[call.fault].name if call.fault in ERROR_FAULTS else call.status
