"""Faults that make the placement driver split, merge and move regions under load."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from splitbrain.cluster.mvcc.codec import decode_key, encode_key
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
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

_WRITTEN_KEY_FRACTION = 0.5
"""The fraction of splits at a recently written key, where transactions are in progress."""
_SPLIT_ROUNDS = 6
"""The number of rounds that a split may take.

If a region has too few keys to have a midpoint, the placement driver searches for one for three
region heartbeats, and ignores explicit keys during that time. These rounds last twice as long as
the search.
"""

_MERGE_ROUNDS = 10
"""The number of rounds that a merge may take.

Balancing must first finish its work on the region. Up to three peers then move to other stores,
each taking one or two region heartbeats.
"""


def key_between(
    start: bytes, end: bytes, share: float, *, encoded: bool = True
) -> bytes | None:
    """Return a key at the fraction ``share`` of a region's range, or None if there is none.

    The key is text, like all workload keys. Keys are stored ``encoded`` in transactional mode, and
    unchanged in raw mode.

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
        # The bounds share a prefix, so choose the key from the bytes after that prefix.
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
    """Interpolate between the first eight bytes of ``start`` and ``end``."""
    low = int.from_bytes(start[:8].ljust(8, b"\0"), "big")
    high = int.from_bytes(end[:8].ljust(8, b"\0") if end else b"\x7f" * 8, "big")
    middle = max(low, low + int((high - low) * share))
    return min(middle, (1 << 64) - 1).to_bytes(8, "big")


class Split(RegionFault):
    """Makes the placement driver split a region in two.

    To confirm that the fault took effect, splitbrain checks that both of the resulting regions have
    a leader and are registered with the placement driver. The split is not undone afterward.
    """

    name = "split"
    description = (
        "Splits a region in two at its midpoint, at a random key or at a recently written key."
    )
    legend = "region split"
    wording = FaultWording("region split", ("region {region} was split", "a region was split"))
    admin_action = "pd-split-region"
    needs_pd = True
    slowness = 3
    caused_moments: ClassVar[tuple[str, ...]] = SPLIT
    optional_parameters: ClassVar[tuple[str, ...] | None] = ("region", "keys")

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        region = self._choose_region(injection, regions, stream)
        keys, observation = await self._split(injection.parameters.get("keys"), region, stream)
        injection.parameters |= {"region": region.id, "keys": keys}
        return self._conclude(
            injection, region.leader, observation, f"region {region.id} was not split"
        )

    async def _split(
        self, keys: list[str] | None, region: Region, stream: Stream
    ) -> tuple[list[str] | None, str | None]:
        """Split a region at the given keys or a random one. Return the keys and the observation."""
        encoded = self.run.spec.vocabulary == "txn"
        random_key = key_between(region.start, region.end, stream.random(), encoded=encoded)
        if keys is None:
            at_middle = stream.random() < 2 / 3
            is_narrow = region.start[:8] == region.end[:8]  # it may contain only one key
            keys = [random_key.hex()] if random_key and (is_narrow or not at_middle) else []
            written_keys = await cluster_view.written_keys(self.run, region)
            if written_keys and stream.random() < _WRITTEN_KEY_FRACTION:
                keys = [stream.choice(written_keys).hex()]
        was_requested = False

        async def split() -> None:
            nonlocal was_requested, keys
            now = (await cluster_view.regions(self.run)).get(region.id, region)
            if (now.start, now.end) != (region.start, region.end):
                return  # already split
            # If the request for the midpoint failed, the region has too few keys. Use a random key
            # instead.
            if was_requested and not keys and random_key is not None:
                keys = [random_key.hex()]
            was_requested = True
            request = {"region": region.id, "keys": keys, "version": now.epoch[1]}
            await self._pd_admin("pd-split-region", **request)

        async def observe() -> str | None:
            now = await cluster_view.regions(self.run)
            part_ids = [r.id for r in now.values() if _is_within(r, region)]
            pd_region_ids = await self._pd_region_ids()
            if len(part_ids) > 1 and pd_region_ids.issuperset(part_ids):
                return (
                    f"region {region.id} was split into regions {', '.join(map(str, part_ids))}"
                )
            return None

        observation = await self._repeat_until(split, observe, rounds=_SPLIT_ROUNDS)
        return keys, observation

    async def _pd_region_ids(self) -> set[int]:
        """Return the ids of the regions that are registered with the placement driver."""
        leader = cluster_view.pd_leader(await cluster_view.members(self.run))
        if leader is None:
            return set()
        node = self.run.testbed.node(leader)
        try:
            response = await node.control("pd-regions", {})
        except (ConnectionError, TimeoutError, ValueError):
            return set()
        return {int(region[0]) for region, *_ in response["regions"]}


