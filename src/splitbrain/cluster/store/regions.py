"""Pure functions that apply splits, merges and membership changes to a region, and pick split keys.

The epoch counters follow TiKV:

- A split increases ``version`` by the number of new regions, in all parts.
- A membership change increases ``conf_version`` by the number of changes. Leaving a joint
  configuration increases it by the number of peers whose role changes.
- PrepareMerge increments both counters, and RollbackMerge increments ``version`` again.
- After a merge, ``version`` is higher than it was in either region.

    >>> region = Region(1, peers=(Peer(1, 1), Peer(2, 2)))
    >>> left, right = split_region(region, (b"m",), (SplitIds(7, (8, 9)),))
    >>> left.id, left.end, [peer.id for peer in left.peers]
    (7, b'm', [8, 9])
    >>> right.id, right.start, right.epoch.version
    (1, b'm', 2)

A region is split at the key that halves its state, or at a recently written key. Finding the middle
takes time linear in the number of stored keys before it. A user key has many stored keys in several
column families, and a split never separates them.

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

# -- region changes ----------------------------------------------------------------------------


FIRST_REGION = 1
"""The id of a cluster's first region."""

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
    """A pending merge into ``target``. ``prepare`` is the source's PrepareMerge entry."""

    prepare: Entry
    target: Region


class RegionSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The data of a peer's snapshot.

    Attributes:
        region: the region's metadata at the snapshot's index.
        state: all column families.
        safe_point: the timestamp up to which garbage may have been collected from the state.
        merging: the prepared merge, if any.
        absorbed_regions: maps each merged region to the target of its merge. This covers regions
            that were merged into this one, or into any region from which it inherited keys. Region
            ids are never reused, so all peers of these regions are permanently obsolete.
    """

    region: Region
    state: bytes
    safe_point: int = 0
    merging: Merging | None = None
    absorbed_regions: Mapping[int, int] = {}


class PeerMetadata(msgspec.Struct, frozen=True, array_like=True):
    """The data that the log file stores for a peer, apart from its Raft state.

    Attributes:
        region: for a bootstrap peer without a snapshot, the first region. For a removed peer, its
            last region metadata.
        merge_target: the region that this one was merged into, as of the merge.
    """

    peer_id: int
    region: Region | None = None
    merge_target: Region | None = None


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(RegionSnapshot)
_metadata_decoder = msgspec.msgpack.Decoder(PeerMetadata)


def pack_snapshot(snapshot: RegionSnapshot) -> bytes:
    return _encode(snapshot)


def unpack_snapshot(data: bytes) -> RegionSnapshot:
    return _decoder.decode(data)


def pack_metadata(
    peer_id: int, region: Region | None = None, merge_target: Region | None = None
) -> bytes:
    return _encode(PeerMetadata(peer_id, region, merge_target))


def unpack_metadata(note: bytes) -> PeerMetadata:
    return _metadata_decoder.decode(note)


def first_region(store_ids: Iterable[int]) -> Region:
    """Create a cluster's first region, which covers all keys. Each peer has its store's id."""
    return Region(FIRST_REGION, peers=tuple(Peer(store_id, store_id) for store_id in store_ids))


def members(
    region: Region, nodes: Sequence[str]
) -> tuple[tuple[str, ...], tuple[str, ...], tuple[str, ...]]:
    """Return the store names of the voters, the learners and any outgoing (joint) voters."""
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
    """Whether the region overlaps [start, end)."""
    return (not end or region.start < end) and (not region.end or start < region.end)


def key_outside(
    keys: Iterable[bytes], region: Region, *, raw: bool = False
) -> KeyNotInRegion | None:
    """Return an error for the first of the user ``keys`` that is outside the region, if any."""
    if not region.start and not region.end:
        return None
    for key in keys:
        if not region.covers(key if raw else encode_key(key)):
            return KeyNotInRegion(key, region.id, region.start, region.end)
    return None


def split_region(
    region: Region, keys: Sequence[bytes], ids: Sequence[SplitIds]
) -> tuple[Region, ...]:
    """Return the parts in key order. The last one keeps the original id and peers."""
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
    """Return the region with these amounts added to its epoch."""
    old_epoch = region.epoch
    epoch = Epoch(old_epoch.conf_version + conf_version, old_epoch.version + version)
    return msgspec.structs.replace(region, epoch=epoch)


def merge_problem(source: Region, target: Region) -> str:
    """Return why ``source`` cannot be merged into ``target``, or an empty string if it can."""
    are_adjacent = (source.end and source.end == target.start) or (
        target.end and target.end == source.start
    )
    if not are_adjacent:
        return "they are not adjacent"
    placements = [
        {(peer.store_id, peer.role) for peer in region.peers} for region in (source, target)
    ]
    if placements[0] != placements[1]:
        return "their peers differ in stores or roles"
    if any(role in _AFTER_JOINT for _, role in placements[0]):
        return "they are still in a joint configuration"
    return ""


def merge_regions(target: Region, source: Region) -> Region:
    """Return the target region after the merge."""
    version = max(target.epoch.version, source.epoch.version) + 1
    epoch = Epoch(target.epoch.conf_version, version)
    left, right = (
        (source, target) if source.end and source.end == target.start else (target, source)
    )
    return Region(target.id, left.start, right.end, epoch, target.peers)


def change_problem(region: Region, changes: Sequence[PeerChange]) -> str:
    """Return why ``changes`` are invalid for the region's peers, or an empty string."""
    for change in changes:
        peer = region.peer_on(change.peer.store_id)
        if peer is None and change.kind is REMOVE:
            return f"store {change.peer.store_id} has no peer to remove"
        if peer is not None and peer.id != change.peer.id:
            return f"store {change.peer.store_id} has peer {peer.id}, not {change.peer.id}"
    return ""


