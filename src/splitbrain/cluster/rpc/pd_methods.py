"""Converts the requests and replies of each supported ``pdpb.PD`` method to and from protobuf.

This module works like ``tikv_methods``. ``ScatterRegion``, ``SetStoreState`` and ``WatchTopology``
are not part of TiKV's protocol. The store-to-PD methods exist for stores that implement only TiKV's
protocol, which detect a new PD leader when their stream closes. minitikv's stores run in the same
processes as PD and use the links between nodes instead.

The server sets the cluster ID in each reply's header (:func:`with_cluster_id`).

Errors are sent either as a gRPC status or as ``pdpb.Error``:

    PdNotLeader, PdBusy, PdUndetermined   status UNAVAILABLE: retry, possibly on another member
    ClusterMismatch                       status FAILED_PRECONDITION, as in PD
    PdRegionNotFound in a lookup          a reply with no region and no error, as in PD
    all others                            ``header.error``

A status holds only a code and a message, so the call's trailing metadata carries the exact error
for minitikv's clients (:data:`DETAIL`). ``header.error`` must be absent on success, because clients
reject any reply that contains it, regardless of its type.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import pd, pd_types
from splitbrain.cluster.messages.region import Peer, Region
from splitbrain.cluster.rpc import metapb_pb2 as metapb
from splitbrain.cluster.rpc import pdpb_pb2 as pdpb
from splitbrain.cluster.rpc.protobuf_fields import (
    Codec,
    Field,
    Method,
    Names,
    class_of,
    codec_for,
    constant,
    custom,
    nested,
    omitted,
    repeated,
    repeated_pairs,
)

# -- errors ------------------------------------------------------------------------------------


DETAIL = "minitikv-error-bin"
"""The trailing metadata key for the exact error."""

_UNAVAILABLE = (pd_types.PdNotLeader, pd_types.PdBusy, pd_types.PdUndetermined)
_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(pd_types.PdError)
_NUMBER = re.compile(r"\d+")


def status_of(error: pd_types.PdError | None) -> tuple[str, str] | None:
    """Return the gRPC status and message, or None for errors that are sent in the header."""
    if isinstance(error, _UNAVAILABLE):
        return "UNAVAILABLE", f"{type(error).__name__}: {_describe(error)}"
    if isinstance(error, pd_types.ClusterMismatch):
        text = f"mismatch cluster id, need {error.actual} but got {error.wanted}"
        return "FAILED_PRECONDITION", text
    return None


def _describe(error: pd_types.PdError) -> str:
    match error:
        case pd_types.PdNotLeader():
            return f"the leader is {error.leader or 'unknown'}"
        case pd_types.PdBusy():
            return error.reason
        case _:
            return "the outcome of the request is unknown"


def encode_detail(error: pd_types.PdError) -> bytes:
    """Encode the exact error for the trailing metadata."""
    return _encoder.encode(error)


def decode_detail(data: bytes) -> pd_types.PdError | None:
    """Decode the result of ``encode_detail``, or return None if the data is invalid."""
    try:
        error: pd_types.PdError = _decoder.decode(data)
    except msgspec.DecodeError:
        return None
    return error


# -- errors in the header ------------------------------------------------------------------------


def _to_wire(error: pd_types.PdError) -> pdpb.Error:
    match error:
        case pd_types.PdNotBootstrapped():
            return pdpb.Error(
                type=pdpb.NOT_BOOTSTRAPPED, message="the cluster is not bootstrapped"
            )
        case pd_types.PdAlreadyBootstrapped():
            return pdpb.Error(
                type=pdpb.ALREADY_BOOTSTRAPPED, message="the cluster is already bootstrapped"
            )
        case pd_types.PdRegionNotFound():
            text = f"region {error.region_id} not found"
            return pdpb.Error(type=pdpb.REGION_NOT_FOUND, message=text)
        case pd_types.PdRangeNotCovered():
            return pdpb.Error(
                type=pdpb.REGIONS_NOT_CONTAIN_ALL_KEY_RANGE,
                message="the regions do not cover the entire key range",
            )
        case pd_types.PdStoreNotFound():
            text = f"store {error.store_id} not found"
            return pdpb.Error(type=pdpb.UNKNOWN, message=text)
        case pd_types.PdStoreTombstone():
            text = f"store {error.store_id} was removed"
            return pdpb.Error(type=pdpb.STORE_TOMBSTONE, message=text)
        case pd_types.PdInvalid():
            return pdpb.Error(type=pdpb.INVALID_VALUE, message=error.message)
        case _:  # normally reported as a gRPC status
            return pdpb.Error(type=pdpb.UNKNOWN, message=type(error).__name__)


def _from_wire(wire: pdpb.Error) -> pd_types.PdError:
    number_match = _NUMBER.search(wire.message)
    object_id = int(number_match[0]) if number_match else 0
    match wire.type:
        case pdpb.NOT_BOOTSTRAPPED:
            return pd_types.PdNotBootstrapped()
        case pdpb.ALREADY_BOOTSTRAPPED:
            return pd_types.PdAlreadyBootstrapped()
        case pdpb.REGION_NOT_FOUND:
            return pd_types.PdRegionNotFound(region_id=object_id)
        case pdpb.REGIONS_NOT_CONTAIN_ALL_KEY_RANGE:
            return pd_types.PdRangeNotCovered()
        case pdpb.STORE_TOMBSTONE:
            return pd_types.PdStoreTombstone(store_id=object_id)
        case pdpb.UNKNOWN if number_match and "store" in wire.message:
            return pd_types.PdStoreNotFound(store_id=object_id)
        case _:
            return pd_types.PdInvalid(message=wire.message)


def _write(reply: Any, _: Names) -> Mapping[str, Any]:
    if reply.error is None:
        return {}
    return {"header": pdpb.ResponseHeader(error=_to_wire(reply.error))}


def _read(wire: Any, _: Names) -> Mapping[str, Any]:
    if not wire.header.HasField("error") or wire.header.error.type == pdpb.OK:
        return {}
    return {"error": _from_wire(wire.header.error)}


def _write_lookup(reply: Any, names: Names) -> Mapping[str, Any]:
    if isinstance(reply.error, pd_types.PdRegionNotFound):
        return {"header": pdpb.ResponseHeader()}
    return _write(reply, names)


def _read_lookup(wire: Any, names: Names) -> Mapping[str, Any]:
    fields = _read(wire, names)
    if not fields and not wire.HasField("region"):
        return {"error": pd_types.PdRegionNotFound()}
    return fields


ERROR_FIELD = Field(_write, _read, ("error",))
"""Converts a reply's ``error`` field."""
LOOKUP_ERROR_FIELD = Field(_write_lookup, _read_lookup, ("error",))
"""Converts the ``error`` field of a reply to GetRegion and similar lookups."""


