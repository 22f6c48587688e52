"""Faults of whole nodes: kill, power loss, out of memory, pause.

The proof is that all processes of the node are gone, or stopped.  For a power loss it also says what
the node's disk lost, if the disk can tell.  A program that had synced everything has correctly lost
nothing; one that never wrote to the disk proves nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from splitbrain.checkers.bands import IDLENESS
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.testbed import LostData, Node, Observation
from splitbrain.nemesis.base import FaultInjector, gather_in_order
from splitbrain.nemesis.ledger import Harm

_NAMES_MAX = 3


class Kill(FaultInjector):
    """If two faults keep a node dead or paused, it runs again when the last of them ends."""

    name = "kill"
    description = "SIGKILL; restarted later"
    legend = "node killed"
    kind = Fault.KILL
    harm = Harm.DEAD
    is_instant = True

    _rival_harm = Harm.DEAD | Harm.FAILING
    """The harm of other faults that keeps a node down when this one ends."""

    async def _take_down(self, node: Node) -> None:
        await node.kill()

    async def _bring_up(self, node: Node) -> None:
        await node.restart()

    def _is_effective(self, observation: Observation) -> bool:
        return observation.process == "absent"

    async def start(self, injection: Injection) -> Sequence[Proof]:
        names = await self.resolve_targets(injection, record_leader=True)
        masks = {name: self.down(name) for name in names}
        self.record(injection, nodes=names, undo=partial(self._revive_all, names))
        await gather_in_order(
            [self._take_down(self.world.testbed.node(name)) for name in names]
        )
        return [await self._proof(name, masks[name]) for name in names]

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        await self.undo(injection)
        proofs = []
        for name in injection.targets:
            process = (await self.world.testbed.node(name).observe()).process
            proofs.append(self.proof(name, process == "running", f"process {process}"))
        return proofs

    async def _revive_all(self, names: tuple[str, ...]) -> None:
        free_nodes = [
            name for name in names if self.ledger.disturbance((name,), self._rival_harm) is None
        ]
        await gather_in_order([self._revive(name) for name in free_nodes])

    async def _revive(self, name: str) -> None:
        node = self.world.testbed.node(name)
        if node.state().status == "new":  # a spare node, which was never a target
            return
        await self._bring_up(node)
        if node.state().status == "running":
            await self.ledger.heal_resumed(name)

    async def _proof(self, name: str, mask: str | None) -> Proof:
        """``mask`` held the node before; that hides the effect, unless a paused node is killed."""
        if mask is not None and not (mask == "pause" and self.harm is Harm.DEAD):
            return Proof(target=name, masked=mask, observed=f"was held by {mask} already")
        node = self.world.testbed.node(name)
        observation = await node.observe()
        if node.state().status == "exited":
            return Proof(target=name, masked="node-crash", observed="ended by itself")
        effective = self._is_effective(observation)
        process_text = (
            "process" if observation.processes < 2 else f"{observation.processes} processes"
        )
        lost = observation.lost
        lost_text = "" if lost is None else _lost_text(lost)
        parts = (f"{process_text} {observation.process}", observation.ended, lost_text)
        words = ", ".join(filter(None, parts))
        if effective and lost is not None and not (lost.files or lost.rest):
            return Proof(target=name, masked=IDLENESS, observed=words)
        return Proof(target=name, effective=effective, observed=words)


class PowerLoss(Kill):
    name = "power"
    description = "kill, and bytes that were not fsynced are lost"
    legend = "node lost power"
    kind = Fault.POWER

    async def _take_down(self, node: Node) -> None:
        await node.power()


class OutOfMemory(Kill):
    name = "oom"
    description = "the kernel kills the node, out of memory; restarted later"
    legend = "node killed: out of memory"
    kind = Fault.OOM
    is_instant = False

    async def _take_down(self, node: Node) -> None:
        await node.starve()

    def _is_effective(self, observation: Observation) -> bool:
        return observation.process == "absent" and observation.ended == "out of memory"


class Pause(Kill):
    name = "pause"
    description = "all processes are stopped; resumed later"
    legend = "node paused"
    kind = Fault.PAUSE
    harm = _rival_harm = Harm.PAUSED

    async def _take_down(self, node: Node) -> None:
        await node.pause()

    async def _bring_up(self, node: Node) -> None:
        await node.resume()

    def _is_effective(self, observation: Observation) -> bool:
        return observation.process == "stopped"


def _lost_text(lost: LostData) -> str:
    """What a disk lost, as text.

    >>> _lost_text(LostData(files=("wal/1", "a", "b", "c", "d"), size=4096))
    'lost unsynced changes of 5 files (wal/1, a, b ...), 4,096 bytes'
    """
    if not lost.files:
        return "lost nothing: " + ("all was synced" if lost.rest else "there were no data")
    files = "1 file" if len(lost.files) == 1 else f"{len(lost.files)} files"
    names = ", ".join(lost.files[:_NAMES_MAX])
    more = " ..." if len(lost.files) > _NAMES_MAX else ""
    return f"lost unsynced changes of {files} ({names}{more}), {lost.size:,} bytes"


NEMESES = {fault.name: fault for fault in (Kill, PowerLoss, Pause, OutOfMemory)}
