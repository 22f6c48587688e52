"""Faults that move the leadership of regions or of the placement driver under load."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import ClassVar

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import gather_in_order
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.base import HAND_OVER, AdminActionFault, RegionFault
from splitbrain.systems.minitikv.faults.cluster_view import Region


class RegionLeaderTransfer(RegionFault):
    """Makes the leader of one region transfer its leadership to another peer.

    To confirm that the fault took effect, splitbrain checks that the replica that was chosen as the
    new leader now reports itself as the leader. The leadership is not transferred back afterward.
    """

    name = "transfer"
    description = "Transfers the leadership of one region to another peer."
    legend = "leader transferred"
    admin_action = "transfer-leader"
    min_stores = 2
    slowness = 2
    is_instant = True
    caused_moments = HAND_OVER
    optional_parameters: ClassVar[tuple[str, ...] | None] = ("region", "to")
    recorded_parameters: ClassVar[tuple[str, ...]] = ("from",)

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        region = self._choose_region(injection, regions, stream)
        new_leader = self._choose_other_node(injection, region.peers, region.leader, stream)
        if new_leader is None:
            injection.targets = (region.leader,)
            return self._proof(region.leader, None, f"region {region.id} has only one peer")

        async def observe() -> str | None:
            now = (await cluster_view.regions(self.run)).get(region.id)
            has_moved = now is not None and now.leader == new_leader
            return f"{new_leader} is the leader of region {region.id}" if has_moved else None

        observation = await self._repeat_until(
            partial(self._transfer, region.id, new_leader), observe
        )
        injection.parameters |= {"region": region.id, "from": region.leader, "to": new_leader}
        failure = (
            f"the leadership of region {region.id} did not move from {region.leader} to "
            f"{new_leader}"
        )
        return self._conclude(injection, region.leader, observation, failure)

    async def _transfer(self, region: int, new_leader: str) -> None:
        now = (await cluster_view.regions(self.run)).get(region)
        if now is not None and now.leader != new_leader:
            await self._admin("transfer-leader", now.leader, region=region, to=new_leader)


class ShuffleLeaders(RegionLeaderTransfer):
    """Makes the leader of every region hand its leadership to another, randomly chosen replica.

    To confirm that the fault took effect, splitbrain checks that at least one region has a new
    leader. The leadership is not transferred back afterward.
    """

    name = "shuffle-leaders"
    description = "Transfers the leadership of every region to another peer."
    legend = "leaders shuffled"
    wording = FaultWording("leader shuffle", "the leadership of every region was transferred")
    is_instant = False
    optional_parameters = ("to",)
    recorded_parameters = ("regions",)

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        new_leaders = {
            region.id: node
            for region in regions.values()
            if (node := self._choose_other_node(injection, region.peers, region.leader, stream))
        }

        async def shuffle() -> None:
            await gather_in_order([self._transfer(n, node) for n, node in new_leaders.items()])

        async def observe() -> str | None:
            now = await cluster_view.regions(self.run)
            # Accept any new leader, because the chosen one may be lagging.
            moved = sum(n in now and now[n].leader != regions[n].leader for n in new_leaders)
            return f"{moved} of {len(regions)} regions have a new leader" if moved else None

        observation = await self._repeat_until(shuffle, observe)
        injection.targets = tuple(dict.fromkeys(region.leader for region in regions.values()))
        injection.parameters["regions"] = len(regions)
        observed_text = observation or f"none of the {len(regions)} regions has a new leader"
        return self._proof(injection.targets[0], bool(observation), observed_text)


class EvictLeader(RegionFault):
    """Makes the placement driver move all region leaders off one store and keep them off.

    To confirm that the fault took effect, splitbrain checks that the store led at least one region
    before the fault, and now leads none. When the fault ends, the store is allowed to lead regions
    again.
    """

    name = "evict-leader"
    description = "Temporarily prevents one store from leading any region."
    legend = "leaders evicted from a store"
    wording = FaultWording("leader eviction", "{nodes} {was} prevented from leading any region")
    one_shot = False
    admin_action = "pd-evict-leader"
    needs_pd = True
    min_stores = 2
    caused_moments = HAND_OVER
    optional_parameters = ("region",)

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        # Keeps each seed's choice of store stable
        self._choose_region(injection, regions, stream)
        leaders = sorted({region.leader for region in regions.values()})
        targets = [name for name in injection.targets if name in self.run.client_nodes]
        node = targets[0] if targets else stream.choice(leaders)
        injection.targets = (node,)

        async def observe() -> str | None:
            now = await cluster_view.regions(self.run)
            leads = any(region.leader == node for region in now.values())
            return f"{node} no longer leads any region" if now and not leads else None

        self.record(injection, nodes=(node,), undo=partial(self._allow_leading, node))
        failure = (
            f"{node} was not observed to give up its regions ({len(regions)} regions in total)"
        )
        if node not in leaders:
            return self._proof(node, None, failure)
        evict = partial(self._pd_admin, "pd-evict-leader", store=self._store_id(node))
        observation = await self._repeat_until(evict, observe, rounds=3)
        return self._conclude(injection, node, observation, failure)

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Allow the store to lead regions again."""
        entries = self.ledger.active_entries(self.name, id=injection.id)
        if not entries:
            return ()
        (node,) = entries[-1].nodes
        try:
            await self.undo(injection)
        except TimeoutError as error:  # retried in the final heal
            proof = self._proof(node, False, str(error))
        else:
            is_still_evicted = self._is_evicted(node)
            observed_text = (
                "is still affected by another eviction"
                if is_still_evicted
                else "may lead regions again"
            )
            proof = self._proof(
                node, None if is_still_evicted else True, f"{node} {observed_text}"
            )
        return [proof]

    def _is_evicted(self, node: str) -> bool:
        return any(node in entry.nodes for entry in self.ledger.active_entries(self.name))

    async def _allow_leading(self, node: str) -> None:
        """Allow the store to lead regions again, unless another eviction is active."""
        store = self._store_id(node)

        async def observe() -> str | None:
            members = await cluster_view.members(self.run)
            cluster = members.get(cluster_view.pd_leader(members) or "", {}).get("cluster")
            return "free" if cluster and store not in cluster["evicting"] else None

        if not self._is_evicted(node):
            allow = partial(self._pd_admin, "pd-evict-leader", store=store, stop=True)
            if await self._repeat_until(allow, observe, rounds=3) is None:
                raise TimeoutError(f"{node} is still evicted")


