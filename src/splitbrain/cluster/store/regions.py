"""How splits, merges and changes of peers change a region, and where to split it; pure functions.

The epoch's counters are TiKV's.  A split raises ``version`` by the number of new regions, in all parts.
A change of peers raises ``conf_version`` by the number of changes, and leaving a joint configuration
raises it by the number of peers that get another role.  PrepareMerge raises both by one, and
RollbackMerge raises ``version`` by one more.  After a merge ``version`` is above that of both regions.

    >>> region = Region(1, peers=(Peer(1, 1), Peer(2, 2)))
    >>> left, right = split_region(region, (b"m",), (SplitIds(7, (8, 9)),))
    >>> (left.id, left.end, left.peers), (right.id, right.start, right.epoch.version)
    ((7, b'm', (Peer(id=8, store_id=1, role=<PeerRole.VOTER: 0>), \
Peer(id=9, store_id=2, role=<PeerRole.VOTER: 0>))), (1, b'm', 2))

A region is split at the key that halves its state, or at a recently written key.  The search for the
middle is linear in the number of stored keys before it.  A user's key has many stored keys, in several
columns, and a split never separates them.

    >>> state = Columns()
    >>> state.apply([(Column.RAW, b"%d" % n, b"x" * size) for n, size in enumerate((1, 1, 1, 9))])
    >>> middle_by_keys(state), middle_by_bytes(state)
    (b'2', b'3')
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import islice
from operator import itemgetter

import msgspec

from splitbrain.cluster.messages import KeyNotInRegion
from splitbrain.cluster.messages.pd_types import PeerChange, PeerChangeKind, SplitIds
from splitbrain.cluster.messages.region import Epoch, Peer, PeerRole, Region
from splitbrain.cluster.mvcc.codec import encode_key, split_version, versions_end
from splitbrain.cluster.raft.types import ConfChange, ConfChangeKind, Entry, EntryKind
from splitbrain.cluster.storage.columns import Column, Columns
from splitbrain.cluster.storage.commands import Batch, Cas, Delete, Put, decode_command

# -- changes of a region -----------------------------------------------------------------------


FIRST_REGION = 1
"""The region with which a cluster begins."""

ADD_VOTER, ADD_LEARNER = PeerChangeKind.ADD_VOTER, PeerChangeKind.ADD_LEARNER
REMOVE = PeerChangeKind.REMOVE
_KINDS = {
    ADD_VOTER: ConfChangeKind.ADD_VOTER,
    ADD_LEARNER: ConfChangeKind.ADD_LEARNER,
    REMOVE: ConfChangeKind.REMOVE,
}
_AFTER_JOINT = {
    PeerRole.INCOMING_VOTER: PeerRole.VOTER,
    PeerRole.DEMOTING_VOTER: PeerRole.LEARNER,
}


class Merging(msgspec.Struct, frozen=True, array_like=True):
    """A region that waits to be merged into ``target``; ``prepare``: the entry of its PrepareMerge."""

    prepare: Entry
    target: Region


class RegionSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The data of a peer's snapshot.

    Attributes:
        region: its description at that index.
        state: all columns.
        safe_point: garbage up to it may have been collected from the state.
        merging: the merge that is prepared, if any.
        absorbed_regions: regions that were merged into this one, or into others from which it has got
            keys by splits and merges, each with the target of its own merge.  Region ids are never
            reused, so all peers of these regions are obsolete for good.
    """

    region: Region
    state: bytes
    safe_point: int = 0
    merging: Merging | None = None
    absorbed_regions: Mapping[int, int] = {}


class PeerMetadata(msgspec.Struct, frozen=True, array_like=True):
    """What the log file stores of a peer besides its Raft state.

    Attributes:
        region: the first region, for a peer that began with the cluster and has no snapshot; for a
            removed peer, the last description that it had.
        merge_target: the region into which its region was merged, as it was then.
    """

    peer_id: int
    region: Region | None = None
    merge_target: Region | None = None


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(RegionSnapshot)
_note_decoder = msgspec.msgpack.Decoder(PeerMetadata)


def pack_snapshot(snapshot: RegionSnapshot) -> bytes:
    return _encode(snapshot)


def unpack_snapshot(data: bytes) -> RegionSnapshot:
    return _decoder.decode(data)


def pack_metadata(
    peer_id: int, region: Region | None = None, merge_target: Region | None = None
) -> bytes:
    return _encode(PeerMetadata(peer_id, region, merge_target))


def unpack_metadata(note: bytes) -> PeerMetadata:
    return _note_decoder.decode(note)


