"""Faults that make Kubernetes replace a pod."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from splitbrain.checkers.bands import POD_GONE, REJECTED
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import ReplacesPods, provides
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.errors import NodeFailed
from splitbrain.nemesis.base import FaultInjector, gather_in_order
from splitbrain.nemesis.ledger import Harm


class DeletePod(FaultInjector):
    """Deletes the pods of the target nodes, with their own grace period, and waits for new ones.

    To confirm that the fault took effect, splitbrain checks that the old pod no longer runs.
    """

    name = "delete"
    description = "Deletes a pod on Kubernetes, whose controller then replaces it."
    legend = "pod deleted"
    wording = FaultWording("pod deletion", "{nodes} {was} deleted")
    kind = Fault.KILL
    harm = Harm.DEAD
    one_shot = True
    slowness = 3
    optional_parameters = ()

    _evicts = False

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if cls.name in spec.traits.extra_crashes:
            return None
        return "applies only to pods. Use --on kubernetes"

    def draw(self, stream: Stream) -> Injection:
        """Draw one pod. A StatefulSet that starts pods in order may not recover from more."""
        return Injection(self.name, (stream.choice(("leader", "leader", "one")),))

    async def start(self, injection: Injection) -> Sequence[Proof]:
        names = await self.resolve_targets(injection, record_leader=True)
        masks = {name: self.down(name) for name in names}
        self.record(injection, nodes=names)
        try:
            return await gather_in_order([self._replace(name, masks[name]) for name in names])
        finally:
            await self.undo(injection)

    async def _replace(self, name: str, mask: str | None) -> Proof:
        if mask is not None:
            observed = f"already down because of the {mask} fault"
            return Proof(target=name, masked=mask, observed=observed)
        node = pod = self.run.testbed.node(name)
        assert provides(pod, ReplacesPods)
        if rejection := await pod.remove_pod(evict=self._evicts):
            return Proof(target=name, masked=REJECTED, observed=rejection)
        is_gone = (await node.observe()).process == "absent"
        with contextlib.suppress(NodeFailed):  # it has until the end of the test to recover
            await node.restart()
        observed = POD_GONE if is_gone else "the old pod still runs"
        return Proof(target=name, effective=is_gone, observed=observed)


class EvictPod(DeletePod):
    """Evicts the pods of the target nodes, as draining their machine would.

    An eviction that a disruption budget rejects does not count as a fault. To confirm any other,
    splitbrain checks that the old pod no longer runs.
    """

    name = "evict"
    description = "Evicts a pod on Kubernetes, unless its disruption budget forbids that."
    legend = "pod evicted"
    wording = FaultWording("eviction", "{nodes} {was} evicted")

    _evicts = True


NEMESES = {fault.name: fault for fault in (DeletePod, EvictPod)}
