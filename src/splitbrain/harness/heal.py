"""The heal phase of a test, which stops the active faults and restarts nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.contracts.testbed import Node, NodeCrash, Testbed
from splitbrain.errors import NodeFailed
from splitbrain.history.op import Op

HEAL_ALL = "heal-all"
"""The nemesis operation that heals all faults."""

_STEP_TIMEOUT_S = 30.0


class OpenFaults:
    """Tracks the faults that have been started and not yet stopped.

    A schedule may start a fault and never stop it. The heal phase then invokes the stop, so that
    the history shows when the fault ended.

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
        """The kinds of the active faults, in the order in which they started."""
        return tuple(fault for fault, _ in self._faults.values())

    def observe(self, op: Op) -> None:
        """Update the active faults from a nemesis invocation or completion."""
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
        """Forget the one-shot faults, which have no stop operation."""
        self._faults = {
            name: (fault, value)
            for name, (fault, value) in self._faults.items()
            if f"stop-{fault}" in functions
        }

    def stops(self, functions: frozenset[str]) -> list[dict[str, Any]]:
        """Return the operations that stop the active faults, newest first."""
        self.forget_one_shots(functions)
        return [
            {"f": f"stop-{fault}", "value": dict(value)}
            for fault, value in reversed(self._faults.values())
        ]


async def heal_and_restart(
    testbed: Testbed, now_ns: int
) -> tuple[Sequence[NodeCrash], Sequence[str]]:
    """Heal all links, and resume or restart all nodes.

    Returns:
        A crash for each node that exited on its own after the restart, and a message for each other
            error. A node that is merely slow to start does not count as crashed.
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
            errors.append(f"node {node.name} did not start within {_STEP_TIMEOUT_S:g} s")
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