class PdTransfer(AdminActionFault):
    """Makes the placement driver's leader transfer its leadership to another member.

    To confirm that the fault took effect, splitbrain checks that the chosen member of the placement
    driver now reports itself as the leader. The leadership is not transferred back afterward.
    """

    name = "pd-transfer"
    description = "Transfers the leadership of the placement driver to another member."
    legend = "placement driver leader transferred"
    wording = FaultWording(
        "placement driver transfer",
        (
            "the placement driver's leadership was transferred from {from} to {to}",
            "the placement driver's leadership was transferred",
        ),
    )
    admin_action = "pd-transfer-leader"
    needs_pd = True
    min_stores = 3
    slowness = 1
    optional_parameters = ("to",)
    recorded_parameters = ("from",)

    async def _execute(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        members = await cluster_view.members(self.run)
        old_leader = cluster_view.pd_leader(members)
        new_leader = self._choose_other_node(
            injection, tuple(members), old_leader or "", stream
        )
        if old_leader is None or new_leader is None:
            injection.targets = ()
            observed_text = (
                "the placement driver has no leader, or no other member to transfer to"
            )
            return [self._proof("pd", None, observed_text)]

        async def observe() -> str | None:
            now = cluster_view.pd_leader(await cluster_view.members(self.run))
            return f"{now} is the leader of the placement driver" if now == new_leader else None

        transfer = partial(self._pd_admin, "pd-transfer-leader", to=new_leader)
        observation = await self._repeat_until(transfer, observe)
        injection.parameters |= {"from": old_leader, "to": new_leader}
        failure = (
            f"the leadership of the placement driver did not move from {old_leader} to "
            f"{new_leader}"
        )
        return [self._conclude(injection, old_leader, observation, failure)]


NEMESES = {
    fault.name: fault
    for fault in (RegionLeaderTransfer, ShuffleLeaders, EvictLeader, PdTransfer)
}
