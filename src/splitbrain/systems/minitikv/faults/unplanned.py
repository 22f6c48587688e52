"""Region changes that bypass the placement driver and can conflict with its own changes.

The placement driver makes only one change to a region at a time. However, stores also accept
requests from other sources, such as clients that split regions and a deposed placement driver
leader.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from splitbrain.cluster.mvcc.codec import decode_key
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.env.random import Stream
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.base import MERGE, NEW_MEMBERS, SPLIT, RegionFault
from splitbrain.systems.minitikv.faults.cluster_view import Region
from splitbrain.systems.minitikv.faults.regions import key_between, neighbors_of

_ROUNDS, _ROUND_T = 6, 0.5
_WEIGHTS: Mapping[bool, Mapping[str, float]] = {
    False: {"split": 1, "merge": 2, "demote": 1},
    True: {"split": 1, "merge": 1, "demote": 2},
}
"""The weights of the changes, keyed by whether the region is the target of a merge.

Such a merge finishes within milliseconds, whereas a split must first wait for new ids.
"""
_VOTERS_MIN = 3
"""A region with at least this many voters keeps a majority when one is removed."""

Change = tuple[
    Callable[[Region], Awaitable[None]], Callable[[Mapping[int, Region]], str | None]
]
"""Two functions: one requests the change, and the other looks for its effect in the regions."""


class UnplannedChange(RegionFault):
    """Splits or merges a region, or demotes one of its replicas, bypassing the placement driver.

    The fault sends a request directly to a region's leader to split the region, merge it with a
    neighbor, or make one of its replicas non-voting. If possible, the fault picks a region into
    which another region is currently being merged. To confirm that the fault took effect,
    splitbrain checks that the region leaders report the change. The change is not undone afterward.
    """

    name = "unplanned-change"
    description = (
        "Splits or merges a region, or makes one of its replicas non-voting, without going "
        "through the placement driver."
    )
    legend = "region changed"
    wording = FaultWording(
        "unplanned region change",
        (
            "region {region} was changed without the placement driver",
            "a region was changed without the placement driver",
        ),
    )
    admin_action = "split"
    needs_pd = True
    slowness = 2
    is_instant = True
    preferred_moments = ("store-merge-prepared",)
    caused_moments = (*MERGE, *SPLIT, *NEW_MEMBERS)
    optional_parameters = ("region", "change")

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        region, is_merge_target = await self._choose(injection, regions, stream)
        changes = self._changes(region, regions, stream)
        weights = {name: _WEIGHTS[is_merge_target][name] for name in changes}
        random_name = stream.weighted(weights)
        given_name = str(injection.parameters.get("change"))
        name = given_name if given_name in changes else random_name
        request, effect = changes[name]

        async def observe() -> str | None:
            return effect(await cluster_view.regions(self.run))

        async def request_change() -> None:
            now = await cluster_view.regions(self.run)
            if region.id in now and effect(now) is None:
                await request(now[region.id])

        observation = await self._repeat_until(
            request_change, observe, rounds=_ROUNDS, round_t=_ROUND_T
        )
        injection.parameters |= {"region": region.id, "change": name}
        failure = f"region {region.id} did not accept the {name} request"
        proof = self._conclude(injection, region.leader, observation, failure)
        if not observation and await self._has_changed(region):
            return Proof(target=region.leader, masked="another change", observed=failure)
        return proof

    async def _choose(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> tuple[Region, bool]:
        """Choose a region, preferring a merge target. Also return whether it is one."""
        statuses = await self.ask_all("status")
        merge_target_ids = {
            state.get("merging")
            for status in statuses.values()
            for state in status.get("regions", {}).values()
        }
        merge_targets = [
            region for number, region in regions.items() if number in merge_target_ids
        ]
        if merge_targets and "region" not in injection.parameters:
            return stream.choice(merge_targets), True
        return self._choose_region(injection, regions, stream), False

    def _changes(
        self, region: Region, regions: Mapping[int, Region], stream: Stream
    ) -> Mapping[str, Change]:
        """Return the possible changes, by name."""
        neighbors = neighbors_of(region, regions)
        mergeable_ids = [each.id for each in neighbors if set(each.peers) == set(region.peers)]
        followers = [name for name in region.peers if name != region.leader]
        changes = {"split": self._split(region, stream.random())}
        if mergeable_ids:
            changes["merge"] = self._merge(region, stream.choice(mergeable_ids))
        if len(region.peers) >= _VOTERS_MIN:
            changes["demote"] = self._demote(region, stream.choice(followers))
        return changes

    async def _has_changed(self, before: Region) -> bool:
        """Whether another request has changed the region since ``before``."""
        now = (await cluster_view.regions(self.run)).get(before.id)
        return now is None or now.epoch != before.epoch

    # -- the changes -----------------------------------------------------------------------------

    def _split(self, region: Region, share: float) -> Change:
        """Split at a recently written key, or else at the fraction ``share`` of the range."""
        encoded = self.run.spec.vocabulary == "txn"

        async def request(now: Region) -> None:
            written_keys = await cluster_view.written_keys(self.run, now)
            key = (
                written_keys[int(share * len(written_keys))]
                if written_keys
                else key_between(now.start, now.end, share, encoded=encoded)
            )
            if key is not None:
                text = (decode_key(key) if encoded else key).decode()
                await self._admin("split", now.leader, region=now.id, key=text)

        def effect(regions: Mapping[int, Region]) -> str | None:
            now = regions.get(region.id, region)
            is_unchanged = (now.start, now.end) == (region.start, region.end)
            return None if is_unchanged else f"the range of region {region.id} changed"

        return request, effect

    def _merge(self, region: Region, target_id: int) -> Change:
        async def request(now: Region) -> None:
            await self._admin("merge", now.leader, region=now.id, target=target_id)

        def effect(regions: Mapping[int, Region]) -> str | None:
            target = regions.get(target_id)
            if region.id in regions or target is None or target.start > region.start:
                return None
            has_ended = not target.end or target.end > region.start
            return (
                f"region {region.id} was merged into region {target_id}" if has_ended else None
            )

        return request, effect

    def _demote(self, region: Region, voter: str) -> Change:
        """Demote a voter in a joint change. The placement driver completes and then reverts it."""

        async def request(now: Region) -> None:
            region_reports = await self.ask_all("regions")
            peers: Mapping[int, Any] = {
                store: (peer, report["epoch"])
                for report in region_reports.get(now.leader, {}).get("regions", ())
                if report["id"] == now.id
                for peer, store, _ in report.get("peers", ())
            }
            if self._store_id(voter) in peers:
                peer, epoch = peers[self._store_id(voter)]
                change = {"changes": [["learn", voter, peer]], "joint": True, "epoch": epoch}
                await self._admin("peers", now.leader, region=now.id, **change)

        def effect(regions: Mapping[int, Region]) -> str | None:
            now = regions.get(region.id, region)
            return (
                None
                if voter in now.peers
                else f"{voter} is no longer a voter of region {now.id}"
            )

        return request, effect


NEMESES = {"unplanned-change": UnplannedChange}