VERSION = "8.5.0"
"""The TiKV release whose protocol is implemented. Clients check it for compatibility."""
NO_KEYSPACE = 0xFFFFFFFF
"""TiKV's ID for "no keyspace"."""

_PEER = codec_for(Peer, metapb.Peer)
_REGION = codec_for(Region, metapb.Region)


def with_cluster_id(wire: Any, cluster_id: int) -> Any:
    """Set the cluster ID in the header of the reply ``wire``."""
    wire.header.cluster_id = cluster_id
    return wire


# -- members -------------------------------------------------------------------------------------


def _member(name: str, member_id: int, names: Names) -> pdpb.Member:
    url = f"http://{names.address_of(name)}"
    return pdpb.Member(name=name, member_id=member_id, client_urls=[url], peer_urls=[url])


def _address(member: pdpb.Member) -> str:
    """Return a member's client address: its first URL without the scheme."""
    url = next(iter(member.client_urls), "")
    return str(url).rpartition("://")[2]


def _write_members(reply: Any, names: Names) -> Mapping[str, Any]:
    members = {member.name: _member(member.name, member.id, names) for member in reply.members}
    leader = members.get(reply.leader)
    return {"members": list(members.values()), "leader": leader, "etcd_leader": leader}


def _read_members(wire: Any, _: Names) -> Mapping[str, Any]:
    return {
        "members": tuple(
            pd_types.PdMember(member.name, member.member_id, _address(member))
            for member in wire.members
        ),
        "leader": wire.leader.name,
        "cluster_id": wire.header.cluster_id,
    }


