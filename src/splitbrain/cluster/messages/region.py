"""A region: a range of keys, its replicas, and the two counters that tell its descriptions apart."""

from __future__ import annotations

import enum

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
        region_id: region of the key.
        conf_version: membership part of the region's epoch; not checked for reads and writes.
        version: range part of the epoch; must be equal, a newer client is refused too.
        store_id: which store is meant.
        peer_id: id of the region's peer on that store.
        term: not 0 only from a caller that wants StaleCommand when the term has moved on.
        isolation: of transactional reads.
        replica_read: see there.
        resolved_locks: start timestamps whose locks a read passes over: rolled back, pushed beyond
            the read, or committed after it.
        committed_locks: start timestamps whose locks a read takes for committed before it.
        is_retry: the client may have sent this before.
        cluster_id: of the cluster that is meant.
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
