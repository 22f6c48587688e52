"""Converts the requests and replies of each supported ``tikvpb.Tikv`` method.

The .proto files define each method's messages, ``messages`` defines the reply type of each request,
and ``protobuf_fields`` derives the conversion of most fields. This module handles the remaining
fields.

A request for a feature that minitikv does not support (TTLs, other column families, API version 2)
raises :class:`~splitbrain.cluster.rpc.protobuf_fields.UnsupportedMessage`. The server returns its
message to the client.

    >>> method = METHODS[m.RawPut]
    >>> method.path, method.batch_name
    ('/tikvpb.Tikv/RawPut', 'RawPut')
    >>> names = Names(("n1", "n2"))
    >>> wire = method.request.to_wire(m.RawPut(key=b"k", value=b"v"), names)
    >>> method.request.from_wire(wire, names) == m.RawPut(key=b"k", value=b"v")
    True
    >>> wire = method.reply.to_wire(m.RawPutReply(m.NotLeader(leader="n2")), names)
    >>> wire.region_error.not_leader.leader.store_id
    2

TiKV reports some errors as text in a reply's ``error`` field instead of as a region error.
MismatchMode is sent this way for raw requests, and as an ``abort`` for transactional ones. An
unrecognized error becomes ``OtherError``, after which the outcome of a write is unknown.

Write conflicts and missing locks also set a key error's ``retryable`` field, for clients that check
only that field. A key error that has only this field is decoded as ``Abort``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import key_errors as k
from splitbrain.cluster.messages import txn
from splitbrain.cluster.messages.region import (
    Isolation,
    Region,
    ReplicaRead,
    SplitRegion,
    UnsafeDestroyRange,
)
from splitbrain.cluster.messages.txn import StoreSafeTs
from splitbrain.cluster.rpc import errorpb_pb2 as errorpb
from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from splitbrain.cluster.rpc import metapb_pb2 as metapb
from splitbrain.cluster.rpc import tikvpb_pb2 as tikvpb
from splitbrain.cluster.rpc.protobuf_fields import (
    NO_NAMES,
    Codec,
    Field,
    Method,
    Names,
    UnsupportedMessage,
    class_of,
    codec_for,
    constant,
    custom,
    enum_member,
    repeated,
    repeated_pairs,
    unsupported_field,
)

_MODE_PREFIX = "a request of another kind was sent to a cluster in mode "
_LIMIT_PATTERN = re.compile(r"limit of (\d+) bytes")
_REGION_CODEC = codec_for(Region, metapb.Region)
_LOCK_CODEC = codec_for(k.LockInfo, kvrpcpb.LockInfo)


def _codecs(message: Any, kinds: Mapping[str, Any]) -> Mapping[str, Codec]:
    fields = message.DESCRIPTOR.fields_by_name
    return {
        name: codec_for(kind, class_of(fields[name].message_type))
        for name, kind in kinds.items()
    }


_REGION_ERRORS = _codecs(
    errorpb.Error,
    {
        "stale_command": m.StaleCommand,
        "server_is_busy": m.ServerIsBusy,
        "store_not_match": m.StoreNotMatch,
        "mismatch_peer_id": m.PeerNotMatch,
        "region_not_found": m.RegionNotFound,
        "key_not_in_region": m.KeyNotInRegion,
        "region_not_initialized": m.RegionNotInitialized,
        "max_timestamp_not_synced": m.MaxTimestampNotSynced,
        "read_index_not_ready": m.ReadIndexNotReady,
        "data_is_not_ready": m.DataIsNotReady,
        "proposal_in_merging_mode": m.ProposalInMergingMode,
        "undetermined_result": m.UndeterminedResult,
    },
)
"""Region errors that convert directly to protobuf, by their field in ``errorpb.Error``."""
_REGION_ERROR_FIELDS = {codec.kind: field for field, codec in _REGION_ERRORS.items()}

_KEY_ERRORS = _codecs(
    kvrpcpb.KeyError,
    {
        "conflict": k.WriteConflict,
        "already_exist": k.AlreadyExist,
        "deadlock": k.Deadlock,
        "commit_ts_expired": k.CommitTsExpired,
        "txn_not_found": k.TxnNotFound,
        "txn_lock_not_found": k.TxnLockNotFound,
        "primary_mismatch": k.PrimaryMismatch,
        "assertion_failed": k.AssertionFailed,
    },
)
"""Key errors that have a dedicated message, by their field in ``kvrpcpb.KeyError``."""
_KEY_ERROR_FIELDS = {codec.kind: field for field, codec in _KEY_ERRORS.items()}
_RETRYABLE = (k.WriteConflict, k.TxnLockNotFound)


def _text_of_mode(mode: str) -> str:
    """Return the error text that represents MismatchMode."""
    return _MODE_PREFIX + mode


def _mode_of_text(text: str) -> m.MismatchMode | None:
    if not text.startswith(_MODE_PREFIX):
        return None
    return m.MismatchMode(mode=text.removeprefix(_MODE_PREFIX))


# -- region errors -------------------------------------------------------------------------------


def region_error_to_wire(error: m.RegionError, names: Names) -> errorpb.Error:
    text = type(error).__name__
    match error:
        case m.MismatchMode():
            return errorpb.Error(message=_text_of_mode(error.mode))
        case m.OtherError():
            return errorpb.Error(message=error.message)
        case m.NotLeader():
            store_id = names.id_of(error.leader)
            leader = None
            if store_id:
                leader = metapb.Peer(id=error.peer_id or store_id, store_id=store_id)
            not_leader = errorpb.NotLeader(region_id=error.region_id, leader=leader)
            fields: dict[str, Any] = {"not_leader": not_leader}
        case m.EpochNotMatch():
            fields = {"epoch_not_match": _epoch_to_wire(error, names)}
        case m.EntryTooLarge():
            large = errorpb.RaftEntryTooLarge(region_id=error.region_id, entry_size=error.size)
            fields = {"raft_entry_too_large": large}
            text = f"entry of {error.size} bytes exceeds the limit of {error.limit} bytes"
        case _:
            field = _REGION_ERROR_FIELDS[type(error)]
            fields = {field: _REGION_ERRORS[field].to_wire(error, names)}
    return errorpb.Error(message=text, **fields)


def _epoch_to_wire(error: m.EpochNotMatch, names: Names) -> errorpb.EpochNotMatch:
    """Convert EpochNotMatch, listing the cluster's initial region if the error lists none."""
    regions = [_REGION_CODEC.to_wire(region, names) for region in error.regions]
    if not regions and (error.conf_version or error.version):
        regions = [names.region(error.conf_version, error.version)]
    return errorpb.EpochNotMatch(current_regions=regions)


