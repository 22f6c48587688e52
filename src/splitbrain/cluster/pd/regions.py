"""PD's index of regions by key and by id, which rejects stale heartbeats.

A heartbeat can be stale because it comes from a deposed leader, or arrives late or out of order. A
stale region would send clients to the wrong store. Like TiKV's PD, the index therefore rejects:

- a region with a lower ``version``, ``conf_version`` or Raft term than it has on record;
- a region that overlaps one with a higher ``version``, because the range has since been split or
  merged.

An accepted region replaces all other regions that it overlaps.

    >>> from splitbrain.cluster.messages.region import Epoch, Region
    >>> tree = RegionTree()
    >>> tree.put(RegionInfo(Region(1)))                    # all keys
    Accepted(changed=True, removed=())
    >>> tree.put(RegionInfo(Region(2, b"", b"m", Epoch(1, 2))))   # split off from 1
    Accepted(changed=True, removed=(1,))
    >>> tree.put(RegionInfo(Region(1)))                    # late
    Rejected(reason='overlaps region 2 of version 2')
    >>> tree.find(b"a").region.id, tree.find(b"z")
    (2, None)
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

import msgspec
from sortedcontainers import SortedDict

from splitbrain.cluster.messages.pd_types import DownPeer, PdRegion
from splitbrain.cluster.messages.region import Peer, Region

REGION_COST_BYTES = 16 << 10
"""A fixed size added to each region, so that a few keys in nearly empty regions cause no moves."""


class RegionInfo(msgspec.Struct, frozen=True, array_like=True):
    """A region as last reported by its leader. See ``RegionHeartbeat``."""

    region: Region
    leader: Peer | None = None
    term: int = 0
    down: tuple[DownPeer, ...] = ()
    pending: tuple[Peer, ...] = ()
    size_bytes: int = 0
    keys: int = 0

    @property
    def leader_store(self) -> int:
        return self.leader.store_id if self.leader is not None else 0

    @property
    def lagging_peer_ids(self) -> frozenset[int]:
        """Ids of pending and down peers."""
        return frozenset(
            (*(peer.id for peer in self.pending), *(down.peer.id for down in self.down))
        )

    @property
    def weight_bytes(self) -> int:
        """The weight of each of the region's peers when stores are balanced."""
        return REGION_COST_BYTES + self.size_bytes

    def without_statistics(self) -> RegionInfo:
        return RegionInfo(self.region, self.leader, self.term)

    def to_pd_region(self) -> PdRegion:
        return PdRegion(self.region, self.leader, self.pending, self.down)


class Accepted(NamedTuple):
    """The result of accepting a region.

    ``changed`` is true if its range, peers or leader changed. ``removed`` lists the regions that it
    replaced.
    """

    changed: bool
    removed: tuple[int, ...]


class Rejected(NamedTuple):
    """The result of rejecting a stale region."""

    reason: str


class RegionTree:
    """A set of non-overlapping regions, which may have gaps between them."""

    def __init__(self) -> None:
        self._by_id: dict[int, RegionInfo] = {}
        self._starts: SortedDict = SortedDict()

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[RegionInfo]:
        for region_id in self._starts.values():
            yield self._by_id[region_id]

    def put(self, info: RegionInfo) -> Accepted | Rejected:
        """Insert a region unless it is stale. Takes O(log n) time, plus time per replaced region."""
        region = info.region
        old_info = self._by_id.get(region.id)
        if old_info is not None:
            reason = self._stale_reason(info, old_info)
            if reason:
                return Rejected(reason)
        overlapping = [info.region for info in self.scan(region.start, region.end)]
        for other in overlapping:
            if other.id != region.id and other.epoch.version > region.epoch.version:
                return Rejected(f"overlaps region {other.id} of version {other.epoch.version}")
        removed = tuple(other.id for other in overlapping if other.id != region.id)
        for region_id in removed:
            self.remove(region_id)
        if old_info is not None:
            del self._starts[old_info.region.start]
        self._by_id[region.id] = info
        self._starts[region.start] = region.id
        changed = (
            old_info is None or old_info.region != region or old_info.leader != info.leader
        )
        return Accepted(changed, removed)

    def _stale_reason(self, info: RegionInfo, old: RegionInfo) -> str:
        """Return why ``info`` is older than the same region's ``old`` record, or an empty string."""
        new_epoch, epoch = info.region.epoch, old.region.epoch
        if new_epoch.version < epoch.version or new_epoch.conf_version < epoch.conf_version:
            return f"epoch {new_epoch} is behind {epoch}"
        if info.term and info.term < old.term:
            return f"term {info.term} is behind {old.term}"
        return ""

    def remove(self, region_id: int) -> None:
        info = self._by_id.pop(region_id, None)
        if info is not None:
            del self._starts[info.region.start]

    def get(self, region_id: int) -> RegionInfo | None:
        return self._by_id.get(region_id)

    def find(self, key: bytes) -> RegionInfo | None:
        """Return the region that contains ``key``, or None if there is no record of one."""
        position = self._starts.bisect_right(key) - 1
        if position < 0:
            return None
        info = self._by_id[self._starts.peekitem(position)[1]]
        return info if info.region.covers(key) else None

    def neighbours(self, region_id: int) -> tuple[RegionInfo, ...]:
        """Return the adjacent regions, left first."""
        info = self.get(region_id)
        if info is None:
            return ()
        left = self.previous(info.region.start)
        right = self.find(info.region.end) if info.region.end else None
        return tuple(neighbour for neighbour in (left, right) if neighbour is not None)

    def previous(self, key: bytes) -> RegionInfo | None:
        """Return the region that precedes the one containing ``key``."""
        current = self.find(key)
        if current is None:
            return None
        position = self._starts.bisect_left(current.region.start) - 1
        if position < 0:
            return None
        info = self._by_id[self._starts.peekitem(position)[1]]
        return info if info.region.end == current.region.start else None

    def scan(self, start: bytes, end: bytes = b"", *, limit: int = 0) -> Iterator[RegionInfo]:
        """Yield up to ``limit`` (0: no limit) regions that overlap [start, end), in key order."""
        first = self.find(start)
        low = first.region.start if first is not None else start
        keys = self._starts.irange(low, end or None, inclusive=(True, False))
        for key in list(islice(keys, limit or None)):
            yield self._by_id[self._starts[key]]