class Merge(Split):
    """Makes the placement driver merge a region into an adjacent one.

    Before the merge, the region's replicas are moved to the stores that hold the adjacent region.
    If there is no adjacent region, the region is first split to create one. To confirm that the
    fault took effect, splitbrain checks that the region no longer exists, and that the adjacent
    region has taken over its key range. The merge is not undone afterward.
    """

    name = "merge"
    description = "Merges a region into an adjacent region."
    legend = "regions merged"
    wording = FaultWording(
        "region merge",
        ("region {region} was merged into region {into}", "two regions were merged"),
    )
    admin_action = "pd-merge-region"
    slowness = 5
    caused_moments = MERGE
    optional_parameters = ("region", "keys", "into")

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        region = self._choose_region(injection, regions, stream)
        neighbors = neighbors_of(region, regions)
        if not neighbors:
            await self._split(injection.parameters.get("keys"), region, stream)
            now = await cluster_view.regions(self.run)
            region = now.get(region.id, region)
            neighbors = neighbors_of(region, now)
        if not neighbors:
            injection.targets = (region.leader,)
            return self._proof(region.leader, None, f"region {region.id} has no neighbor")
        by_id = {neighbor.id: neighbor for neighbor in neighbors}
        given_target = by_id.get(int(injection.parameters.get("into", 0)))
        merge_target = given_target or stream.choice(neighbors)

        async def merge() -> None:
            nonlocal region, merge_target
            now = await cluster_view.regions(self.run)
            source, target = now.get(region.id), now.get(merge_target.id)
            if source is not None and target is not None:
                neighbors = neighbors_of(source, now)
                # One of the two regions may have been split since the last attempt.
                if target not in neighbors and neighbors:
                    target = stream.choice(neighbors)
                region, merge_target = source, target
            await self._pd_admin("pd-merge-region", region=region.id, into=merge_target.id)

        merged_elsewhere = "one of the two regions was merged into a third region first"

        async def observe() -> str | None:
            now = await cluster_view.regions(self.run)
            successor = now.get(merge_target.id)
            pd_region_ids = await self._pd_region_ids()
            has_ended = (
                region.id not in now
                and region.id not in pd_region_ids
                and merge_target.id in pd_region_ids
            )
            if has_ended and successor and _was_merged_into(region, merge_target, now):
                return (
                    f"region {region.id} was merged into region {merge_target.id}, which is "
                    f"now at version {successor.epoch[1]}"
                )
            return (
                merged_elsewhere if _was_merged_elsewhere(region, merge_target, now) else None
            )

        observation = await self._repeat_until(merge, observe, rounds=_MERGE_ROUNDS)
        injection.parameters |= {"region": region.id, "into": merge_target.id}
        failure = f"region {region.id} was not merged into region {merge_target.id}"
        proof = self._conclude(injection, region.leader, observation, failure)
        if observation == merged_elsewhere:
            return Proof(
                target=region.leader, masked="another merge", observed=merged_elsewhere
            )
        return proof