def first_region(store_ids: Iterable[int]) -> Region:
    """The region with which a cluster begins, over all keys; each peer has the id of its store."""
    return Region(FIRST_REGION, peers=tuple(Peer(store_id, store_id) for store_id in store_ids))


def members(
    region: Region, nodes: Sequence[str]
) -> tuple[tuple[str, ...], tuple[str, ...], tuple[str, ...]]:
    """Voters, learners and outgoing voters (of a joint configuration), by the names of their stores."""
    peer_roles = [(nodes[peer.store_id - 1], peer.role) for peer in region.peers]
    is_joint = any(role in _AFTER_JOINT for _, role in peer_roles)
    voters = (PeerRole.VOTER, PeerRole.INCOMING_VOTER)
    outgoing = (PeerRole.VOTER, PeerRole.DEMOTING_VOTER)
    return (
        tuple(name for name, role in peer_roles if role in voters),
        tuple(name for name, role in peer_roles if role is PeerRole.LEARNER),
        tuple(name for name, role in peer_roles if role in outgoing) if is_joint else (),
    )


def overlap(region: Region, start: bytes, end: bytes) -> bool:
    """Does the region share a key with [start, end)?"""
    return (not end or region.start < end) and (not region.end or start < region.end)


def key_outside(
    keys: Iterable[bytes], region: Region, *, raw: bool = False
) -> KeyNotInRegion | None:
    """An error that names the first of users' ``keys`` whose stored form is not in the region."""
    if not region.start and not region.end:
        return None
    for key in keys:
        if not region.covers(key if raw else encode_key(key)):
            return KeyNotInRegion(key, region.id, region.start, region.end)
    return None


def split_region(
    region: Region, keys: Sequence[bytes], ids: Sequence[SplitIds]
) -> tuple[Region, ...]:
    """The parts from left to right; the last one keeps the old id and peers."""
    epoch = Epoch(region.epoch.conf_version, region.epoch.version + len(keys))
    parts: list[Region] = []
    start = region.start
    for key, split_ids in zip(keys, ids, strict=True):
        peers = tuple(
            Peer(peer_id, peer.store_id, peer.role)
            for peer_id, peer in zip(split_ids.peer_ids, region.peers, strict=True)
        )
        parts.append(Region(split_ids.region_id, start, key, epoch, peers))
        start = key
    parts.append(Region(region.id, start, region.end, epoch, region.peers))
    return tuple(parts)


def with_raised_epoch(region: Region, *, conf_version: int = 0, version: int = 0) -> Region:
    """The region, with these numbers added to its epoch."""
    old_epoch = region.epoch
    epoch = Epoch(old_epoch.conf_version + conf_version, old_epoch.version + version)
    return msgspec.structs.replace(region, epoch=epoch)


def merge_problem(source: Region, target: Region) -> str:
    """Why ``source`` cannot be merged into ``target``; empty if it can."""
    are_neighbours = (source.end and source.end == target.start) or (
        target.end and target.end == source.start
    )
    if not are_neighbours:
        return "they are not neighbours"
    placements = [
        {(peer.store_id, peer.role) for peer in region.peers} for region in (source, target)
    ]
    if placements[0] != placements[1]:
        return "their peers are not on the same stores, in the same roles"
    if any(role in _AFTER_JOINT for _, role in placements[0]):
        return "a joint configuration is not left yet"
    return ""


def merge_regions(target: Region, source: Region) -> Region:
    """The target after the merge."""
    version = max(target.epoch.version, source.epoch.version) + 1
    epoch = Epoch(target.epoch.conf_version, version)
    left, right = (
        (source, target) if source.end and source.end == target.start else (target, source)
    )
    return Region(target.id, left.start, right.end, epoch, target.peers)


def change_problem(region: Region, changes: Sequence[PeerChange]) -> str:
    """Why ``changes`` do not fit the region's peers; empty if they do."""
    for change in changes:
        peer = region.peer_on(change.peer.store_id)
        if peer is None and change.kind is REMOVE:
            return f"store {change.peer.store_id} has no peer to remove"
        if peer is not None and peer.id != change.peer.id:
            return f"store {change.peer.store_id} has peer {peer.id}, not {change.peer.id}"
    return ""


def conf_changes(changes: Sequence[PeerChange], nodes: Sequence[str]) -> tuple[ConfChange, ...]:
    """The same changes for the Raft core."""
    return tuple(
        ConfChange(_KINDS[change.kind], nodes[change.peer.store_id - 1]) for change in changes
    )


