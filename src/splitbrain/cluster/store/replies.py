"""Converts client requests to log commands, serves raw reads, and builds replies."""

from __future__ import annotations

from typing import Any, TypeAlias, get_args

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import raw, region, txn
from splitbrain.cluster.messages.raw import (
    RawBatchRequest,
    RawBatchResponse,
    RawRequest,
    RawResponse,
)
from splitbrain.cluster.messages.region import RegionalRequest, RegionalResponse, ReplicaRead
from splitbrain.cluster.messages.txn import TxnRequest, TxnResponse
from splitbrain.cluster.mvcc.service import READS
from splitbrain.cluster.storage.columns import Column, Columns
from splitbrain.cluster.storage.commands import (
    Batch,
    Cas,
    DataCommand,
    Delete,
    DeleteRange,
    Outcome,
    Put,
    raw_pairs,
)

AnyRaw: TypeAlias = RawRequest | RawBatchRequest
Request: TypeAlias = AnyRaw | TxnRequest
Reply: TypeAlias = RawResponse | RawBatchResponse | TxnResponse | RegionalResponse

RAW_REQUESTS: frozenset[type] = frozenset(get_args(RawRequest) + get_args(RawBatchRequest))
TXN_REQUESTS: frozenset[type] = frozenset(get_args(TxnRequest))
REGIONAL_REQUESTS: frozenset[type] = frozenset(get_args(RegionalRequest))
RAW_READS = (m.RawGet, m.RawScan, m.RawBatchGet, m.RawBatchScan)
ALL_READS = frozenset((*RAW_READS, *READS, txn.ListRecords))
RAW = Column.RAW

REPLY: dict[type, Any] = {
    request: getattr(module, request.__name__ + "Reply")
    for module, requests in (
        (raw, RAW_REQUESTS),
        (txn, TXN_REQUESTS),
        (region, REGIONAL_REQUESTS),
    )
    for request in requests
}
"""The reply type of each request type."""


def required_replica(request: Request | RegionalRequest) -> ReplicaRead:
    """Return which replicas may serve the request. Anything but a read requires the leader."""
    is_read = type(request) in ALL_READS
    return request.context.replica_read if is_read else ReplicaRead.LEADER


def rejection_reply(request: Request | RegionalRequest, error: m.RegionError) -> Reply:
    """Build the reply that rejects ``request`` with ``error``."""
    reply = REPLY[type(request)]
    response: Reply = (
        reply(region_error=error) if type(request) in TXN_REQUESTS else reply(error=error)
    )
    return response


def command_of(request: AnyRaw) -> DataCommand:
    """Convert a raw write to a log command."""
    version = request.context.version
    match request:
        case m.RawPut():
            return Put(request.key, request.value, version)
        case m.RawDelete():
            return Delete(request.key, version)
        case m.RawCas():
            return Cas(request.key, request.previous, request.value, version)
        case m.RawBatchPut():
            return Batch(tuple((RAW, key, value) for key, value in request.pairs), version)
        case m.RawBatchDelete():
            return Batch(tuple((RAW, key, None) for key in request.keys), version)
        case m.RawDeleteRange():
            return DeleteRange(request.start, request.end, version)
    raise AssertionError(f"internal error: expected a write, got {type(request).__name__}")


def reply_to(request: Request, outcome: Outcome) -> Reply:
    """Build the reply to a raw write that was applied with ``outcome``."""
    if isinstance(request, m.RawCas):
        return m.RawCasReply(outcome.succeed, outcome.previous)
    response: Reply = REPLY[type(request)]()
    return response


def keys_read(request: Request) -> tuple[bytes, ...]:
    """Return the keys of a read that must lie within the region.

    For a forward scan, this is its start key. Other bounds need no check, because the state has no
    keys outside the region. A transactional scan may have an empty start key in any region.
    """
    match request:
        case m.RawGet() | txn.Get():
            return (request.key,)
        case m.RawBatchGet() | txn.BatchGet():
            return request.keys
        case m.RawScan(reverse=False):
            return (request.start,)
        case txn.Scan(reverse=False) if request.start:
            return (request.start,)
        case m.RawBatchScan(reverse=False):
            return tuple(start for start, _ in request.ranges)
    return ()


def serve_raw_read(request: AnyRaw, state: Columns) -> Reply:
    match request:
        case m.RawGet():
            return m.RawGetReply(state.get(RAW, request.key))
        case m.RawBatchGet():
            pairs = ((key, state.get(RAW, key)) for key in request.keys)
            return m.RawBatchGetReply(
                tuple((key, value) for key, value in pairs if value is not None)
            )
        case m.RawScan():
            return m.RawScanReply(
                _pairs(request, state, request.start, request.end, request.limit)
            )
        case m.RawBatchScan():
            limit = request.each_limit
            parts = [_pairs(request, state, *bounds, limit) for bounds in request.ranges]
            return m.RawBatchScanReply(tuple(pair for part in parts for pair in part))
    raise AssertionError(f"internal error: expected a read, got {type(request).__name__}")


def _pairs(
    request: m.RawScan | m.RawBatchScan, state: Columns, start: bytes, end: bytes, limit: int
) -> tuple[tuple[bytes, bytes], ...]:
    pairs = raw_pairs(state, start, end, limit=limit, reverse=request.reverse)
    return tuple((key, b"") for key, _ in pairs) if request.key_only else tuple(pairs)


def size_of(request: Request | RegionalRequest) -> int:
    """Return the size of the keys and values that a request logs, or of a raw read's key.

    A commit or rollback counts each key once, and a lock request counts each key at least once. If
    a lock is granted, its commit is therefore never rejected as too large.
    """
    match request:
        case txn.Get() | txn.BatchGet() | txn.Scan():  # the most frequent requests
            return 0
        case m.RawPut():
            return len(request.key) + len(request.value)
        case m.RawCas():
            return len(request.key) + len(request.value or b"") + len(request.previous or b"")
        case m.RawGet() | m.RawDelete() | txn.Cleanup():
            return len(request.key)
        case m.RawScan():
            return len(request.start)
        case m.RawDeleteRange():
            return len(request.start) + len(request.end)
        case m.RawBatchPut():
            return sum(len(key) + len(value) for key, value in request.pairs)
        # Every lock names the primary, and the primary lock lists the secondaries
        case txn.Prewrite():
            pairs = sum(
                len(mutation.key) + len(mutation.value) for mutation in request.mutations
            )
            primaries = len(request.primary) * len(request.mutations)
            return pairs + primaries + sum(map(len, request.secondaries))
        case txn.PessimisticLock():
            return sum(len(key) + len(request.primary) for key, _ in request.keys)
        case txn.CheckTxnStatus() | txn.TxnHeartBeat():
            return len(request.primary)
        case (
            m.RawBatchDelete()
            | txn.Commit()
            | txn.BatchRollback()
            | txn.CheckSecondaryLocks()
            | txn.ResolveLock()
            | txn.PessimisticRollback()
            | region.SplitRegion()
        ):
            return sum(map(len, request.keys))
    return 0
