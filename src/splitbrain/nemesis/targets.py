"""Replayed faults that follow the leader.

A recorded schedule names its target nodes and the leader at that time.  In a later run another node may
lead, so a cut that isolated the leader would isolate a follower.  With ``--option follow-leader=true``
the recorded leader and the current leader are swapped in the fault; all other nodes stay.

    >>> fault = {"targets": ["n1"], "parameters": {"cut": [["n1", "n2"]], "leader": "n1"}}
    >>> exchange_names(fault, "n1", "n3")
    {'targets': ['n3'], 'parameters': {'cut': [['n3', 'n2']], 'leader': 'n3'}}
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.contracts.option import Option
from splitbrain.contracts.test import World
from splitbrain.nemesis.base import Act

OPTIONS: Mapping[str, Option] = {
    "follow-leader": Option(
        words="true: replayed faults that hit the leader hit the current leader",
        one_of=("true", "false"),
    )
}


def exchange_names(value: Any, name: str, other: str) -> Any:
    """``value`` with two names exchanged wherever they occur, also as keys."""
    if isinstance(value, str):
        return {name: other, other: name}.get(value, value)
    if isinstance(value, Mapping):
        return {
            exchange_names(k, name, other): exchange_names(v, name, other)
            for k, v in value.items()
        }
    if isinstance(value, list | tuple):
        return [exchange_names(item, name, other) for item in value]
    return value


async def retarget(world: World, act: Act) -> Act:
    """The start of a fault, with its recorded leader and the current one swapped, if there is one."""
    recorded_leader = act.parameters.get("leader")
    if recorded_leader not in world.spec.nodes:
        return act
    current_leader = next(iter(await world.running.primaries()), recorded_leader)
    targets, parameters = exchange_names(
        (act.targets, act.parameters), recorded_leader, current_leader
    )
    return msgspec.structs.replace(act, targets=tuple(targets), parameters=parameters)