# -- stores --------------------------------------------------------------------------------------


def _write_store(store: Any, names: Names) -> Mapping[str, Any]:
    address = store.address or names.address_of(store.node or names.name_of(store.id))
    return {"address": address, "peer_address": address, "version": store.version or VERSION}


def _read_store(wire: Any, names: Names) -> Mapping[str, Any]:
    return {"node": names.name_of(wire.id), "address": wire.address, "version": wire.version}


_STORE = Codec(
    pd_types.StoreMeta,
    metapb.Store,
    Field(_write_store, _read_store, ("node", "address", "version")),
    repeated_pairs("labels", metapb.StoreLabel, "key", "value"),
)
"""Converts a store. If the struct has no address, the configured address is used."""
_STORE_FIELD = nested("store", _STORE, required=True)


def _read_new_store(wire: Any, names: Names) -> Mapping[str, Any]:
    """Read an external store, which must not be given a local node's name whatever its ID."""
    store = _STORE_FIELD.read(wire, names)["store"]
    return {"store": msgspec.structs.replace(store, node="")}


_NEW_STORE = Field(_STORE_FIELD.write, _read_new_store, ("store",))
_STATS = codec_for(pd_types.StoreStats, pdpb.StoreStats)


def _write_stats(heartbeat: Any, names: Names) -> Mapping[str, Any]:
    stats = _STATS.to_wire(heartbeat.stats, names)
    stats.store_id = heartbeat.store_id
    return {"stats": stats}


def _read_stats(wire: Any, names: Names) -> Mapping[str, Any]:
    return {"store_id": wire.stats.store_id, "stats": _STATS.from_wire(wire.stats, names)}


# -- regions -------------------------------------------------------------------------------------


def _write_leader(pd_region: Any, names: Names) -> Mapping[str, Any]:
    """Write the region's leader or, if it is unknown, any peer, which will then redirect.

    TiKV's Rust client caches a region without a leader forever and never looks it up again.
    """
    leader = pd_region.leader or next(iter(pd_region.region.peers), None)
    return {} if leader is None else {"leader": _PEER.to_wire(leader, names)}


_PD_REGION = Codec(
    pd_types.PdRegion,
    pdpb.Region,
    Field(_write_leader, nested("leader", _PEER).read, ("leader",)),
    omitted("down"),
)


def _write_region(reply: Any, names: Names) -> Mapping[str, Any]:
    pd_region = _PD_REGION.to_wire(reply.region, names)
    leader = pd_region.leader if pd_region.HasField("leader") else None
    return {
        "region": pd_region.region,
        "leader": leader,
        "pending_peers": pd_region.pending_peers,
    }


def _read_region(wire: Any, names: Names) -> Mapping[str, Any]:
    return {"region": _PD_REGION.from_wire(wire, names)}


def _write_scan(reply: Any, names: Names) -> Mapping[str, Any]:
    """Write the regions twice, as PD does, because old clients read only the first two fields."""
    regions = [_PD_REGION.to_wire(region, names) for region in reply.regions]
    return {
        "region_metas": [region.region for region in regions],
        "leaders": [region.leader for region in regions],
        "regions": regions,
    }


_REGION_FIELD = Field(_write_region, _read_region, ("region",))
_REGIONS = repeated("regions", _PD_REGION)
_RANGES = repeated_pairs("ranges", pdpb.KeyRange, "start_key", "end_key")
_DOWN_PEER = Codec(
    pd_types.DownPeer,
    pdpb.PeerStats,
    custom(
        "down_s",
        lambda peer: {"down_seconds": int(peer.down_s)},
        lambda wire: {"down_s": float(wire.down_seconds)},
    ),
)