class MovePeer(RegionFault):
    """Makes the placement driver move one of a region's replicas (peers) to another store.

    To confirm that the fault took effect, splitbrain checks that the region's leader lists the new
    replica, and no longer lists the old one. The replica is not moved back afterward.
    """

    name = "move-peer"
    description = "Moves one replica of a region to another store."
    legend = "peer replaced"
    wording = FaultWording(
        "replica move",
        (
            "a replica of region {region} was moved from {from} to {to}",
            "a replica was moved to another store",
        ),
    )
    admin_action = "pd-move-peer"
    needs_pd = True
    min_stores = 4
    slowness = 4
    caused_moments = NEW_MEMBERS
    optional_parameters: ClassVar[tuple[str, ...] | None] = ("region", "from", "to")

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if reason := super().missing(spec, system):
            return reason
        if fills_all_stores(spec, system):
            return (
                "needs a store that has no peer of the region. Increase --nodes, or use "
                "--option replicas=3"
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
            observed = f"region {region.id} already has a peer on every live store"
            injection.targets = (source,)
            masked = self._other_fault() or "removed stores"  # the test began with more
            return Proof(target=source, masked=masked, observed=observed)

        async def move() -> None:
            nonlocal source, destination
            now = (await cluster_view.regions(self.run)).get(region.id, region).peers
            if source not in now and destination not in now:  # balancing moved the peer first
                source = stream.choice(now)
            elif source in now and destination in now:
                free_stores = await self._stores_without(now)
                other = self._choose_other_node(injection, free_stores, "", stream)
                destination = other or destination
            assert destination is not None
            await self._move(region.id, source, destination)

        async def observe() -> str | None:
            now = (await cluster_view.regions(self.run)).get(region.id)
            if now is not None and destination in now.peers and source not in now.peers:
                return f"peers of region {region.id}: {', '.join(now.peers)}"
            return None

        observation = await self._repeat_until(move, observe, rounds=6)
        injection.parameters |= {"region": region.id, "from": source, "to": destination}
        failure = f"region {region.id} has not moved from {source} to {destination}"
        proof = self._conclude(injection, source, observation, failure)
        if not observation and region.id not in (
            await cluster_view.regions(self.run) or regions
        ):
            return Proof(target=source, masked="a merge", observed=failure)
        return proof

    async def _move(self, region: int, source: str, destination: str) -> None:
        stores = {"from": self._store_id(source), "to": self._store_id(destination)}
        await self._pd_admin("pd-move-peer", region=region, **stores)

    async def _stores_without(self, peers: tuple[str, ...]) -> tuple[str, ...]:
        """Return the live stores in the cluster that are not in ``peers``."""
        live_nodes = await self.ask_all("status")
        stores = await cluster_view.stores(self.run)
        removed_stores = {node for node, store in stores.items() if store["state"] != "up"}
        return tuple(
            node
            for node in live_nodes
            if node in self.run.client_nodes and node not in {*removed_stores, *peers}
        )


class ShufflePeers(MovePeer):
    """Makes the placement driver move one random replica of every region to another store.

    To confirm that the fault took effect, splitbrain checks that a replica of at least one region
    has moved to another store. The replicas are not moved back afterward.
    """

    name = "shuffle-peers"
    description = "Moves one replica of every region to another store."
    legend = "peers shuffled"
    wording = FaultWording(
        "replica shuffle", "one replica of every region was moved to another store"
    )
    optional_parameters = ()
    recorded_parameters = ("regions",)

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
                target="cluster",
                masked="removed stores",
                observed="no store can take another peer",
            )

        async def shuffle() -> None:
            now = await cluster_view.regions(self.run)
            for region_id, (source, destination) in moves.items():
                if (
                    region_id in now
                    and source in now[region_id].peers
                    and destination not in now[region_id].peers
                ):
                    await self._move(region_id, source, destination)

        async def observe() -> str | None:
            now = await cluster_view.regions(self.run)
            # Accept any change of peers, because balancing may move them first.
            moved = sum(n in now and set(now[n].peers) != set(regions[n].peers) for n in moves)
            return f"{moved} of {len(regions)} regions have new peers" if moved else None

        observation = await self._repeat_until(shuffle, observe, rounds=6)
        observed_text = observation or f"none of the {len(regions)} regions has new peers"
        injection.parameters["regions"] = len(regions)
        return self._proof(injection.targets[0], bool(observation), observed_text)


def _is_within(part: Region, whole: Region) -> bool:
    """Whether one region's range is contained in another's."""
    ends_before = not whole.end or (bool(part.end) and part.end <= whole.end)
    return part.start >= whole.start and ends_before


def _was_merged_into(region: Region, merge_target: Region, now: Mapping[int, Region]) -> bool:
    """Whether the vanished ``region`` was merged into this neighbor rather than the other one.

    The merged region may have been split again immediately, often at the old boundary.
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
    """Whether the placement driver has independently merged either region into a third one."""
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


def neighbors_of(region: Region, regions: Mapping[int, Region]) -> list[Region]:
    return [
        other
        for other in regions.values()
        if (region.end and region.end == other.start)
        or (other.end and other.end == region.start)
    ]


NEMESES = {fault.name: fault for fault in (Split, Merge, MovePeer, ShufflePeers)}
