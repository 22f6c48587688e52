"""Leader transfers while clients work.

transfer         leadership of one region moves to another peer
shuffle-leaders  leadership of every region moves to another peer
pd-transfer      leadership of the placement driver moves to another member
evict-leader     one store may not lead any region until the stop
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Draft, Outcome, gather_in_order
from splitbrain.nemesis.bundled import HAND_OVER, Description
from splitbrain.nemesis.needs import Needs
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.admin_actions import AdminActionFamily
from splitbrain.systems.minitikv.faults.cluster_view import Region


class LeaderFamily(AdminActionFamily):
    """All but evict-leader are one-shot faults."""

    described = (
        Description(
            "transfer",
            "leadership of a region moves to another peer",
            "leader transferred",
            in_waves=1,
            once=True,
            slowness=2,
            is_instant=True,
            caused_moments=HAND_OVER,
            needs=Needs(action="transfer-leader", stores=2),
        ),
        Description(
            "shuffle-leaders",
            "leadership of every region moves to another peer",
            "leaders shuffled",
            once=True,
            slowness=2,
            caused_moments=HAND_OVER,
            needs=Needs(action="transfer-leader", stores=2),
        ),
        Description(
            "evict-leader",
            "a store may not lead any region for a while",
            "store may not lead",
            caused_moments=HAND_OVER,
            needs=Needs(action="pd-evict-leader", driver=True, stores=2),
        ),
        Description(
            "pd-transfer",
            "leadership of the placement driver moves to another member",
            "placement driver's leader transferred",
            in_sample=5,
            once=True,
            slowness=1,
            needs=Needs(action="pd-transfer-leader", driver=True, stores=3),
        ),
    )

    def draft(self, name: str, stream: Stream) -> Draft:
        return Draft(fault=name, lasting=name == "evict-leader", aimed=True)

    async def _carry_out(self, act: Act, stream: Stream) -> Outcome:
        if act.fault == "pd-transfer":
            return await self._pd_transfer(act, stream)
        regions = await self._regions_with_leader()
        if not regions:
            return self._no_leader_outcome(act)
        if act.fault == "shuffle-leaders":
            return await self._shuffle(act, regions, stream)
        region = self._choose_region(act, regions, stream)
        if act.fault == "transfer":
            return await self._transfer(act, region, stream)
        return await self._evict(act, regions, stream)

    async def stop(self, act: Act) -> Outcome:
        """Let the store lead again."""
        entries = self._ledger.active_entries(act.fault, id=act.id)
        if not entries:
            return act.targets, act.parameters, ()
        (node,) = entries[-1].nodes
        try:
            await self._ledger.end(act.fault, act.id)
        except TimeoutError as error:  # the last heal tries again
            proof = self._proof(node, False, str(error))
        else:
            is_still_evicted = self._is_evicted(node)
            words = "is held by another eviction" if is_still_evicted else "may lead again"
            proof = self._proof(node, None if is_still_evicted else True, f"{node} {words}")
        return act.targets, act.parameters, (proof,)

    def _is_evicted(self, node: str) -> bool:
        return any(node in entry.nodes for entry in self._ledger.active_entries("evict-leader"))

    async def _transfer(self, act: Act, region: Region, stream: Stream) -> Outcome:
        new_leader = self._choose_other_node(act, region.peers, region.leader, stream)
        if new_leader is None:
            observed = f"region {region.id} has one peer"
            proof = self._proof(region.leader, None, observed)
            return (region.leader,), act.parameters, (proof,)

        async def observe() -> str | None:
            now = (await cluster_view.regions(self._world)).get(region.id)
            return (
                f"{new_leader} leads region {region.id}"
                if now and now.leader == new_leader
                else None
            )

        observation = await self._repeat_until(
            lambda: self._transfer_leader(region.id, new_leader), observe
        )
        parameters = {
            **act.parameters,
            "region": region.id,
            "from": region.leader,
            "to": new_leader,
        }
        words = (
            observation
            or f"{region.leader} led region {region.id}, and {new_leader} does not lead it"
        )
        proof = self._proof(region.leader, bool(observation), words)
        return (region.leader,), parameters, (proof,)

    async def _shuffle(self, act: Act, before: Mapping[int, Region], stream: Stream) -> Outcome:
        new_leaders = {
            region.id: new_leader
            for region in before.values()
            if (new_leader := self._choose_other_node(act, region.peers, region.leader, stream))
            is not None
        }

        async def shuffle() -> None:
            await gather_in_order(
                [self._transfer_leader(n, new_leader) for n, new_leader in new_leaders.items()]
            )

        async def observe() -> str | None:
            now = await cluster_view.regions(self._world)
            # Any other leader is accepted, because the chosen one may lag.
            moved_regions = [
                n for n in new_leaders if n in now and now[n].leader != before[n].leader
            ]
            return (
                f"{len(moved_regions)} of {len(before)} regions have another leader"
                if moved_regions
                else None
            )

        observation = await self._repeat_until(shuffle, observe)
        names = tuple(dict.fromkeys(region.leader for region in before.values()))
        words = observation or f"all {len(before)} regions have the leaders that they had"
        parameters = {**act.parameters, "regions": len(before)}
        return names, parameters, (self._proof(names[0], bool(observation), words),)

    async def _transfer_leader(self, region: int, new_leader: str) -> None:
        now = (await cluster_view.regions(self._world)).get(region)
        if now is not None and now.leader != new_leader:
            await self._admin("transfer-leader", now.leader, region=region, to=new_leader)

    async def _pd_transfer(self, act: Act, stream: Stream) -> Outcome:
        members = await cluster_view.members(self._world)
        old_leader = cluster_view.pd_leader(members)
        new_leader = self._choose_other_node(act, tuple(members), old_leader or "", stream)
        if old_leader is None or new_leader is None:
            words = "no member of the placement driver leads, or none can follow"
            return (), act.parameters, (self._proof("pd", None, words),)

        async def transfer() -> None:
            now = cluster_view.pd_leader(await cluster_view.members(self._world))
            if now is not None:
                await self._admin("pd-transfer-leader", now, to=new_leader)

        async def observe() -> str | None:
            now = cluster_view.pd_leader(await cluster_view.members(self._world))
            return f"{now} leads the placement driver" if now == new_leader else None

        observation = await self._repeat_until(transfer, observe)
        parameters = {**act.parameters, "from": old_leader, "to": new_leader}
        words = (
            observation or f"{old_leader} led the placement driver, and {new_leader} does not"
        )
        return (old_leader,), parameters, (self._proof(old_leader, bool(observation), words),)

    async def _evict(self, act: Act, before: Mapping[int, Region], stream: Stream) -> Outcome:
        leaders = sorted({region.leader for region in before.values()})
        targets = [name for name in act.targets if name in self._world.client_nodes]
        node = targets[0] if targets else stream.choice(leaders)

        async def observe() -> str | None:
            now = await cluster_view.regions(self._world)
            led_regions = [region.id for region in now.values() if region.leader == node]
            return f"{node} leads no region" if now and not led_regions else None

        self._record_start(act, nodes=(node,), undo=partial(self._allow_leading, node))
        observation = (
            None
            if node not in leaders
            else await self._repeat_until(
                lambda: self._pd_admin("pd-evict-leader", store=self._store_id(node)),
                observe,
                rounds=3,
            )
        )
        words = observation or f"{node} leads some of {len(before)} regions"
        effective = bool(observation) if node in leaders else None
        return (node,), act.parameters, (self._proof(node, effective, words),)

    async def _allow_leading(self, node: str) -> None:
        """Let the store lead again, unless another eviction is in force."""

        async def observe() -> str | None:
            members = await cluster_view.members(self._world)
            cluster = members.get(cluster_view.pd_leader(members) or "", {}).get("cluster")
            return (
                "free" if cluster and self._store_id(node) not in cluster["evicting"] else None
            )

        if not self._is_evicted(node):
            allow = partial(
                self._pd_admin, "pd-evict-leader", store=self._store_id(node), stop=True
            )
            if await self._repeat_until(allow, observe, rounds=3) is None:
                raise TimeoutError(f"{node} is evicted still")