def conf_changes(changes: Sequence[PeerChange], nodes: Sequence[str]) -> tuple[ConfChange, ...]:
    """Convert peer changes to the Raft core's format."""
    return tuple(
        ConfChange(_KINDS[change.kind], nodes[change.peer.store_id - 1]) for change in changes
    )


def change_peers(region: Region, changes: Sequence[PeerChange], *, joint: bool) -> Region:
    """Return the region after ``changes``. ``joint`` with no changes leaves the joint state."""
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
    """Return the key that splits the region into halves by key count, or an empty tuple.

    With ``by_bytes``, the halves have about the same size instead.
    """
    key = middle_by_bytes(state) if by_bytes else middle_by_keys(state)
    return (key,) if region.covers(key) and key != region.start else ()


def middle_by_keys(state: Columns) -> bytes:
    """Return the median key, weighted by versions, or an empty key if there is only one.

    If the first key has most of the versions, return the second key, because the left part must not
    be empty.
    """
    column = Column.WRITE if state.count(Column.WRITE) else Column.RAW
    first = _key_at(state, column, 0)
    second = _key_at(
        state, column, 0, versions_end(first) if column is Column.WRITE else first + b"\0"
    )
    if not second:
        return b""  # this is called often, so avoid scanning all versions
    return max(second, _key_at(state, column, state.count(column) // 2))


def middle_by_bytes(state: Columns) -> bytes:
    """Return the key that splits the size most evenly, or an empty key if there is only one."""
    if _has_one_key(state):
        return b""  # this is called often, so avoid scanning all versions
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
    """Whether all stored keys, if there are any, belong to the same user key."""
    first_and_last = {
        _user_key(column, key)
        for column in Column
        for reverse in (False, True)
        for key, _ in islice(state.scan(column, reverse=reverse), 1)
    }
    return len(first_and_last) < 2


def written_keys(entries: Iterable[Entry]) -> list[bytes]:
    """Return the sorted user keys that these log entries write."""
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
    """Return the user key at ``position``, counting from ``start``, or an empty key."""
    pairs = islice(state.scan(column, start), position, None)
    return next((_user_key(column, key) for key, _ in pairs), b"")


def _user_key(column: Column, key: bytes) -> bytes:
    return split_version(key)[0] if column in (Column.DEFAULT, Column.WRITE) else key