# -- operator steps ------------------------------------------------------------------------------

_CHANGE = codec_for(pd_types.PeerChange, pdpb.ChangePeer)


def _write_step(reply: Any, names: Names) -> Mapping[str, Any]:
    match reply.step:
        case pd_types.StepTransferLeader(peer=peer):
            return {"transfer_leader": pdpb.TransferLeader(peer=_PEER.to_wire(peer, names))}
        case pd_types.StepChangePeers(changes=changes):
            wire_changes = [_CHANGE.to_wire(change, names) for change in changes]
            if len(wire_changes) == 1:
                return {"change_peer": wire_changes[0]}
            return {"change_peer_v2": pdpb.ChangePeerV2(changes=wire_changes)}
        case pd_types.StepMerge(target=target):
            return {"merge": pdpb.Merge(target=_REGION.to_wire(target, names))}
        case pd_types.StepSplit(keys=keys):
            policy = pdpb.USEKEY if keys else pdpb.SCAN
            return {"split_region": pdpb.SplitRegion(policy=policy, keys=keys)}
        case _:
            return {}


def _read_step(wire: Any, names: Names) -> Mapping[str, Any]:
    step: pd_types.Step | None = None
    if wire.HasField("transfer_leader"):
        step = pd_types.StepTransferLeader(_PEER.from_wire(wire.transfer_leader.peer, names))
    elif wire.HasField("change_peer"):
        step = pd_types.StepChangePeers((_CHANGE.from_wire(wire.change_peer, names),))
    elif wire.HasField("change_peer_v2"):
        changes = (_CHANGE.from_wire(change, names) for change in wire.change_peer_v2.changes)
        step = pd_types.StepChangePeers(tuple(changes))
    elif wire.HasField("merge"):
        step = pd_types.StepMerge(_REGION.from_wire(wire.merge.target, names))
    elif wire.HasField("split_region"):
        step = pd_types.StepSplit(tuple(wire.split_region.keys))
    return {"step": step}


def with_target_peer(wire: Any, leader: metapb.Peer) -> Any:
    """Address the region heartbeat reply ``wire`` to the peer that sent the heartbeat."""
    wire.target_peer.CopyFrom(leader)
    return wire


# -- timestamps, ids and safe points -------------------------------------------------------------

_TIMESTAMP = custom(
    "physical logical",
    lambda reply: {"timestamp": pdpb.Timestamp(physical=reply.physical, logical=reply.logical)},
    lambda wire: {"physical": wire.timestamp.physical, "logical": wire.timestamp.logical},
)
_COUNT = custom(
    "count", lambda request: {"count": request.count}, lambda wire: {"count": wire.count or 1}
)
"""TiKV's stores omit the count when they need only one ID."""
_SERVICE_SAFE_POINT = custom(
    "service_id ttl_s",
    lambda struct: {"service_id": struct.service_id.encode(), "TTL": struct.ttl_s},
    lambda wire: {"service_id": wire.service_id.decode(errors="replace"), "ttl_s": wire.TTL},
)


def _write_gc_state(reply: Any) -> Mapping[str, Any]:
    state = pdpb.GCState(
        keyspace_scope=pdpb.KeyspaceScope(keyspace_id=NO_KEYSPACE),
        txn_safe_point=reply.txn_safe_point,
        gc_safe_point=reply.gc_safe_point,
    )
    return {"gc_state": state}


_GC_STATE = custom(
    "txn_safe_point gc_safe_point barriers",
    _write_gc_state,
    lambda wire: {
        "txn_safe_point": wire.gc_state.txn_safe_point,
        "gc_safe_point": wire.gc_state.gc_safe_point,
    },
)

# -- the methods ---------------------------------------------------------------------------------

_SERVICE = pdpb.DESCRIPTOR.services_by_name["PD"]


