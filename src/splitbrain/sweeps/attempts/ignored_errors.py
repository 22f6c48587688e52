"""Finds an action that has ignored the failure of its last HTTP request. It does no I/O.

Such an action counts as acknowledged, so a correct application then appears to lose its write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from splitbrain.checkers.runs.attempts import ACT
from splitbrain.history.op import Op
from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.sweeps.calls import CLIENT, Observed


def ignored_error(ops: Sequence[Op], calls: Sequence[Observed]) -> str:
    """Describe the first failed request that has ended an acknowledged action, or return ""."""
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
        if op.type == "ok" and own and (failure := _failure_of(own[-1])):
            return f"{failure} ({own[-1].name.signature})"
    return ""


def _failure_of(call: Observed) -> str:
    """Describe a status of 5xx, or a response that a fault has prevented. Otherwise, return ""."""
    if call.protocol != "http":
        return ""
    status = ERROR_FAULTS[call.fault].name if call.fault in ERROR_FAULTS else call.status
    if call.fault and not status:
        return "no response"
    return f"status {status}" if status.startswith("5") else ""
