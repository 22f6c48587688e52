"""The client's cache of region ranges, region leaders and stores.

Any entry can be stale. In that case the store rejects the request and the client corrects the
entry. The rules follow TiKV's Go client:

- A region is not inserted if the cache has the same region with a greater version or
  conf_version, or an overlapping region with a greater version.  Inserting a region evicts
  older regions that overlap it.
- An entry that has been unused for ``idle_s`` is ignored.
- After a store fails, each region that it led is looked up again on its next use.

Keys and boundaries are in stored form (encoded in transactional mode). The caller passes in the
current time.

    >>> from splitbrain.cluster.messages.region import Epoch
    >>> cache = RegionCache()
    >>> cache.insert(Region(1, b"", b"m", Epoch(1, 2)), None, 0), cache.insert(Region(1), None, 0)
    (True, False)
    >>> cache.find(b"a", 0).region.id, cache.find(b"x", 0)
    (1, None)
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeVar

import msgspec
from sortedcontainers import SortedDict

from splitbrain.cluster.messages.pd_types import StoreMeta
from splitbrain.cluster.messages.raw import RawScan
from splitbrain.cluster.messages.region import (
    EpochNotMatch,
    KeyNotInRegion,
    Peer,
    PeerNotMatch,
    Region,
    RegionNotFound,
    StoreNotMatch,
)
from splitbrain.cluster.messages.txn import Scan

S = TypeVar("S", RawScan, Scan)

STALE_REGION_ERRORS = (
    EpochNotMatch,
    KeyNotInRegion,
    PeerNotMatch,
    RegionNotFound,
    StoreNotMatch,
)
"""Errors that indicate a stale cached region. See :meth:`RegionCache.on_region_error`."""

ABOVE_ALL_KEYS = b"\xff" * (8 * 1024 + 1)
"""A key greater than any that a store accepts (TiKV's ``max-key-size`` is 8 KiB).

It serves as the upper bound of a reverse scan over all keys. A store treats an empty upper bound in
a reverse scan as the lowest key, and would return nothing.
"""


class RegionLocation(msgspec.Struct, frozen=True):
    """A cached region, and its leader, if known."""

    region: Region
    leader: Peer | None = None


class _Entry:
    __slots__ = ("location", "stale", "used_ns")

    def __init__(self, location: RegionLocation, now_ns: int) -> None:
        self.location = location
        self.used_ns = now_ns
        self.stale = False


class RegionCache:
    """Caches regions by start key and stores by ID."""

    def __init__(self, *, idle_s: float = 600.0) -> None:
        self._idle_ns = int(idle_s * 1e9)
        self._entries: SortedDict = SortedDict()
        self._stores: dict[int, StoreMeta] = {}

    # -- regions -----------------------------------------------------------------------------

    def find(self, key: bytes, now_ns: int) -> RegionLocation | None:
        """Return the region that contains ``key``, if the cache has a fresh entry for it."""
        index = self._entries.bisect_right(key) - 1
        if index < 0:
            return None
        return self._use_if_fresh(self._entries.peekitem(index)[1], key, now_ns)

    def find_before(self, bound: bytes, now_ns: int) -> RegionLocation | None:
        """Return the region just below ``bound``, or the last region if ``bound`` is empty."""
        index = (self._entries.bisect_left(bound) if bound else len(self._entries)) - 1
        if index < 0:
            return None
        entry = self._entries.peekitem(index)[1]
        end = entry.location.region.end
        if end and not (bound and bound <= end):
            return None
        return self._use_if_fresh(entry, entry.location.region.start, now_ns)

    def _use_if_fresh(self, entry: _Entry, key: bytes, now_ns: int) -> RegionLocation | None:
        if entry.stale or not entry.location.region.covers(key):
            return None
        if now_ns - entry.used_ns >= self._idle_ns:
            return None
        entry.used_ns = now_ns
        return entry.location

    def insert(self, region: Region, leader: Peer | None, now_ns: int) -> bool:
        """Cache a region. Return False if the cache already has a newer one."""
        overlaps = list(self._overlapping_entries(region))
        conflicts = overlaps + [
            entry
            for entry in self._entries.values()
            if entry.location.region.id == region.id and entry not in overlaps
        ]
        newer_entries = [e for e in conflicts if _is_newer(e.location.region, region)]
        for entry in newer_entries:
            entry.stale = False  # PD has nothing newer than the cached entry
        if newer_entries:
            return False
        for entry in conflicts:
            del self._entries[entry.location.region.start]
        self._entries[region.start] = _Entry(RegionLocation(region, leader), now_ns)
        return True

    def _overlapping_entries(self, region: Region) -> Iterator[_Entry]:
        first = max(0, self._entries.bisect_right(region.start) - 1)
        for start in list(self._entries.islice(first)):
            if region.end and start >= region.end:
                return
            entry = self._entries[start]
            end = entry.location.region.end
            if not end or end > region.start:
                yield entry

    def drop(self, location: RegionLocation) -> None:
        """Remove the region, unless it has already been replaced by a newer one."""
        entry = self._entries.get(location.region.start)
        if entry is not None and entry.location.region == location.region:
            del self._entries[location.region.start]

    def on_region_error(
        self, location: RegionLocation, error: object, store_id: int, now_ns: int
    ) -> None:
        """Handle a region error by replacing the region with those listed in the error."""
        self.drop(location)
        if isinstance(error, StoreNotMatch):
            self._stores.pop(store_id, None)
        if isinstance(error, EpochNotMatch):
            for region in error.regions:
                self.insert(region, region.peer_on(store_id), now_ns)

    def update_leader(self, location: RegionLocation, leader: Peer | None) -> RegionLocation:
        """Cache the region's leader (None if unknown), and return the updated location."""
        changed = msgspec.structs.replace(location, leader=leader)
        entry = self._entries.get(location.region.start)
        if entry is not None and entry.location.region == location.region:
            entry.location, entry.stale = changed, False
        return changed

    def __len__(self) -> int:
        return len(self._entries)

    # -- stores ------------------------------------------------------------------------------

    def put_stores(self, stores: Iterable[StoreMeta]) -> None:
        self._stores.update((store.id, store) for store in stores)

    def knows_stores(self, region: Region) -> bool:
        return all(peer.store_id in self._stores for peer in region.peers)

    def store(self, store_id: int) -> StoreMeta | None:
        return self._stores.get(store_id)

    def store_on(self, node: str) -> StoreMeta | None:
        """Return the store on a node, or the newest one if the node has had several."""
        stores = [store for store in self._stores.values() if store.node == node]
        return max(stores, key=lambda store: store.id) if stores else None

    def on_store_failure(self, store_id: int) -> None:
        """Mark all regions led by this store as stale, so that they are looked up again."""
        for entry in self._entries.values():
            leader = entry.location.leader
            if leader is not None and leader.store_id == store_id:
                entry.stale = True


def _is_newer(cached_region: Region, new_region: Region) -> bool:
    if cached_region.epoch.version > new_region.epoch.version:
        return True
    return (
        cached_region.id == new_region.id
        and cached_region.epoch.conf_version > new_region.epoch.conf_version
    )


def cut_scan(scan: S, start: bytes, end: bytes) -> tuple[S, bytes | None]:
    """Clip a scan to the region [start, end). Also return the next start key, or None.

    >>> region_scan, next_start = cut_scan(RawScan(b"a", b"z"), b"", b"m")
    >>> region_scan.end, next_start
    (b'm', b'm')
    """
    if scan.reverse:
        region_scan = msgspec.structs.replace(
            scan, start=_min_end(scan.start, end), end=max(scan.end, start)
        )
        return region_scan, start if start > scan.end else None
    region_scan = msgspec.structs.replace(scan, end=_min_end(scan.end, end))
    return region_scan, end if end and (not scan.end or end < scan.end) else None


def _min_end(first: bytes, second: bytes) -> bytes:
    """Return the lower of two upper bounds, where an empty bound is unbounded."""
    return min(first, second) if first and second else first or second
