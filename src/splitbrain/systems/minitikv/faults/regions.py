"""The placement driver splits, merges and moves regions while clients work."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from splitbrain.cluster.mvcc.codec import decode_key, encode_key
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
from splitbrain.env.random import Stream
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.base import (
    MERGE,
    NEW_MEMBERS,
    SPLIT,
    RegionFault,
    fills_all_stores,
)
from splitbrain.systems.minitikv.faults.cluster_view import Region

_WRITTEN_KEY_SHARE = 0.5
"""The share of splits at a key that clients write, where transactions are in progress."""
_SPLIT_ROUNDS = 6
"""If a region has too few keys to have a middle, the placement driver searches for it during three of
the region's heartbeats, and ignores given keys meanwhile.  These rounds take twice as long."""

_MERGE_ROUNDS = 10
"""Balancing must first finish its work on the region.  Then up to three peers move to other stores,
each within one or two of the region's heartbeats."""


def key_between(
    start: bytes, end: bytes, share: float, *, encoded: bool = True
) -> bytes | None:
    """A stored key inside a region, at this share of its range; None: there is no key in between.

    The key is text, like all keys of workloads.  Keys are stored ``encoded`` in transactional mode,
    and as they are in raw mode.

    >>> key_between(b"", b"", 0.5).hex()
    '3f3f3f3f3f3f4000fe'
    >>> key_between(encode_key(b"a"), encode_key(b"a" + bytes(1)), 0.5) is None
    True
    >>> key_between(b"0", b"2", 0.5, encoded=False)
    b'1'
    >>> key_between(b"key-007", b"key-008", 0.25, encoded=False)
    b'key-007@'
    """
    raw_key = bytes(byte & 0x7F for byte in _between(start, end, share)).rstrip(b"\0")
    key = encode_key(raw_key) if encoded else raw_key
    if not start < key or (end and key >= end):
        # The bounds have a common prefix, so the key is chosen after it.
        low, high = (
            decode_key(bound) if encoded and bound else bound for bound in (start, end)
        )
        pairs = enumerate(zip(low, high, strict=False))
        common = next((n for n, (a, b) in pairs if a != b), min(len(low), len(high)))
        suffix = _between(low[common:], high[common:], share)
        raw_key = low[:common] + bytes(min(byte, 0x7F) for byte in suffix).rstrip(b"\0")
        key = encode_key(raw_key) if encoded else raw_key
    return key if start < key and (not end or key < end) else None


def _between(start: bytes, end: bytes, share: float) -> bytes:
    """The first eight bytes of a key at this share of the range from ``start`` to ``end``."""
    low = int.from_bytes(start[:8].ljust(8, b"\0"), "big")
    high = int.from_bytes(end[:8].ljust(8, b"\0") if end else b"\x7f" * 8, "big")
    middle = max(low, low + int((high - low) * share))
    return min(middle, (1 << 64) - 1).to_bytes(8, "big")


class Split(RegionFault):
    name = "split"
    description = (
        "a region is split in two, at its middle, a random key or one that clients write"
    )
    legend = "region split"
    admin_action = "pd-split-region"
    needs_pd = True
    slowness = 3
    caused_moments: ClassVar[tuple[str, ...]] = SPLIT

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        region = self._choose_region(injection, regions, stream)
        keys, observation = await self._split(injection.parameters.get("keys"), region, stream)
        injection.parameters |= {"region": region.id, "keys": keys}
        return self._conclude(
            injection, region.leader, observation, f"region {region.id} is whole"
        )

    async def _split(
        self, keys: list[str] | None, region: Region, stream: Stream
    ) -> tuple[list[str] | None, str | None]:
        """Split a region at these keys or at a random one; returns the keys and the observed effect."""
        encoded = self.world.spec.vocabulary == "txn"
        random_key = key_between(region.start, region.end, stream.random(), encoded=encoded)
        if keys is None:
            at_middle = stream.random() < 2 / 3
            is_narrow = region.start[:8] == region.end[:8]  # it may have a single key
            keys = [random_key.hex()] if random_key and (is_narrow or not at_middle) else []
            written_keys = await cluster_view.written_keys(self.world, region)
            if written_keys and stream.random() < _WRITTEN_KEY_SHARE:
                keys = [stream.choice(written_keys).hex()]
        was_requested = False

        async def split() -> None:
            nonlocal was_requested, keys
            now = (await cluster_view.regions(self.world)).get(region.id, region)
            if (now.start, now.end) != (region.start, region.end):
                return  # it is split already
            # After a failed request for the middle: the region has too few keys to have one.
            if was_requested and not keys and random_key is not None:
                keys = [random_key.hex()]
            was_requested = True
            request = {"region": region.id, "keys": keys, "version": now.epoch[1]}
            await self._pd_admin("pd-split-region", **request)

        async def observe() -> str | None:
            now = await cluster_view.regions(self.world)
            part_ids = [r.id for r in now.values() if _is_within(r, region)]
            pd_region_ids = await self._pd_region_ids()
            if len(part_ids) > 1 and pd_region_ids.issuperset(part_ids):
                return f"region {region.id} is now {', '.join(map(str, part_ids))}"
            return None

        observation = await self._repeat_until(split, observe, rounds=_SPLIT_ROUNDS)
        return keys, observation

    async def _pd_region_ids(self) -> set[int]:
        """The regions that the placement driver knows."""
        leader = cluster_view.pd_leader(await cluster_view.members(self.world))
        if leader is None:
            return set()
        node = self.world.testbed.node(leader)
        try:
            answer = await node.control("pd-regions", {})
        except (ConnectionError, TimeoutError, ValueError):
            return set()
        return {int(region[0]) for region, *_ in answer["regions"]}


