"""Clock faults on real nodes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Generic, TypeVar

from splitbrain.contracts.substrate_capabilities import ReadsProgramClocks
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import Unsupported
from splitbrain.substrates.clocks.client import ProgramClocks
from splitbrain.substrates.real.node import Host, RealNode

_CONTROL_S = 2.0

H = TypeVar("H", bound=Host)


class RealClocks(ReadsProgramClocks, Generic[H]):
    """Injects clock faults through a node's control socket, or else through its clock agent.

    A fault that is sent to a control socket lives in the node's process, so a restarted node has
    correct clocks. Methods then raise ``ConnectionError`` for a dead node and ``TimeoutError`` for a
    paused one. A clock agent accepts faults at any time, and keeps them across restarts.
    """

    def __init__(self, nodes: Mapping[str, RealNode[H]], run: RunInfo) -> None:
        self._nodes = nodes
        self._run = run
        self._acts: dict[str, list[int]] = {}

    def of_program(self, node: str) -> ProgramClocks | None:
        """Return the node's clock agent, if it has one. See ``contracts.testbed.ClockReader``."""
        return self._nodes[node].host.clocks

    async def jump(self, node: str, delta_ms: float) -> None:
        await self._set(node, {"offset_ns": round(delta_ms * 1e6)})

    async def strobe(self, node: str, delta_ms: float, period_ms: float) -> None:
        strobe = {"delta_ns": round(delta_ms * 1e6), "period_ns": round(period_ms * 1e6)}
        await self._set(node, {"strobe": strobe})

    async def drift(self, node: str, rate: float) -> None:
        await self._set(node, {"rate": rate})

    async def reset(self, node: str) -> None:
        if (clocks := self.of_program(node)) is not None:
            await clocks.set({"reset": True})
            for act in self._acts.pop(node, ()):
                self._run.journal.undone(act)
        elif self._nodes[node].controllable:
            await self.command(node, "clock-set", {"reset": True})

    async def _set(self, node: str, arguments: Mapping[str, Any]) -> None:
        clocks = self.of_program(node)
        if clocks is None and not self._nodes[node].controllable:
            raise Unsupported(
                f"cannot change the clock of node {node}, because the test names no clock "
                "fault. If a custom fault changes clocks, set its kind to Fault.CLOCK_JUMP"
            )
        if clocks is None:
            await self.command(node, "clock-set", arguments)
            return
        act = self._run.intend("clock-set", node, arguments=dict(arguments), undo="clock-reset")
        self._acts.setdefault(node, []).append(act)
        await clocks.set(arguments)
        self._run.journal.done(act)

    async def command(self, node: str, verb: str, arguments: Mapping[str, Any]) -> None:
        """Send a clock or disk fault to the node's control socket."""
        # The fault disappears when the node's process exits, so there is nothing to undo.
        act = self._run.intend(verb, node, arguments=dict(arguments), undo="")
        await self._nodes[node].control(verb, arguments, timeout_s=_CONTROL_S)
        self._run.journal.done(act)
