"""Faults that affect a whole node: kill, power loss, out of memory and pause.

If several faults keep a node dead or paused, it runs again when the last of them ends.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from splitbrain.checkers.bands import IDLENESS
from splitbrain.checkers.runs.lost_data import discarded_text
from splitbrain.checkers.runs.outside_files import EMPTY_DISK
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.testbed import OOM_KILLED, LostData, Node, Observation
from splitbrain.nemesis.base import FaultInjector, gather_in_order
from splitbrain.nemesis.ledger import Harm


class Kill(FaultInjector):
    """Kills every process of the target nodes with SIGKILL. Data written to files is not lost.

    To confirm that the fault took effect, splitbrain checks that the nodes' processes no longer
    exist. When the fault ends, the nodes are restarted, unless another active fault is keeping them
    down.
    """

    name = "kill"
    description = "Kills some nodes with SIGKILL, and restarts them later."
    legend = "node killed"
    wording = FaultWording("kill", "{nodes} {was} killed")
    kind = Fault.KILL
    harm = Harm.DEAD
    is_instant = True
    optional_parameters = ()

    _rival_harm = Harm.DEAD | Harm.FAILING
    """The harm of other faults that keep a node down after this one ends."""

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
        await gather_in_order([self._take_down(self.run.testbed.node(name)) for name in names])
        return [await self._proof(name, masks[name]) for name in names]

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        await self.undo(injection)
        proofs = []
        for name in injection.targets:
            if name not in self.run.spec.nodes:  # a role, because the start failed
                continue
            process = (await self.run.testbed.node(name).observe()).process
            proofs.append(self.proof(name, process == "running", f"process {process}"))
        return proofs

    async def _revive_all(self, names: tuple[str, ...]) -> None:
        free_nodes = [
            name for name in names if self.ledger.disturbance((name,), self._rival_harm) is None
        ]
        await gather_in_order([self._revive(name) for name in free_nodes])

    async def _revive(self, name: str) -> None:
        node = self.run.testbed.node(name)
        if node.state().status == "new":  # a spare node, which was never a target
            return
        await self._bring_up(node)
        if node.state().status == "running":
            await self.ledger.heal_resumed(name)

    async def _proof(self, name: str, mask: str | None) -> Proof:
        """Return the proof. An earlier fault (``mask``) masks it, unless a paused node is killed."""
        if mask is not None and not (mask == "pause" and self.harm is Harm.DEAD):
            return Proof(
                target=name, masked=mask, observed=f"already down because of the {mask} fault"
            )
        node = self.run.testbed.node(name)
        observation = await node.observe()
        if node.state().status == "exited":
            return Proof(
                target=name, masked="node-crash", observed="the node exited on its own"
            )
        effective = self._is_effective(observation)
        process_text = (
            "process" if observation.processes < 2 else f"{observation.processes} processes"
        )
        lost = observation.lost
        lost_text = "" if lost is None else _lost_text(lost)
        parts = (f"{process_text} {observation.process}", observation.ended, lost_text)
        observed_text = ", ".join(filter(None, parts))
        if effective and lost is not None and not (lost.files or lost.rest):
            return Proof(target=name, masked=IDLENESS, observed=observed_text)
        return Proof(target=name, effective=effective, observed=observed_text)


class PowerLoss(Kill):
    """Kills the target nodes and discards the data that they have not synced to disk.

    To confirm that the fault took effect, splitbrain checks that the nodes' processes no longer
    exist. It also records which data was lost, if the disk tracks that. A node does not have to
    lose data for the fault to be confirmed, since it may have synced everything. If a node's disk
    was still empty, the result for that node is inconclusive. When the fault ends, the nodes are
    restarted.
    """

    name = "power"
    description = (
        "Simulates a power loss on some nodes, discarding unsynced data, and restarts them "
        "later."
    )
    legend = "node lost power"
    wording = FaultWording("power loss", "{nodes} {was} powered off", plural="power losses")
    kind = Fault.POWER

    async def _take_down(self, node: Node) -> None:
        await node.power()


class OutOfMemory(Kill):
    """Lowers the memory limit of the target nodes until the kernel kills them.

    To confirm that the fault took effect, splitbrain checks that the nodes' processes no longer
    exist, and that the kernel reports an out-of-memory kill. When the fault ends, the nodes are
    restarted with their original memory limit.
    """

    name = "oom"
    description = (
        "Makes the kernel kill some nodes by exhausting their memory, and restarts them later."
    )
    legend = "node killed: out of memory"
    wording = FaultWording(
        "out-of-memory kill", "{nodes} {was} killed for running out of memory"
    )
    kind = Fault.OOM
    is_instant = False

    async def _take_down(self, node: Node) -> None:
        await node.starve()

    def _is_effective(self, observation: Observation) -> bool:
        return observation.process == "absent" and observation.ended == OOM_KILLED


class Pause(Kill):
    """Suspends every process of the target nodes with SIGSTOP.

    To confirm that the fault took effect, splitbrain checks that all of the nodes' processes are in
    the stopped state. When the fault ends, the processes are resumed.
    """

    name = "pause"
    description = "Suspends every process of some nodes with SIGSTOP, and resumes them later."
    legend = "node paused"
    wording = FaultWording("pause", "{nodes} {was} paused")
    kind = Fault.PAUSE
    harm = _rival_harm = Harm.PAUSED

    async def _take_down(self, node: Node) -> None:
        await node.pause()

    async def _bring_up(self, node: Node) -> None:
        await node.resume()

    def _is_effective(self, observation: Observation) -> bool:
        return observation.process == "stopped"


def _lost_text(lost: LostData) -> str:
    """Describe the data that a disk lost.

    >>> _lost_text(LostData(files=("wal/1", "a", "b", "c", "d"), size=4096))
    'lost unsynced changes to 5 files (wal/1, a, b ...), 4,096 bytes'
    """
    if not lost.files:
        return "lost nothing: " + ("all data was synced" if lost.rest else EMPTY_DISK)
    return discarded_text(lost.files, lost.size)


NEMESES = {fault.name: fault for fault in (Kill, PowerLoss, Pause, OutOfMemory)}