class Merge(Split):
    """The peers first move to the neighbour's stores.  A region without a neighbour is split first."""

    name = "merge"
    description = "a region is merged into its neighbour"
    legend = "regions merged"
    admin_action = "pd-merge-region"
    slowness = 5
    caused_moments = MERGE

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        region = self._choose_region(injection, regions, stream)
        neighbours = neighbours_of(region, regions)
        if not neighbours:
            await self._split(injection.parameters.get("keys"), region, stream)
            now = await cluster_view.regions(self.world)
            region = now.get(region.id, region)
            neighbours = neighbours_of(region, now)
        if not neighbours:
            injection.targets = (region.leader,)
            return self._proof(region.leader, None, f"region {region.id} has no neighbour")
        by_id = {neighbour.id: neighbour for neighbour in neighbours}
        given_target = by_id.get(int(injection.parameters.get("into", 0)))
        merge_target = given_target or stream.choice(neighbours)

        async def merge() -> None:
            nonlocal region, merge_target
            now = await cluster_view.regions(self.world)
            source, target = now.get(region.id), now.get(merge_target.id)
            if source is not None and target is not None:
                neighbours = neighbours_of(source, now)
                # One of the two may have been split meanwhile.
                if target not in neighbours and neighbours:
                    target = stream.choice(neighbours)
                region, merge_target = source, target
            await self._pd_admin("pd-merge-region", region=region.id, into=merge_target.id)

        merged_elsewhere = "one of the two has ended in another one first"

        async def observe() -> str | None:
            now = await cluster_view.regions(self.world)
            successor = now.get(merge_target.id)
            pd_region_ids = await self._pd_region_ids()
            has_ended = (
                region.id not in now
                and region.id not in pd_region_ids
                and merge_target.id in pd_region_ids
            )
            if has_ended and successor and _was_merged_into(region, merge_target, now):
                return (
                    f"region {region.id} has ended in {merge_target.id}, now of version "
                    f"{successor.epoch[1]}"
                )
            return (
                merged_elsewhere if _was_merged_elsewhere(region, merge_target, now) else None
            )

        observation = await self._repeat_until(merge, observe, rounds=_MERGE_ROUNDS)
        injection.parameters |= {"region": region.id, "into": merge_target.id}
        failure = f"region {region.id} has not ended in {merge_target.id}"
        proof = self._conclude(injection, region.leader, observation, failure)
        if observation == merged_elsewhere:
            return Proof(
                target=region.leader, masked="another merge", observed=merged_elsewhere
            )
        return proof