def region_error_from_wire(wire: errorpb.Error, names: Names) -> m.RegionError:
    fields = [field.name for field, _ in wire.ListFields() if field.name != "message"]
    match fields[0] if fields else "":
        case "":
            return _mode_of_text(wire.message) or m.OtherError(message=wire.message)
        case "not_leader":
            not_leader = wire.not_leader
            leader = names.name_of(not_leader.leader.store_id)
            peer_id = not_leader.leader.id if leader else 0
            return m.NotLeader(leader=leader, region_id=not_leader.region_id, peer_id=peer_id)
        case "epoch_not_match":
            return _epoch_from_wire(wire.epoch_not_match, names)
        case "raft_entry_too_large":
            limit = _LIMIT_PATTERN.search(wire.message)
            large = wire.raft_entry_too_large
            return m.EntryTooLarge(
                size=large.entry_size,
                limit=int(limit[1]) if limit else 0,
                region_id=large.region_id,
            )
        case field if field in _REGION_ERRORS:
            error: m.RegionError = _REGION_ERRORS[field].from_wire(getattr(wire, field), names)
            return error
        case unknown_field:
            return m.OtherError(message=f"{unknown_field}: {wire.message}")


def _epoch_from_wire(wire: errorpb.EpochNotMatch, names: Names) -> m.EpochNotMatch:
    """Convert EpochNotMatch, taking the epoch from the first listed region, if any."""
    regions = tuple(_REGION_CODEC.from_wire(region, names) for region in wire.current_regions)
    if not regions:
        return m.EpochNotMatch(conf_version=0, version=0)
    epoch = regions[0].epoch
    return m.EpochNotMatch(epoch.conf_version, epoch.version, regions)


# -- key errors ----------------------------------------------------------------------------------


