"""Regions, the request context that identifies a region, region errors and region requests.

A region is a range of keys together with its replicas. Its epoch is a pair of counters that shows
which of two descriptions of the region is newer.

The docstring of each region error states whether it is a *definite failure*, which means that the
write has not taken effect and never will. The client relies on this.
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec

# -- regions -----------------------------------------------------------------------------------


class PeerRole(enum.IntEnum):
    """The role of a replica. The values match metapb.PeerRole."""

    VOTER = 0
    LEARNER = 1
    INCOMING_VOTER = 2
    """A voter only in the new half of a joint configuration."""
    DEMOTING_VOTER = 3
    """A voter only in the old half of a joint configuration."""


class Peer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One replica of a region. Its ``id`` is never reused in any region or store."""

    id: int
    store_id: int
    role: PeerRole = PeerRole.VOTER


class Epoch(msgspec.Struct, frozen=True, array_like=True, gc=False, order=True):
    """``conf_version`` increases with each membership change, ``version`` with each range change."""

    conf_version: int = 1
    version: int = 1


class Region(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A region covering [start, end), in stored (encoded) keys. An empty bound is unbounded."""

    id: int
    start: bytes = b""
    end: bytes = b""
    epoch: Epoch = Epoch()
    peers: tuple[Peer, ...] = ()

    def covers(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    def peer_on(self, store_id: int) -> Peer | None:
        for peer in self.peers:  # avoids a generator, because every request calls this
            if peer.store_id == store_id:
                return peer
        return None


# -- the context of a request ------------------------------------------------------------------


REGION_ID = 1
"""The id of a cluster's first region."""
CONF_VERSION = 1
REGION_VERSION = 1


class Isolation(enum.IntEnum):
    """The isolation level of a read. The values match kvrpcpb.IsolationLevel."""

    SNAPSHOT = 0
    READ_COMMITTED = 1


class ReplicaRead(enum.IntEnum):
    """Which replicas may serve a read, and with what consistency."""

    LEADER = 0
    """A linearizable read from the leader, using ReadIndex or a lease."""
    FOLLOWER = 1
    """A linearizable read from any replica, which first requests a ReadIndex from the leader."""
    STALE = 2
    """A read from any replica, at a timestamp that the region's safe timestamp has reached."""
    EVENTUAL = 3
    """A read of any replica's applied state. This is an extension to TiKV's protocol."""


class Context(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The target and options of a request. A field that is zero is unset, and is not checked.

    Attributes:
        conf_version: the membership part of the region's epoch. It is not checked for reads and
            writes.
        version: the range part of the epoch. It must match exactly, so a newer one is also
            rejected.
        peer_id: the id of the region's peer on the target store.
        term: if nonzero, the request fails with StaleCommand when the term has changed.
        isolation: the isolation level of transactional reads.
        resolved_locks: the start timestamps of locks that a read may skip, because their
            transactions were rolled back, pushed past the read, or committed after it.
        committed_locks: the start timestamps of locks that a read treats as committed before it.
        is_retry: whether the client may have sent this request before.
    """

    region_id: int = REGION_ID
    conf_version: int = CONF_VERSION
    version: int = REGION_VERSION
    store_id: int = 0
    peer_id: int = 0
    term: int = 0
    isolation: Isolation = Isolation.SNAPSHOT
    replica_read: ReplicaRead = ReplicaRead.LEADER
    resolved_locks: tuple[int, ...] = ()
    committed_locks: tuple[int, ...] = ()
    is_retry: bool = False
    cluster_id: int = 0


HERE = Context()
"""The default context, which addresses the first region on whichever store receives it."""


# -- region errors (errorpb) -------------------------------------------------------------------


class NotLeader(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Only the leader serves this request. A definite failure: the write was never appended."""

    leader: str = ""
    """The node name of the last known leader, or empty."""
    region_id: int = REGION_ID
    peer_id: int = 0
    """The id of the region's peer on that node, or 0 if it is unknown."""


class StaleCommand(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The term has changed. A definite failure: another entry was committed at the write's index."""


class ServerIsBusy(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A queue is full. A definite failure: nothing was appended."""

    reason: str = ""


class StoreNotMatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request was addressed to another store. A definite failure."""

    wanted: int = 0
    actual: int = 0


class PeerNotMatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request was addressed to another peer of the region (MismatchPeerId). A definite failure."""

    wanted: int = 0
    actual: int = 0


class RegionNotFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The store has no such region. A definite failure: nothing was appended."""

    region_id: int = 0


class EpochNotMatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The region's range has changed since the client looked it up. A definite failure.

    ``conf_version`` and ``version`` are the current epoch of the requested region. ``regions``
    lists the regions on this store that now cover its old range. If the list is empty, the client
    must look the region up again.
    """

    conf_version: int = CONF_VERSION
    version: int = REGION_VERSION
    regions: tuple[Region, ...] = ()


class KeyNotInRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The key is outside the region. A definite failure: every replica checks this at apply time."""

    key: bytes = b""
    region_id: int = 0
    start: bytes = b""
    end: bytes = b""


class RegionNotInitialized(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The peer is waiting for its first snapshot. A definite failure."""

    region_id: int = 0


class MaxTimestampNotSynced(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A new leader has not yet fetched the timestamp that async commit needs. A definite failure."""


class ReadIndexNotReady(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The read could not be confirmed, because the region is changing or has no leader.

    Only reads fail with this error.
    """

    region_id: int = 0
    reason: str = ""


class DataIsNotReady(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A stale read's timestamp is above this replica's safe timestamp.

    Only reads fail with this error.
    """

    region_id: int = 0
    peer_id: int = 0
    safe_ts: int = 0


class ProposalInMergingMode(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The region is being merged into its neighbor. A definite failure."""

    region_id: int = 0


class EntryTooLarge(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The write exceeds the maximum entry size. A definite failure that must not be retried."""

    size: int = 0
    limit: int = 0
    region_id: int = REGION_ID


class MismatchMode(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A transactional request was sent to a raw cluster, or vice versa. It must not be retried."""

    mode: str = ""
    """The mode of this cluster: ``raw`` or ``txn``."""


class UndeterminedResult(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The write was appended, but this store can no longer determine its outcome."""

    message: str = ""


class OtherError(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """An unrecognized error from another system. The outcome of a write is unknown."""

    message: str = ""


RegionError: TypeAlias = (
    NotLeader
    | StaleCommand
    | ServerIsBusy
    | StoreNotMatch
    | PeerNotMatch
    | RegionNotFound
    | EpochNotMatch
    | KeyNotInRegion
    | RegionNotInitialized
    | MaxTimestampNotSynced
    | ReadIndexNotReady
    | DataIsNotReady
    | ProposalInMergingMode
    | EntryTooLarge
    | MismatchMode
    | UndeterminedResult
    | OtherError
)


# -- requests about regions --------------------------------------------------------------------


class SplitRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Split the context's region at these user keys, which the store encodes.

    ``raw`` is true if the keys belong to a raw cluster.
    """

    keys: tuple[bytes, ...]
    raw: bool = False
    context: Context = HERE


class SplitRegionReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The regions that now cover the original range, in key order."""

    regions: tuple[Region, ...] = ()
    error: RegionError | None = None


class UnsafeDestroyRange(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Delete [start, end) from all regions on this store, bypassing the Raft log.

    The bounds are user keys, and an empty bound is unbounded. This replica diverges from the others
    until they receive the same request.
    """

    start: bytes = b""
    end: bytes = b""
    context: Context = HERE


class UnsafeDestroyRangeReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to UnsafeDestroyRange."""

    error: RegionError | None = None


RegionalRequest: TypeAlias = SplitRegion | UnsafeDestroyRange
RegionalResponse: TypeAlias = SplitRegionReply | UnsafeDestroyRangeReply