def _header(wire: Any) -> Field:
    """Return the converter for the target cluster ID in a request's header."""
    header = class_of(wire.DESCRIPTOR.fields_by_name["header"].message_type)
    return Field(
        lambda request, _: {"header": header(cluster_id=request.cluster_id)},
        lambda request, _: {"cluster_id": request.header.cluster_id},
        ("cluster_id",),
    )


def _method(
    name: str,
    kind: type[Any],
    request_fields: Sequence[Field] = (),
    reply_fields: Sequence[Field] = (),
    error_field: Field = ERROR_FIELD,
) -> Method:
    descriptor = _SERVICE.methods_by_name[name]
    request, response = map(class_of, (descriptor.input_type, descriptor.output_type))
    return Method(
        f"/{_SERVICE.full_name}/{name}",
        Codec(kind, request, _header(request), *request_fields),
        Codec(m.REPLY[kind], response, *reply_fields, error_field=error_field),
    )


def _lookup_method(name: str, kind: type[Any]) -> Method:
    return _method(name, kind, reply_fields=[_REGION_FIELD], error_field=LOOKUP_ERROR_FIELD)


TSO = _method("Tso", pd.Tso, [omitted("number")], [_TIMESTAMP, omitted("number")])
"""A bidirectional stream, with replies in request order."""

REGION_HEARTBEAT = _method(
    "RegionHeartbeat",
    pd.RegionHeartbeat,
    [repeated("down", _DOWN_PEER, "down_peers")],
    [Field(_write_step, _read_step, ("step",))],
)
"""A bidirectional stream with one reply per heartbeat, in order. A reply may carry a step."""

IS_BOOTSTRAPPED = _method("IsBootstrapped", pd.GetClusterInfo)
"""Used by TiKV's stores. minitikv's clients send GetClusterInfo to ``minitikv.Requests``."""

METHODS: Sequence[Method] = (
    _method(
        "GetMembers",
        pd.GetMembers,
        reply_fields=[
            Field(_write_members, _read_members, ("members", "leader", "cluster_id"))
        ],
    ),
    _method(
        "GetClusterInfo",
        pd.GetClusterInfo,
        reply_fields=[constant("serviceModes", [pdpb.PD_SVC_MODE]), omitted("bootstrapped")],
    ),
    _method("AllocID", pd.AllocId, [_COUNT]),
    _lookup_method("GetRegion", pd.GetRegion),
    _lookup_method("GetPrevRegion", pd.GetPrevRegion),
    _lookup_method("GetRegionByID", pd.GetRegionById),
    _method(
        "ScanRegions",
        pd.ScanRegions,
        reply_fields=[Field(_write_scan, _REGIONS.read, ("regions",))],
    ),
    _method("BatchScanRegions", pd.BatchScanRegions, [_RANGES], [_REGIONS]),
    _method("GetStore", pd.GetStore, reply_fields=[_STORE_FIELD, omitted("stats")]),
    _method("GetAllStores", pd.GetAllStores, reply_fields=[repeated("stores", _STORE)]),
    _method("GetGCSafePoint", pd.GetGcSafePoint),
    _method("UpdateGCSafePoint", pd.UpdateGcSafePoint),
    _method(
        "UpdateServiceGCSafePoint",
        pd.UpdateServiceGcSafePoint,
        [_SERVICE_SAFE_POINT],
        [_SERVICE_SAFE_POINT],
    ),
    _method("GetGCState", pd.GetGcState, reply_fields=[_GC_STATE]),
    _method("Bootstrap", pd.Bootstrap, [_NEW_STORE, omitted("others")]),
    _method("PutStore", pd.PutStore, [_NEW_STORE]),
    _method(
        "StoreHeartbeat",
        pd.StoreHeartbeat,
        [Field(_write_stats, _read_stats, ("store_id", "stats"))],
        [constant("cluster_version", VERSION), omitted("term")],
    ),
    _method("AskBatchSplit", pd.AskSplit),
    _method("ReportBatchSplit", pd.ReportSplit),
)
"""All unary methods except IS_BOOTSTRAPPED."""
