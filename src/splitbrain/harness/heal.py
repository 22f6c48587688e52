"""Healing at the end of a test: stops faults that are still open, and restarts nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.contracts.testbed import Node, NodeCrash, Testbed
from splitbrain.errors import NodeFailed
from splitbrain.history.op import Op

HEAL_ALL = "heal-all"
"""The nemesis operation that ends all faults."""

_STEP_TIMEOUT_S = 30.0


class OpenFaults:
    """Faults that have started and not stopped, according to the nemesis's operations.

    A schedule may start a fault and never stop it.  The heal phase then invokes the stop, so that the
    history shows when the fault ended.

    >>> faults = OpenFaults()
    >>> value = {"id": "k1", "fault": "kill", "targets": ["n1"]}
    >>> faults.observe(Op(process=-1, type="info", f="start-kill", value=value))
    >>> faults.stops(frozenset({"start-kill", "stop-kill"}))
    [{'f': 'stop-kill', 'value': {'id': 'k1', 'fault': 'kill', 'targets': ['n1']}}]
    >>> faults.observe(Op(process=-1, type="info", f="stop-kill", value={"id": "k1"}))
    >>> faults.names
    ()
    """

    def __init__(self) -> None:
        self._faults: dict[str, tuple[str, Mapping[str, Any]]] = {}

    @property
    def names(self) -> tuple[str, ...]:
        """Kinds of the open faults, in the order in which they started."""
        return tuple(fault for fault, _ in self._faults.values())

    def observe(self, op: Op) -> None:
        """Update the open faults by an invocation or completion of the nemesis."""
        verb, _, fault = op.f.partition("-")
        value = op.value if isinstance(op.value, Mapping) else {}
        if op.f == HEAL_ALL:
            self._faults.clear()
        elif verb == "start" and fault:
            fault_value = {name: field for name, field in value.items() if name != "proof"}
            self._faults[str(value.get("id", fault))] = (fault, fault_value)
        elif verb == "stop":
            self._faults.pop(str(value.get("id", fault)), None)

    def forget_one_shots(self, functions: frozenset[str]) -> None:
        """Remove faults that no nemesis can stop, because they are momentary."""
        self._faults = {
            name: (fault, value)
            for name, (fault, value) in self._faults.items()
            if f"stop-{fault}" in functions
        }

    def stops(self, functions: frozenset[str]) -> list[dict[str, Any]]:
        """The operations that stop the open faults, the newest fault first."""
        self.forget_one_shots(functions)
        return [
            {"f": f"stop-{fault}", "value": dict(value)}
            for fault, value in reversed(self._faults.values())
        ]


async def heal_and_restart(
    testbed: Testbed, now_ns: int
) -> tuple[Sequence[NodeCrash], Sequence[str]]:
    """Heal all links, resume and restart all nodes.

    Returns:
        The crashes, of nodes whose program ended by itself after the restart; and messages about other
        errors, because a node that is only slow to come up has not crashed.
    """
    crashes, errors = [], []
    async with asyncio.timeout(_STEP_TIMEOUT_S):
        await testbed.net.heal(None)
    for node in testbed.nodes.values():
        try:
            async with asyncio.timeout(_STEP_TIMEOUT_S):
                await _revive(node)
        except NodeFailed as exc:
            reason = str(exc).splitlines()[0]
            if node.state().status == "exited":
                crashes.append(_crash(node, reason, exc.log_tail, now_ns))
            else:
                errors.append(reason)
        except TimeoutError:
            errors.append(f"node {node.name}: did not come up within {_STEP_TIMEOUT_S:g} s")
    return crashes, errors


def _crash(node: Node, reason: str, log: tuple[str, ...], now_ns: int) -> NodeCrash:
    incarnation = node.state().incarnation
    return NodeCrash(
        node=node.name, time_ns=now_ns, incarnation=incarnation, reason=reason, log=log
    )


async def _revive(node: Node) -> None:
    status = node.state().status
    if status == "paused":
        await node.resume()
    elif status in ("killed", "exited"):
        await node.restart()