def key_error_to_wire(error: k.TxnError) -> kvrpcpb.KeyError:
    if isinstance(error, k.Locked):
        return kvrpcpb.KeyError(locked=_LOCK_CODEC.to_wire(error.lock, NO_NAMES))
    if isinstance(error, k.Abort):
        return kvrpcpb.KeyError(abort=error.reason)
    field = _KEY_ERROR_FIELDS[type(error)]
    fields: dict[str, Any] = {field: _KEY_ERRORS[field].to_wire(error, NO_NAMES)}
    retryable = type(error).__name__ if isinstance(error, _RETRYABLE) else ""
    return kvrpcpb.KeyError(retryable=retryable, **fields)


def key_error_from_wire(wire: kvrpcpb.KeyError) -> k.TxnError:
    if wire.HasField("locked"):
        return k.Locked(_LOCK_CODEC.from_wire(wire.locked, NO_NAMES))
    for field, codec in _KEY_ERRORS.items():
        if wire.HasField(field):
            error: k.TxnError = codec.from_wire(getattr(wire, field), NO_NAMES)
            return error
    if wire.HasField("commit_ts_too_large"):
        return k.Abort(f"commit timestamp {wire.commit_ts_too_large.commit_ts} is too large")
    return k.Abort(wire.abort or wire.retryable)


KEY_ERROR = Field(
    lambda pair, _: {} if pair.error is None else {"error": key_error_to_wire(pair.error)},
    lambda wire, _: {
        "error": key_error_from_wire(wire.error) if wire.HasField("error") else None
    },
    ("error",),
)
"""Converts the ``error`` field of one key-value pair."""

# -- errors of a reply ---------------------------------------------------------------------------


def _write_raw(reply: Any, names: Names) -> Mapping[str, Any]:
    if isinstance(reply.error, m.MismatchMode):
        return {"error": _text_of_mode(reply.error.mode)}
    return _write_raw_without_text(reply, names)


def _write_raw_without_text(reply: Any, names: Names) -> Mapping[str, Any]:
    if reply.error is None:
        return {}
    return {"region_error": region_error_to_wire(reply.error, names)}


def _read_raw(wire: Any, names: Names) -> Mapping[str, Any]:
    if wire.error and not wire.HasField("region_error"):
        return {"error": _mode_of_text(wire.error) or m.OtherError(message=wire.error)}
    return _read_raw_without_text(wire, names)


def _read_raw_without_text(wire: Any, names: Names) -> Mapping[str, Any]:
    if not wire.HasField("region_error"):
        return {}
    return {"error": region_error_from_wire(wire.region_error, names)}


def _write_key_errors(reply: Any, names: Names) -> Mapping[str, Any]:
    """Write the errors of a reply that has either an ``error`` or an ``errors`` field."""
    has_errors = hasattr(reply, "errors")
    if isinstance(reply.region_error, m.MismatchMode):
        key_error = kvrpcpb.KeyError(abort=_text_of_mode(reply.region_error.mode))
        return {"errors": [key_error]} if has_errors else {"error": key_error}
    if reply.region_error is not None:
        return {"region_error": region_error_to_wire(reply.region_error, names)}
    if has_errors:
        errors = [key_error_to_wire(error) for error in reply.errors]
        return {"errors": errors} if errors else {}
    return {} if reply.error is None else {"error": key_error_to_wire(reply.error)}


def _read_key_errors(wire: Any, names: Names) -> Mapping[str, Any]:
    if wire.HasField("region_error"):
        return {"region_error": region_error_from_wire(wire.region_error, names)}
    has_errors = "errors" in wire.DESCRIPTOR.fields_by_name
    wire_errors = wire.errors if has_errors else [wire.error] if wire.HasField("error") else []
    if not wire_errors:
        return {}
    if mode := _mode_of_text(wire_errors[0].abort):
        return {"region_error": mode}
    errors = tuple(map(key_error_from_wire, wire_errors))
    return {"errors": errors} if has_errors else {"error": errors[0]}


_RAW_ERROR = Field(_write_raw, _read_raw, ("error",))
_RAW_ERROR_WITHOUT_TEXT = Field(_write_raw_without_text, _read_raw_without_text, ("error",))
_ERROR = Field(_write_key_errors, _read_key_errors, ("region_error", "error"))
_ERRORS = Field(_write_key_errors, _read_key_errors, ("region_error", "errors"))


