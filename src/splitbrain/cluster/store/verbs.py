"""A store's control verbs, for administrators and tests.

    status                                            report the store's status
    transfer-leader {to, [region]}                    transfer a region's leadership
    campaign        {[region]}                        start an election now
    compact         {[region]}                        take a snapshot now
    dump            {[region]}                        report the applied index, range and digest
    split           {key, [id, peers], [region]}      split a region; the left part is the new one
    merge           {target, [region]}                merge a region into its neighbor
    peers           {changes, [joint, epoch], [region]}   change a region's peers
    hash            {[region], [safe_point]}          start a consistency check; returns index, term
    hash-node       {index, term, [path], [region]}   return a node of that check's hash tree
    written         {[region]}                        list recently written keys, in hexadecimal
    regions                                           list all regions on this store

``region`` defaults to the first region. ``key`` is text or bytes, and a transactional store encodes
it. ``id`` and ``peers`` are the ids of the new region and its peers, in the order of the existing
region's peers. If they are omitted, the placement driver allocates them.

Each change is [kind, store, peer id], where kind is add, learn or remove. ``joint`` without changes
leaves the joint configuration. A change that names an existing peer's id must also pass the
``epoch`` at which the region has that peer, because a removed peer must never be added again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from splitbrain.cluster.messages import RegionError
from splitbrain.cluster.messages.pd_types import PeerChange, PeerChangeKind, SplitIds
from splitbrain.cluster.messages.region import Epoch
from splitbrain.cluster.messages.region import Peer as PeerMeta
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.raft.types import Role
from splitbrain.cluster.store import effects
from splitbrain.cluster.store.peer import Peer
from splitbrain.cluster.store.regions import FIRST_REGION, written_keys

Reply = dict[str, Any]
Verb = Callable[[Peer, Mapping[str, Any]], Reply]
RequestSplit = Callable[[int, tuple[bytes, ...]], RegionError | None]

_SPLIT_USAGE = (
    "missing or invalid arguments for split, which requires the arguments key (text), id "
    "(the new region's id) and peers (its peer ids)"
)
_RECENT_ENTRIES = 10
"""The number of recent log entries that ``written`` searches for keys."""
_KINDS = {
    "add": PeerChangeKind.ADD_VOTER,
    "learn": PeerChangeKind.ADD_LEARNER,
    "remove": PeerChangeKind.REMOVE,
}


def run_verb(
    peers: Mapping[int, Peer],
    node: str,
    verb: str,
    arguments: Mapping[str, Any],
    request_split: RequestSplit | None = None,
) -> Reply:
    """Run any verb of this module except ``status`` on the store ``node``.

    ``request_split`` obtains ids from the placement driver, and then splits a region.

    Raises:
        ValueError: the verb or region is unknown, or an argument is invalid.
    """
    if verb == "regions":
        return {"regions": [_region(peer) for _, peer in sorted(peers.items())]}
    if verb not in _VERBS:
        raise ValueError(
            f"unknown verb {verb!r}: expected one of status, {', '.join(_VERBS)}, regions"
        )
    region_id = int(arguments.get("region", FIRST_REGION))
    peer = peers.get(region_id)
    if peer is None:
        raise ValueError(f"store {node} has no peer of region {region_id}")
    if verb == "split" and request_split is not None and "id" not in arguments:
        reply = _started_reply(request_split(region_id, (_key(peer, arguments),)))
    else:
        reply = _VERBS[verb](peer, arguments)
    peer.emit(effects.Wake(region_id))
    return reply


def _region(peer: Peer) -> Reply:
    region = peer.region
    reply: Reply = {"id": peer.region_id, "peer": peer.peer_id, "role": peer.raft.role.value}
    if peer.view.merging is not None:
        reply["merging"] = peer.view.merging.target.id
    if peer.raft.transferee:
        reply["transferee"] = peer.raft.transferee
    if region is not None:
        reply |= {
            "start": region.start.hex(),
            "end": region.end.hex(),
            "epoch": [region.epoch.conf_version, region.epoch.version],
            "peers": [
                [peer.id, peer.store_id, peer.role.name.lower()] for peer in region.peers
            ],
        }
    if peer.config.mode == "txn":
        reply["forgotten_locks"] = peer.transactions.leaked_locks()
        if peer.raft.role is Role.LEADER:
            reply["has_timestamp"] = peer.transactions.max_ts_term == peer.raft.term
    return reply


def _started_reply(error: RegionError | None) -> Reply:
    return {"started": error is None, "error": "" if error is None else repr(error)}


def _transfer_leader(peer: Peer, arguments: Mapping[str, Any]) -> Reply:
    to = arguments.get("to")
    if to not in peer.config.nodes:
        raise ValueError(
            f"cannot transfer leadership to {to!r}: the cluster has no store with that name"
        )
    return {"started": peer.raft.transfer_leader(to)}


def _dump(peer: Peer, arguments: Mapping[str, Any]) -> Reply:
    return {
        "applied": peer.raft.applied_index,
        "digest": peer.state.digest(),
        "region": _region(peer),
    }


def _split(peer: Peer, arguments: Mapping[str, Any]) -> Reply:
    key, ids = _key(peer, arguments), arguments.get("peers")
    if not isinstance(ids, list | tuple) or "id" not in arguments:
        raise ValueError(_SPLIT_USAGE)
    split_ids = SplitIds(int(arguments["id"]), tuple(int(peer_id) for peer_id in ids))
    return _started_reply(peer.changes.split((key,), (split_ids,)))


def _key(peer: Peer, arguments: Mapping[str, Any]) -> bytes:
    """Return the split key in its stored form."""
    key = arguments.get("key")
    if isinstance(key, str):
        key = key.encode()
    if not isinstance(key, bytes):
        raise ValueError(_SPLIT_USAGE)
    return encode_key(key) if peer.config.mode == "txn" else key


def _merge(peer: Peer, arguments: Mapping[str, Any]) -> Reply:
    if "target" not in arguments:
        raise ValueError(
            "missing argument: merge requires the argument target, the id of an adjacent region"
        )
    return _started_reply(peer.changes.merge_into(int(arguments["target"])))


def _change_peers(peer: Peer, arguments: Mapping[str, Any]) -> Reply:
    changes: list[PeerChange] = []
    for kind, node, peer_id in arguments.get("changes", ()):
        if kind not in _KINDS or node not in peer.config.nodes:
            raise ValueError(
                f"invalid change ({kind!r}, {node!r}) in the peers command: expected 'add', "
                "'learn' or 'remove', followed by the name of a store"
            )
        peer_meta = PeerMeta(int(peer_id), peer.config.nodes.index(node) + 1)
        changes.append(PeerChange(_KINDS[kind], peer_meta))
    epoch, joint = arguments.get("epoch"), bool(arguments.get("joint", False))
    return _started_reply(
        peer.changes.change_peers(changes, joint=joint, epoch=Epoch(*epoch) if epoch else None)
    )


def _start_hash(peer: Peer, arguments: Mapping[str, Any]) -> Reply:
    position = peer.hashes.start(int(arguments.get("safe_point", 0)))
    if not isinstance(position, tuple):
        return {"started": False, "error": repr(position)}
    index, term = position
    return {"started": True, "error": "", "index": index, "term": term}


def _hash_node(peer: Peer, arguments: Mapping[str, Any]) -> Reply:
    if "index" not in arguments or "term" not in arguments:
        raise ValueError(
            "missing argument: hash-node requires the arguments index and term, as returned "
            "by the hash command"
        )
    index, term = int(arguments["index"]), int(arguments["term"])
    return peer.hashes.node(index, term, str(arguments.get("path", "")))


def _written_keys(peer: Peer, arguments: Mapping[str, Any]) -> Reply:
    """List the most recently written keys, which show where a split would be most useful."""
    keys = written_keys(peer.raft.log.entries[-_RECENT_ENTRIES:])
    return {"keys": [key.hex() for key in keys]}


_VERBS: dict[str, Verb] = {
    "transfer-leader": _transfer_leader,
    "campaign": lambda peer, arguments: {"started": peer.raft.campaign()},
    "compact": lambda peer, arguments: {"snapshot": peer.compact()},
    "dump": _dump,
    "hash": _start_hash,
    "hash-node": _hash_node,
    "split": _split,
    "merge": _merge,
    "peers": _change_peers,
    "written": _written_keys,
}
