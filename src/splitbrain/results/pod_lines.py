"""The line about failovers that every verdict has if the substrate restarts its own nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any, Final

from splitbrain.results.stored_result import leaders_by_shard
from splitbrain.results.text import plural

_LEADERS_MAX: Final = 6


def failover_text(events: Sequence[Mapping[str, Any]]) -> str:
    """State whether the leader changed. Leaders are polled, so a brief change can be missed."""
    shards = [[lead.node for lead in leads] for leads in leaders_by_shard(events).values()]
    if not shards:
        return _unpolled_text(events)
    failovers = sum(len(leaders) - 1 for leaders in shards)
    if len(shards) == 1:
        return _succession_text(shards[0])
    number = (
        f"at least {plural(failovers, 'failover')}" if failovers else "no observed failover"
    )
    return f"{number} in {plural(len(shards), 'shard')}"


def _unpolled_text(events: Sequence[Mapping[str, Any]]) -> str:
    """Fall back on the leaders that the nemesis queried before its faults."""
    queried = [event.get("leaders") for event in events if event.get("kind") == "fault-leaders"]
    leaders = [name for name, _ in groupby("+".join(sorted(each)) for each in queried if each)]
    if len(leaders) > 1:
        return _succession_text(leaders)
    if leaders:
        return f"no failover from {leaders[0]} was observed before the last fault"
    return "the system reported no leader, so it is unknown whether a failover happened"


def _succession_text(leaders: Sequence[str]) -> str:
    if len(leaders) == 1:
        return f"no failover from {leaders[0]} was observed"
    order = f": {' -> '.join(leaders)}" if len(leaders) <= _LEADERS_MAX else ""
    return f"at least {plural(len(leaders) - 1, 'failover')}{order}"