def error_field_for(reply: type[Any], wire: Any) -> Field | None:
    """Return the converter for a store reply's errors, or None if it has no error field."""
    struct_fields, wire_fields = reply.__struct_fields__, wire.DESCRIPTOR.fields_by_name
    if "region_error" in struct_fields:
        return _ERRORS if "errors" in wire_fields else _ERROR
    if "error" in struct_fields:
        return _RAW_ERROR if "error" in wire_fields else _RAW_ERROR_WITHOUT_TEXT
    return None


# -- the context of a request --------------------------------------------------------------------


def _write_context(request: Any, _: Names) -> Mapping[str, Any]:
    return {"context": _context(request.context)}


@lru_cache(maxsize=256)
def _context(context: m.Context) -> Any:
    """Build a context message. It is never mutated, so all requests to a peer can share it."""
    peer = None
    if context.store_id or context.peer_id:
        peer = metapb.Peer(id=context.peer_id, store_id=context.store_id)
    if context.replica_read is ReplicaRead.EVENTUAL:
        raise UnsupportedMessage(
            "cannot send a read with read_from='eventual', because TiKV's protocol does not "
            "support it"
        )
    return kvrpcpb.Context(
        region_id=context.region_id,
        region_epoch=metapb.RegionEpoch(conf_ver=context.conf_version, version=context.version),
        peer=peer,
        term=context.term,
        isolation_level=int(context.isolation),  # type: ignore[arg-type]
        replica_read=context.replica_read is ReplicaRead.FOLLOWER,
        stale_read=context.replica_read is ReplicaRead.STALE,
        resolved_locks=context.resolved_locks,
        committed_locks=context.committed_locks,
        is_retry_request=context.is_retry,
        cluster_id=context.cluster_id,
    )


def _read_context(request: Any, _: Names) -> Mapping[str, Any]:
    wire = request.context
    if wire.api_version not in (kvrpcpb.V1, kvrpcpb.V1TTL):
        raise UnsupportedMessage(
            "the request uses an unsupported API version: minitikv supports only API version "
            "1. Open the client without a keyspace"
        )
    context = m.Context(
        region_id=wire.region_id,
        conf_version=wire.region_epoch.conf_ver,
        version=wire.region_epoch.version,
        store_id=wire.peer.store_id,
        peer_id=wire.peer.id,
        term=wire.term,
        isolation=Isolation(enum_member(Isolation, wire.isolation_level)),
        replica_read=_replica_read(wire),
        resolved_locks=tuple(wire.resolved_locks),
        committed_locks=tuple(wire.committed_locks),
        is_retry=wire.is_retry_request,
        cluster_id=wire.cluster_id,
    )
    return {"context": context}


def _replica_read(wire: Any) -> ReplicaRead:
    if wire.stale_read:
        return ReplicaRead.STALE
    return ReplicaRead.FOLLOWER if wire.replica_read else ReplicaRead.LEADER


# -- unsupported features ------------------------------------------------------------------------

NO_TTL = "minitikv does not support keys with a time to live; leave ttl unset"
_NO_FORCE = (
    "minitikv does not support locking a key despite a conflict; leave force and "
    "wake_up_mode unset"
)


def _read_column_family(wire: Any, _: Names) -> Mapping[str, Any]:
    if wire.cf not in ("", "default"):
        raise UnsupportedMessage(
            f"minitikv does not support the raw column family {wire.cf!r}; leave cf unset"
        )
    return {}


_COMMON_FIELDS: Mapping[str, Field] = {
    "context": Field(_write_context, _read_context, ("context",)),
    "cf": Field(lambda _, __: {}, _read_column_family),
    "for_cas": constant("for_cas", True),  # TiKV then takes the key's latch, as minitikv does
    "ttl": unsupported_field("ttl", NO_TTL),
    "ttls": unsupported_field("ttls", NO_TTL),
    "sample_step": unsupported_field(
        "sample_step", "minitikv does not support sampled scans; leave sample_step unset"
    ),
    "force": unsupported_field("force", _NO_FORCE),
    "wake_up_mode": unsupported_field("wake_up_mode", _NO_FORCE),
}
"""Fields that are set or rejected in every request that has them."""