def change_peers(region: Region, changes: Sequence[PeerChange], *, joint: bool) -> Region:
    """The region after ``changes``; ``joint`` without changes leaves the joint configuration."""
    peers = list(region.peers)
    if joint and not changes:
        new_peers = [
            msgspec.structs.replace(peer, role=_AFTER_JOINT.get(peer.role, peer.role))
            for peer in peers
        ]
        count = sum(old != new for old, new in zip(peers, new_peers, strict=True))
        peers = new_peers
    else:
        count = len(changes)
        for change in changes:
            _change_peer(peers, change, joint=joint)
    epoch = Epoch(region.epoch.conf_version + count, region.epoch.version)
    return Region(region.id, region.start, region.end, epoch, tuple(peers))


def _change_peer(peers: list[Peer], change: PeerChange, *, joint: bool) -> None:
    new_peer = change.peer
    position = next(
        (n for n, peer in enumerate(peers) if peer.store_id == new_peer.store_id), None
    )
    old_role = PeerRole.LEARNER if position is None else peers[position].role
    if change.kind is REMOVE:
        if position is not None:
            del peers[position]
        return
    if change.kind is ADD_VOTER:
        is_joining = joint and old_role is PeerRole.LEARNER
        role = PeerRole.INCOMING_VOTER if is_joining else PeerRole.VOTER
    else:
        is_leaving = joint and old_role is PeerRole.VOTER
        role = PeerRole.DEMOTING_VOTER if is_leaving else PeerRole.LEARNER
    peer = Peer(new_peer.id, new_peer.store_id, role)
    if position is None:
        peers.append(peer)
    else:
        peers[position] = peer


# -- where to split a region -------------------------------------------------------------------


def middle_key(region: Region, state: Columns, *, by_bytes: bool = False) -> tuple[bytes, ...]:
    """The key that splits the region into two parts with equally many keys; empty if there is none.

    ``by_bytes``: into two parts of about the same size.
    """
    key = middle_by_bytes(state) if by_bytes else middle_by_keys(state)
    return (key,) if region.covers(key) and key != region.start else ()


def middle_by_keys(state: Columns) -> bytes:
    """The first key of the upper half of all keys, or of their versions; empty if there is only one.

    If the first key has most of the versions, it is the second key: the left part must not be empty.
    """
    column = Column.WRITE if state.count(Column.WRITE) else Column.RAW
    first = _key_at(state, column, 0)
    second = _key_at(
        state, column, 0, versions_end(first) if column is Column.WRITE else first + b"\0"
    )
    if not second:
        return b""  # without a scan of all versions, because this is called often
    return max(second, _key_at(state, column, state.count(column) // 2))


def middle_by_bytes(state: Columns) -> bytes:
    """The key at which the sizes of both parts differ least; empty if there is only one key."""
    if _has_one_key(state):
        return b""  # without a scan of all versions, because this is called often
    half_bytes, lower_bytes = state.size_bytes / 2, 0
    previous_key, split_key, split_key_bytes = None, b"", 0
    for key, size in merge(*(_sizes(state, column) for column in Column), key=itemgetter(0)):
        if key != previous_key:
            if lower_bytes >= half_bytes:
                is_closer = lower_bytes - half_bytes < half_bytes - split_key_bytes
                return key if is_closer or not split_key else split_key
            if previous_key is not None:
                split_key, split_key_bytes = key, lower_bytes
            previous_key = key
        lower_bytes += size
    return split_key


def _has_one_key(state: Columns) -> bool:
    """Do all stored keys, if there are any, belong to the same user's key?"""
    first_and_last = {
        _user_key(column, key)
        for column in Column
        for reverse in (False, True)
        for key, _ in islice(state.scan(column, reverse=reverse), 1)
    }
    return len(first_and_last) < 2


def written_keys(entries: Iterable[Entry]) -> list[bytes]:
    """The users' keys that these log entries write, sorted."""
    keys: set[bytes] = set()
    for entry in entries:
        command = decode_command(entry.data) if entry.kind is EntryKind.NORMAL else None
        if isinstance(command, Batch):
            keys.update(_user_key(column, key) for column, key, _ in command.writes)
        elif isinstance(command, Put | Delete | Cas):
            keys.add(command.key)
    return sorted(keys)


def _sizes(state: Columns, column: Column) -> Iterator[tuple[bytes, int]]:
    for key, value in state.scan(column):
        yield _user_key(column, key), len(key) + len(value)


def _key_at(state: Columns, column: Column, position: int, start: bytes = b"") -> bytes:
    """The user's key at ``position``, counted from ``start``; empty if there is none."""
    pairs = islice(state.scan(column, start), position, None)
    return next((_user_key(column, key) for key, _ in pairs), b"")


def _user_key(column: Column, key: bytes) -> bytes:
    return split_version(key)[0] if column in (Column.DEFAULT, Column.WRITE) else key
