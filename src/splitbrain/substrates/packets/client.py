"""How to start the agent that injects link faults, and which faults it can inject."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from splitbrain.contracts.fault import Fault, Shape

AGENT_ARGV = (sys.executable, "-m", "splitbrain.substrates.agent")
"""The command that starts an agent with the current Python interpreter."""


def netns_prefix(pid: int) -> tuple[str, ...]:
    """Return the command prefix that enters the network namespace of process ``pid``."""
    return ("nsenter", f"--net=/proc/{pid}/ns/net")


_QUEUE_FAULTS = {
    Fault.DELAY: ("delay_ms", "jitter_ms"),
    Fault.RATE: ("rate_kbps",),
    Fault.DUPLICATION: ("duplicate",),
    Fault.REORDERING: ("reorder",),
    Fault.CORRUPTION: ("corrupt",),
}


def missing_faults(hello: Mapping[str, Any]) -> Mapping[Fault, str]:
    """Return the link faults that an agent cannot inject, with reasons, from its ``hello``.

    >>> missing_faults({"missing": {}})
    {}
    >>> [str(fault) for fault in sorted(missing_faults({"missing": {"nfqueue": "no such protocol"}}))]
    ['corruption', 'delay', 'duplication', 'rate', 'reordering']
    """
    missing: Mapping[str, str] = hello.get("missing", {})
    faults: dict[Fault, str] = {}
    if reason := missing.get("iptables"):
        faults[Fault.PARTITION] = faults[Fault.ONE_WAY] = f"cannot drop packets: {reason}"
    queue_problem = missing.get("queue-rule") or missing.get("nfqueue")
    if queue_problem:
        reason = f"cannot queue packets (NFQUEUE): {queue_problem}"
        faults |= dict.fromkeys(_QUEUE_FAULTS, reason)
        if loss_problem := missing.get("statistic"):
            faults[Fault.LOSS] = (
                f"{reason}. The iptables statistic match for random loss is also "
                f"unavailable: {loss_problem}"
            )
    return faults


def impossible_shape(shape: Shape, hello: Mapping[str, Any]) -> str:
    """Return the reason why the agent cannot apply this shape, or "" if it can."""
    missing = missing_faults(hello)
    for fault, fields in _QUEUE_FAULTS.items():
        if fault in missing and any(getattr(shape, field) for field in fields):
            return f"{fault}: {missing[fault]}"
    if shape.loss and Fault.LOSS in missing:
        return f"{Fault.LOSS}: {missing[Fault.LOSS]}"
    return ""