# -- custom field conversions --------------------------------------------------------------------

_VALUE = custom(
    "value",
    lambda reply: {"value": reply.value or b"", "not_found": reply.value is None},
    lambda wire: {"value": None if wire.not_found else wire.value},
)
_CAS = custom(
    "value previous",
    lambda request: {
        "value": request.value or b"",
        "delete": request.value is None,
        "previous_value": request.previous or b"",
        "previous_not_exist": request.previous is None,
    },
    lambda wire: {
        "value": None if wire.delete else wire.value,
        "previous": None if wire.previous_not_exist else wire.previous_value,
    },
)
_CAS_REPLY = custom(
    "previous",
    lambda reply: {
        "previous_value": reply.previous or b"",
        "previous_not_exist": reply.previous is None,
    },
    lambda wire: {"previous": None if wire.previous_not_exist else wire.previous_value},
)
_RAW_PAIRS = repeated_pairs("pairs", kvrpcpb.KvPair, "key", "value")
_KVS = repeated_pairs("pairs", kvrpcpb.KvPair, "key", "value", "kvs")
_RANGES = repeated_pairs("ranges", kvrpcpb.KeyRange, "start_key", "end_key")
_PAIRS = repeated("pairs", Codec(txn.Pair, kvrpcpb.KvPair, KEY_ERROR))
_CONSTRAINTS = repeated_pairs(
    "for_update_ts_constraints",
    kvrpcpb.PrewriteRequest.ForUpdateTSConstraint,
    "index",
    "expected_for_update_ts",
)
_TXNS = repeated_pairs("txns", kvrpcpb.TxnInfo, "txn", "status", "txn_infos")


def _write_keys(request: Any) -> Mapping[str, Any]:
    mutations = [
        kvrpcpb.Mutation(
            op=kvrpcpb.PessimisticLock,
            key=key,
            assertion=kvrpcpb.NotExist if absent else kvrpcpb.NoAssertion,
        )
        for key, absent in request.keys
    ]
    return {"mutations": mutations}


def _read_keys(wire: Any) -> Mapping[str, Any]:
    for mutation in wire.mutations:
        if mutation.op != kvrpcpb.PessimisticLock:
            raise UnsupportedMessage(
                f"the request has the unsupported lock operation {mutation.op}; minitikv "
                "supports only exclusive pessimistic locks"
            )
    keys = tuple(
        (mutation.key, mutation.assertion == kvrpcpb.NotExist) for mutation in wire.mutations
    )
    return {"keys": keys}


def _write_values(reply: Any) -> Mapping[str, Any]:
    if reply.values:
        return {
            "values": [value or b"" for value in reply.values],
            "not_founds": [value is None for value in reply.values],
        }
    return {"not_founds": [not present for present in reply.found]}


def _read_values(wire: Any) -> Mapping[str, Any]:
    present = tuple(not absent for absent in wire.not_founds)
    if not wire.values:
        return {"found": present}
    if present and len(present) != len(wire.values):
        raise UnsupportedMessage(
            f"malformed response: it has {len(wire.values)} values but {len(present)} "
            "not_founds flags, and the two counts must be equal"
        )
    presence = present or (True,) * len(wire.values)
    values = tuple(
        value if is_present else None
        for value, is_present in zip(wire.values, presence, strict=True)
    )
    return {"values": values, "found": present}


def _read_split_keys(wire: Any) -> Mapping[str, Any]:
    """Read the split keys. Old clients send a single key in a different field."""
    keys = tuple(wire.split_keys) or ((wire.split_key,) if wire.split_key else ())
    return {"keys": keys, "raw": wire.is_raw_kv}


_SPLIT_KEYS = custom(
    "keys raw",
    lambda request: {"split_keys": request.keys, "is_raw_kv": request.raw},
    _read_split_keys,
)
_REGIONS = repeated("regions", codec_for(Region, metapb.Region))


def _write_regions(reply: Any, names: Names) -> Mapping[str, Any]:
    fields = _REGIONS.write(reply, names)
    regions = fields["regions"]
    return {**fields, "left": regions[0], "right": regions[-1]} if len(regions) > 1 else fields


