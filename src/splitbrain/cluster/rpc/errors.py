"""Converts errors between our structs and TiKV's ``errorpb.Error`` and ``kvrpcpb.KeyError``.

TiKV reports some errors as text, in a reply's field ``error`` instead of a region error.
MismatchMode is such a text here, and an ``abort`` for transactions.  An unknown error becomes
``OtherError``, after which the outcome of a write is unknown.

``retryable`` of a key error is set for write conflicts and missing locks, too, for clients that
check only that field.  Without another field it becomes an ``Abort`` here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import key_errors as k
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.rpc import errorpb_pb2 as errorpb
from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from splitbrain.cluster.rpc import metapb_pb2 as metapb
from splitbrain.cluster.rpc.protobuf_fields import (
    NO_NAMES,
    Codec,
    Field,
    Names,
    class_of,
    codec_for,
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
"""Region errors whose fields all exist in protobuf, by their field in ``errorpb.Error``."""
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
"""Key errors that are a message of their own, by their field in ``kvrpcpb.KeyError``."""
_KEY_ERROR_FIELDS = {codec.kind: field for field, codec in _KEY_ERRORS.items()}
_RETRYABLE = (k.WriteConflict, k.TxnLockNotFound)


def _text_of_mode(mode: str) -> str:
    """The text of MismatchMode."""
    return _MODE_PREFIX + mode


def _mode_of_text(text: str) -> m.MismatchMode | None:
    return (
        m.MismatchMode(mode=text.removeprefix(_MODE_PREFIX))
        if text.startswith(_MODE_PREFIX)
        else None
    )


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
    """If the error lists no regions, it gets the one that a cluster has before its first split."""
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
    """The first region of the list is the requested one; an empty list contains no epoch."""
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
"""``error`` of one key-value pair."""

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
    """For a reply with ``error``, or with ``errors``."""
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
    """The converter of a store reply's errors; None if it has no field for them."""
    struct_fields, wire_fields = reply.__struct_fields__, wire.DESCRIPTOR.fields_by_name
    if "region_error" in struct_fields:
        return _ERRORS if "errors" in wire_fields else _ERROR
    if "error" in struct_fields:
        return _RAW_ERROR if "error" in wire_fields else _RAW_ERROR_WITHOUT_TEXT
    return None
