"""Leadership of regions, or of the placement driver, moves while clients work."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import gather_in_order
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.base import HAND_OVER, AdminActionFault, RegionFault
from splitbrain.systems.minitikv.faults.cluster_view import Region


class LeaderTransfer(RegionFault):
    name = "transfer"
    description = "leadership of a region moves to another peer"
    legend = "leader transferred"
    admin_action = "transfer-leader"
    min_stores = 2
    slowness = 2
    is_instant = True
    caused_moments = HAND_OVER

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        region = self._choose_region(injection, regions, stream)
        new_leader = self._choose_other_node(injection, region.peers, region.leader, stream)
        if new_leader is None:
            injection.targets = (region.leader,)
            return self._proof(region.leader, None, f"region {region.id} has one peer")

        async def observe() -> str | None:
            now = (await cluster_view.regions(self.world)).get(region.id)
            has_moved = now is not None and now.leader == new_leader
            return f"{new_leader} leads region {region.id}" if has_moved else None

        observation = await self._repeat_until(
            partial(self._transfer, region.id, new_leader), observe
        )
        injection.parameters |= {"region": region.id, "from": region.leader, "to": new_leader}
        failure = f"{region.leader} led region {region.id}, and {new_leader} does not lead it"
        return self._conclude(injection, region.leader, observation, failure)

    async def _transfer(self, region: int, new_leader: str) -> None:
        now = (await cluster_view.regions(self.world)).get(region)
        if now is not None and now.leader != new_leader:
            await self._admin("transfer-leader", now.leader, region=region, to=new_leader)


class ShuffleLeaders(LeaderTransfer):
    name = "shuffle-leaders"
    description = "leadership of every region moves to another peer"
    legend = "leaders shuffled"
    is_instant = False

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
            now = await cluster_view.regions(self.world)
            # Any other leader is accepted, because the chosen one may lag.
            moved = sum(n in now and now[n].leader != regions[n].leader for n in new_leaders)
            return f"{moved} of {len(regions)} regions have another leader" if moved else None

        observation = await self._repeat_until(shuffle, observe)
        injection.targets = tuple(dict.fromkeys(region.leader for region in regions.values()))
        injection.parameters["regions"] = len(regions)
        words = observation or f"all {len(regions)} regions have the leaders that they had"
        return self._proof(injection.targets[0], bool(observation), words)


class EvictLeader(RegionFault):
    name = "evict-leader"
    description = "a store may not lead any region for a while"
    legend = "store may not lead"
    one_shot = False
    admin_action = "pd-evict-leader"
    needs_pd = True
    min_stores = 2
    caused_moments = HAND_OVER

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        self._choose_region(injection, regions, stream)  # a seed's store depends on this draw
        leaders = sorted({region.leader for region in regions.values()})
        targets = [name for name in injection.targets if name in self.world.client_nodes]
        node = targets[0] if targets else stream.choice(leaders)
        injection.targets = (node,)

        async def observe() -> str | None:
            now = await cluster_view.regions(self.world)
            leads = any(region.leader == node for region in now.values())
            return f"{node} leads no region" if now and not leads else None

        self.record(injection, nodes=(node,), undo=partial(self._allow_leading, node))
        failure = f"{node} leads some of {len(regions)} regions"
        if node not in leaders:
            return self._proof(node, None, failure)
        evict = partial(self._pd_admin, "pd-evict-leader", store=self._store_id(node))
        observation = await self._repeat_until(evict, observe, rounds=3)
        return self._conclude(injection, node, observation, failure)

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Let the store lead again."""
        entries = self.ledger.active_entries(self.name, id=injection.id)
        if not entries:
            return ()
        (node,) = entries[-1].nodes
        try:
            await self.undo(injection)
        except TimeoutError as error:  # the last heal tries again
            proof = self._proof(node, False, str(error))
        else:
            is_still_evicted = self._is_evicted(node)
            words = "is held by another eviction" if is_still_evicted else "may lead again"
            proof = self._proof(node, None if is_still_evicted else True, f"{node} {words}")
        return [proof]

    def _is_evicted(self, node: str) -> bool:
        return any(node in entry.nodes for entry in self.ledger.active_entries(self.name))

    async def _allow_leading(self, node: str) -> None:
        """Let the store lead again, unless another eviction is active."""
        store = self._store_id(node)

        async def observe() -> str | None:
            members = await cluster_view.members(self.world)
            cluster = members.get(cluster_view.pd_leader(members) or "", {}).get("cluster")
            return "free" if cluster and store not in cluster["evicting"] else None

        if not self._is_evicted(node):
            allow = partial(self._pd_admin, "pd-evict-leader", store=store, stop=True)
            if await self._repeat_until(allow, observe, rounds=3) is None:
                raise TimeoutError(f"{node} is evicted still")


class PdTransfer(AdminActionFault):
    name = "pd-transfer"
    description = "leadership of the placement driver moves to another member"
    legend = "placement driver's leader transferred"
    admin_action = "pd-transfer-leader"
    needs_pd = True
    min_stores = 3
    slowness = 1

    async def _carry_out(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        members = await cluster_view.members(self.world)
        old_leader = cluster_view.pd_leader(members)
        new_leader = self._choose_other_node(
            injection, tuple(members), old_leader or "", stream
        )
        if old_leader is None or new_leader is None:
            injection.targets = ()
            words = "no member of the placement driver leads, or none can follow"
            return [self._proof("pd", None, words)]

        async def observe() -> str | None:
            now = cluster_view.pd_leader(await cluster_view.members(self.world))
            return f"{now} leads the placement driver" if now == new_leader else None

        transfer = partial(self._pd_admin, "pd-transfer-leader", to=new_leader)
        observation = await self._repeat_until(transfer, observe)
        injection.parameters |= {"from": old_leader, "to": new_leader}
        failure = f"{old_leader} led the placement driver, and {new_leader} does not"
        return [self._conclude(injection, old_leader, observation, failure)]


NEMESES = {
    fault.name: fault for fault in (LeaderTransfer, ShuffleLeaders, EvictLeader, PdTransfer)
}