_KEY_RANGE = custom(
    "start end",
    lambda request: {
        "key_range": kvrpcpb.KeyRange(start_key=request.start, end_key=request.end)
    },
    lambda wire: {"start": wire.key_range.start_key, "end": wire.key_range.end_key},
)

# -- the methods ---------------------------------------------------------------------------------

_SERVICE = tikvpb.DESCRIPTOR.services_by_name["Tikv"]
_BATCH_NAMES = {
    field.message_type: field.name
    for field in tikvpb.BatchCommandsRequest.Request.DESCRIPTOR.fields
}


def _method(
    name: str,
    kind: type[Any],
    request_fields: Sequence[Field] = (),
    reply_fields: Sequence[Field] = (),
) -> Method:
    descriptor = _SERVICE.methods_by_name[name]
    reply = m.REPLY[kind]
    request, response = class_of(descriptor.input_type), class_of(descriptor.output_type)
    wire_fields = descriptor.input_type.fields_by_name
    common = [field for key, field in _COMMON_FIELDS.items() if key in wire_fields]
    return Method(
        f"/{_SERVICE.full_name}/{name}",
        Codec(kind, request, *common, *request_fields),
        Codec(reply, response, *reply_fields, error_field=error_field_for(reply, response)),
        _BATCH_NAMES.get(descriptor.input_type, ""),
    )


METHODS: Mapping[type[Any], Method] = {
    method.request.kind: method
    for method in (
        _method("RawGet", m.RawGet, reply_fields=[_VALUE]),
        _method("RawPut", m.RawPut),
        _method("RawDelete", m.RawDelete),
        _method("RawCompareAndSwap", m.RawCas, [_CAS], [_CAS_REPLY]),
        _method("RawScan", m.RawScan, reply_fields=[_KVS]),
        _method("RawBatchGet", m.RawBatchGet, reply_fields=[_RAW_PAIRS]),
        _method("RawBatchPut", m.RawBatchPut, [_RAW_PAIRS]),
        _method("RawBatchDelete", m.RawBatchDelete),
        _method("RawDeleteRange", m.RawDeleteRange),
        _method("RawBatchScan", m.RawBatchScan, [_RANGES], [_KVS]),
        _method("KvGet", txn.Get, reply_fields=[_VALUE]),
        _method("KvBatchGet", txn.BatchGet, reply_fields=[_PAIRS]),
        _method("KvScan", txn.Scan, reply_fields=[_PAIRS]),
        _method("KvScanLock", txn.ScanLock),
        _method("KvPrewrite", txn.Prewrite, [_CONSTRAINTS]),
        _method("KvCommit", txn.Commit),
        _method("KvBatchRollback", txn.BatchRollback),
        _method("KvCleanup", txn.Cleanup),
        _method("KvCheckTxnStatus", txn.CheckTxnStatus),
        _method("KvCheckSecondaryLocks", txn.CheckSecondaryLocks),
        _method("KvResolveLock", txn.ResolveLock, [_TXNS]),
        _method("KvTxnHeartBeat", txn.TxnHeartBeat),
        _method(
            "KvPessimisticLock",
            txn.PessimisticLock,
            [custom("keys", _write_keys, _read_keys)],
            [custom("values found", _write_values, _read_values)],
        ),
        _method("KVPessimisticRollback", txn.PessimisticRollback),  # sic: TiKV's name
        _method(
            "SplitRegion",
            SplitRegion,
            [_SPLIT_KEYS],
            [Field(_write_regions, _REGIONS.read, _REGIONS.struct_fields)],
        ),
        _method("UnsafeDestroyRange", UnsafeDestroyRange),
        _method("GetStoreSafeTS", StoreSafeTs, [_KEY_RANGE]),
    )
}
"""Maps each request type to its method."""


def rejection_response(message_class: Any, reason: str) -> Any:
    """Build a response that rejects a request, using an error text field or a region error."""
    fields = message_class.DESCRIPTOR.fields_by_name
    if "errors" in fields:
        return message_class(errors=[kvrpcpb.KeyError(abort=reason)])
    if "error" not in fields:
        return message_class(region_error=errorpb.Error(message=reason))
    if fields["error"].message_type is None:
        return message_class(error=reason)
    return message_class(error=kvrpcpb.KeyError(abort=reason))
