"""Faults of whole nodes: kill, power loss, out of memory, pause.

The proof is that all processes of the node are gone, or stopped.  For a power loss it also says what
the node's disk lost, if the disk can tell.  A program that had synced everything has correctly lost
nothing; one that never wrote to the disk proves nothing.
"""

from __future__ import annotations

from functools import partial

from splitbrain.checkers.bands import IDLENESS
from splitbrain.contracts.fault import Proof
from splitbrain.contracts.testbed import LostData
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Draft, Outcome, gather_in_order
from splitbrain.nemesis.bundled import BundledFamily, Description
from splitbrain.nemesis.ledger import Harm

_ROLES = ("leader", "leader", "one", "minority", "minority", "majority", "all")
_NAMES_MAX = 3


class NodeFamily(BundledFamily):
    """start-kill, -power and -oom end a node, and their stops restart it; start-pause and its stop.

    If two faults keep a node dead or paused, it runs again when the last of them ends.
    """

    described = (
        Description(
            "kill",
            "SIGKILL; restarted later",
            "node killed",
            in_all=2,
            harm=Harm.DEAD,
            is_instant=True,
        ),
        Description(
            "power",
            "kill, and bytes that were not fsynced are lost",
            "node lost power",
            in_all=3,
            harm=Harm.DEAD,
            is_instant=True,
        ),
        Description(
            "pause",
            "all processes are stopped; resumed later",
            "node paused",
            in_all=4,
            harm=Harm.PAUSED,
            is_instant=True,
        ),
        Description(
            "oom",
            "the kernel kills the node, out of memory; restarted later",
            "node killed: out of memory",
            in_all=5,
            harm=Harm.DEAD,
        ),
    )

    def draft(self, name: str, stream: Stream) -> Draft:
        """A random role, most often the leader."""
        return Draft(fault=name, targets=(stream.choice(_ROLES),))

    async def start(self, act: Act) -> Outcome:
        """Kill or pause the targets, and observe their processes."""
        names, parameters = await self._targets(act)
        masks = {name: self._down(name) for name in names}
        self._record_start(act, nodes=names, undo=partial(self._mend, names, act.fault))
        nodes = [self._world.testbed.node(name) for name in names]
        method = {"power": "power", "oom": "starve", "pause": "pause"}.get(act.fault, "kill")
        await gather_in_order([getattr(node, method)() for node in nodes])
        proofs = [await self._proof(name, act.fault, masks[name]) for name in names]
        return names, parameters, proofs

    async def stop(self, act: Act) -> Outcome:
        """Restart or resume the targets unless another fault prevents that, and check that they run."""
        await self._ledger.end(act.fault, act.id)
        proofs = []
        for name in act.targets:
            process = (await self._world.testbed.node(name).observe()).process
            proofs.append(self._masked(name, process == "running", f"process {process}"))
        return act.targets, act.parameters, proofs

    async def _mend(self, names: tuple[str, ...], fault: str) -> None:
        rival_harm = Harm.PAUSED if fault == "pause" else Harm.DEAD | Harm.FAILING
        unheld_nodes = [
            name for name in names if self._ledger.disturbance((name,), rival_harm) is None
        ]
        await gather_in_order([self._revive(name, fault) for name in unheld_nodes])

    async def _revive(self, name: str, fault: str) -> None:
        node = self._world.testbed.node(name)
        if node.state().status == "new":  # a spare node, which was never a target
            return
        if fault == "pause":
            await node.resume()
        else:
            await node.restart()
        if node.state().status == "running":
            await self._ledger.heal_resumed(name)

    async def _proof(self, name: str, fault: str, mask: str | None) -> Proof:
        """The proof for a target; masked if it was dead or paused before."""
        if mask is not None and not (mask == "pause" and fault != "pause"):
            return Proof(target=name, masked=mask, observed=f"was held by {mask} already")
        node = self._world.testbed.node(name)
        observation = await node.observe()
        if node.state().status == "exited":
            return Proof(target=name, masked="node-crash", observed="ended by itself")
        effective = observation.process == ("stopped" if fault == "pause" else "absent")
        if fault == "oom":  # killed by the kernel, not by anything else
            effective = effective and observation.ended == "out of memory"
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


def _lost_text(lost: LostData) -> str:
    """What a disk lost, as text.

    >>> _lost_text(LostData(files=("wal/1", "a", "b", "c", "d"), size=4096))
    'lost unsynced changes of 5 files (wal/1, a, b ...), 4,096 bytes'
    """
    if not lost.files:
        return "lost nothing: " + ("all was synced" if lost.rest else "there were no data")
    files = "1 file" if len(lost.files) == 1 else f"{len(lost.files)} files"
    names = ", ".join(lost.files[:_NAMES_MAX]) + (
        " ..." if len(lost.files) > _NAMES_MAX else ""
    )
    return f"lost unsynced changes of {files} ({names}), {lost.size:,} bytes"