class MovePeer(RegionFault):
    name = "move-peer"
    description = "a region's peer is replaced by one on another store"
    legend = "peer replaced"
    admin_action = "pd-move-peer"
    needs_pd = True
    min_stores = 4
    slowness = 4
    caused_moments = NEW_MEMBERS

    @classmethod
    def missing(cls, spec: TestSpec, system: System) -> str | None:
        if reason := super().missing(spec, system):
            return reason
        if fills_all_stores(spec, system):
            return (
                "needs a store without a peer of the region: raise --nodes, or give --option "
                "replicas=3"
            )
        return None

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        region = self._choose_region(injection, regions, stream)
        given_source = injection.parameters.get("from")
        source = given_source if given_source in region.peers else stream.choice(region.peers)
        destination = self._choose_other_node(
            injection, await self._stores_without(region.peers), "", stream
        )
        if destination is None:
            observed = f"region {region.id} has peers on all stores that are up"
            injection.targets = (source,)
            masked = self._other_fault() or "stores that went"  # there were more at first
            return Proof(target=source, masked=masked, observed=observed)

        async def move() -> None:
            nonlocal source, destination
            now = (await cluster_view.regions(self.world)).get(region.id, region).peers
            if source not in now and destination not in now:  # balancing was faster
                source = stream.choice(now)
            elif source in now and destination in now:
                free_stores = await self._stores_without(now)
                other = self._choose_other_node(injection, free_stores, "", stream)
                destination = other or destination
            assert destination is not None
            await self._move(region.id, source, destination)

        async def observe() -> str | None:
            now = (await cluster_view.regions(self.world)).get(region.id)
            if now is not None and destination in now.peers and source not in now.peers:
                return f"peers of region {region.id}: {', '.join(now.peers)}"
            return None

        observation = await self._repeat_until(move, observe, rounds=6)
        injection.parameters |= {"region": region.id, "from": source, "to": destination}
        failure = f"region {region.id} has not moved from {source} to {destination}"
        proof = self._conclude(injection, source, observation, failure)
        if not observation and region.id not in (
            await cluster_view.regions(self.world) or regions
        ):
            return Proof(target=source, masked="a merge", observed=failure)
        return proof

    async def _move(self, region: int, source: str, destination: str) -> None:
        stores = {"from": self._store_id(source), "to": self._store_id(destination)}
        await self._pd_admin("pd-move-peer", region=region, **stores)

    async def _stores_without(self, peers: tuple[str, ...]) -> tuple[str, ...]:
        """The live stores of the cluster that are not in ``peers``."""
        live_nodes = await self.ask_all("status")
        stores = await cluster_view.stores(self.world)
        removed_stores = {node for node, store in stores.items() if store["state"] != "up"}
        return tuple(
            node
            for node in live_nodes
            if node in self.world.client_nodes and node not in {*removed_stores, *peers}
        )


class ShufflePeers(MovePeer):
    name = "shuffle-peers"
    description = "a peer of each region is replaced by one on another store"
    legend = "peers shuffled"

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        moves = {
            region.id: (stream.choice(region.peers), stream.choice(free_stores))
            for region in regions.values()
            if (free_stores := await self._stores_without(region.peers))
        }
        injection.targets = tuple(dict.fromkeys(source for source, _ in moves.values()))
        if not moves:
            return Proof(
                target="cluster", masked="stores that went", observed="no store has room"
            )

        async def shuffle() -> None:
            now = await cluster_view.regions(self.world)
            for region_id, (source, destination) in moves.items():
                if (
                    region_id in now
                    and source in now[region_id].peers
                    and destination not in now[region_id].peers
                ):
                    await self._move(region_id, source, destination)

        async def observe() -> str | None:
            now = await cluster_view.regions(self.world)
            # Any other peers are accepted, because balancing may be faster.
            moved = sum(n in now and set(now[n].peers) != set(regions[n].peers) for n in moves)
            return f"{moved} of {len(regions)} regions have other peers" if moved else None

        observation = await self._repeat_until(shuffle, observe, rounds=6)
        words = observation or f"all {len(regions)} regions have the peers that they had"
        injection.parameters["regions"] = len(regions)
        return self._proof(injection.targets[0], bool(observation), words)


def _is_within(part: Region, whole: Region) -> bool:
    """Whether one region's range is part of another's."""
    ends_before = not whole.end or (bool(part.end) and part.end <= whole.end)
    return part.start >= whole.start and ends_before


def _was_merged_into(region: Region, merge_target: Region, now: Mapping[int, Region]) -> bool:
    """Whether ``region``, which has ended, was merged into this neighbour and not into the other one.

    The merged region may have been split again at once, often at the old boundary.
    """
    last_version = max(region.epoch[1], merge_target.epoch[1])
    newer_regions = [each for each in now.values() if each.epoch[1] > last_version]
    is_left = region.end == merge_target.start and bool(region.end)
    inner, outer = (region.end, region.start) if is_left else (region.start, region.end)

    def covered(key: bytes) -> bool:
        return any(each.can_split_at(key) for each in newer_regions)

    has_grown = any(each.id == merge_target.id for each in newer_regions)
    return has_grown and (covered(inner) or not (outer and covered(outer)))


def _was_merged_elsewhere(
    region: Region, merge_target: Region, now: Mapping[int, Region]
) -> bool:
    """Whether the placement driver has merged one of the two regions into another one by itself."""
    last_version = max(region.epoch[1], merge_target.epoch[1])
    newer_regions = [
        newer
        for newer in now.values()
        if newer.id != merge_target.id and newer.epoch[1] > last_version
    ]
    return any(
        _is_within(merge_target, newer) or (newer.id != region.id and _is_within(region, newer))
        for newer in newer_regions
    )


def neighbours_of(region: Region, regions: Mapping[int, Region]) -> list[Region]:
    return [
        other
        for other in regions.values()
        if (region.end and region.end == other.start)
        or (other.end and other.end == region.start)
    ]


NEMESES = {fault.name: fault for fault in (Split, Merge, MovePeer, ShufflePeers)}
