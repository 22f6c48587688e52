"""Regions, the context by which a request names one, and the errors and requests about regions.

A region is a range of keys with its replicas.  Two counters, its epoch, order its descriptions.

The docstring of each region error states whether a write certainly did not and will not happen.  The
client relies on that.
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec

# -- regions -----------------------------------------------------------------------------------


class PeerRole(enum.IntEnum):
    """What a replica may do; the numbers are metapb.PeerRole's."""

    VOTER = 0
    LEARNER = 1
    INCOMING_VOTER = 2
    """In a joint configuration: votes in the new one only."""
    DEMOTING_VOTER = 3
    """In a joint configuration: votes in the old one only."""


class Peer(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One replica: ``id`` is never used again, by whichever region or store."""

    id: int
    store_id: int
    role: PeerRole = PeerRole.VOTER


class Epoch(msgspec.Struct, frozen=True, array_like=True, gc=False, order=True):
    """``conf_version`` grows with each change of the peers, ``version`` with each of the range."""

    conf_version: int = 1
    version: int = 1


class Region(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Keys of [start, end), as they are stored; an empty bound is none."""

    id: int
    start: bytes = b""
    end: bytes = b""
    epoch: Epoch = Epoch()
    peers: tuple[Peer, ...] = ()

    def covers(self, key: bytes) -> bool:
        return self.start <= key and (not self.end or key < self.end)

    def peer_on(self, store_id: int) -> Peer | None:
        for peer in self.peers:  # no generator: asked for with every request
            if peer.store_id == store_id:
                return peer
        return None


# -- the context of a request ------------------------------------------------------------------


REGION_ID = 1
"""The region over all stores with which a cluster begins."""
CONF_VERSION = 1
REGION_VERSION = 1


class Isolation(enum.IntEnum):
    """What a read may see; the numbers are kvrpcpb.IsolationLevel's."""

    SNAPSHOT = 0
    READ_COMMITTED = 1


class ReplicaRead(enum.IntEnum):
    """Which replica may serve a read, and what it owes the reader."""

    LEADER = 0
    """Linearizable: the leader, by ReadIndex or lease."""
    FOLLOWER = 1
    """Linearizable: any replica, after a ReadIndex that it asks of the leader."""
    STALE = 2
    """Any replica, of the version asked for, once that is below the region's safe timestamp."""
    EVENTUAL = 3
    """Any replica, from what it has applied.  Ours: TiKV's protocol has no such read."""


class Context(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Zero means unset, and is not checked.

    Attributes:
        conf_version: membership part of the region's epoch; not checked for reads and writes.
        version: range part of the epoch; must be equal, a newer client is refused too.
        peer_id: id of the region's peer on that store.
        term: not 0 only from a caller that wants StaleCommand when the term has moved on.
        isolation: of transactional reads.
        resolved_locks: start timestamps whose locks a read passes over: rolled back, pushed beyond
            the read, or committed after it.
        committed_locks: start timestamps whose locks a read takes for committed before it.
        is_retry: the client may have sent this before.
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
"""The context of a client that knows the one region and names no store."""


# -- region errors (errorpb) -------------------------------------------------------------------


class NotLeader(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Only the leader serves this.  A true no: the write was never appended."""

    leader: str = ""
    """Name of the node that is leader as far as known, or empty."""
    region_id: int = REGION_ID
    peer_id: int = 0
    """The region's peer on that node; 0: unknown."""


class StaleCommand(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The term has moved on.  A true no: another entry is committed in the write's place."""


class ServerIsBusy(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A queue is full.  A true no: nothing was appended."""

    reason: str = ""


class StoreNotMatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request was for another store.  A true no."""

    wanted: int = 0
    actual: int = 0


class PeerNotMatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The request was for another peer of the region (MismatchPeerId).  A true no."""

    wanted: int = 0
    actual: int = 0


class RegionNotFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The store has no such region.  The request was certainly not appended."""

    region_id: int = 0


class EpochNotMatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The region's range has changed since the client looked it up.  A true no.

    ``regions``: what is now where the client believed the region to be, as far as this store knows,
    with (conf_version, version) being the asked one's.  Empty: look it up again.
    """

    conf_version: int = CONF_VERSION
    version: int = REGION_VERSION
    regions: tuple[Region, ...] = ()


class KeyNotInRegion(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The key is outside of the region.  A true no: a write is tested as it is applied, by all."""

    key: bytes = b""
    region_id: int = 0
    start: bytes = b""
    end: bytes = b""


class RegionNotInitialized(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The peer waits for its first snapshot.  A true no."""

    region_id: int = 0


class MaxTimestampNotSynced(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A new leader has no timestamp yet from which async commit may count.  A true no."""


class ReadIndexNotReady(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The read could not be confirmed: the region changes, or has no leader.  Only for reads."""

    region_id: int = 0
    reason: str = ""


class DataIsNotReady(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A stale read wants more than is known to be complete here.  Told of reads only."""

    region_id: int = 0
    peer_id: int = 0
    safe_ts: int = 0


class ProposalInMergingMode(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The region is about to become a part of its neighbour.  A true no."""

    region_id: int = 0


class EntryTooLarge(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The write is larger than the log takes.  A true no, and no retry will help."""

    size: int = 0
    limit: int = 0
    region_id: int = REGION_ID


class MismatchMode(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A transactional request to a raw cluster, or vice versa.  No retry will help."""

    mode: str = ""
    """The mode of this cluster: ``raw`` or ``txn``."""


class UndeterminedResult(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The write was appended, and this store cannot know any more what became of it."""

    message: str = ""


class OtherError(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """An error of another system that is unknown here; the outcome of a write is unknown."""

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
    """Split the region of the context at these user keys; the store encodes them.

    ``raw``: they are keys of a raw cluster.
    """

    keys: tuple[bytes, ...]
    raw: bool = False
    context: Context = HERE


class SplitRegionReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """What is now where the region was, from left to right."""

    regions: tuple[Region, ...] = ()
    error: RegionError | None = None


class UnsafeDestroyRange(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Delete [start, end) on this store, in all its regions, without the Raft log.

    The bounds are user keys; an empty one is unbounded.  Other replicas differ from this one until they
    get the same request.
    """

    start: bytes = b""
    end: bytes = b""
    context: Context = HERE


class UnsafeDestroyRangeReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The range is deleted on this store, unless there is an error."""

    error: RegionError | None = None


RegionalRequest: TypeAlias = SplitRegion | UnsafeDestroyRange
RegionalAnswer: TypeAlias = SplitRegionReply | UnsafeDestroyRangeReply
