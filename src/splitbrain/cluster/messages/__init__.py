"""The messages that minitikv nodes and clients exchange.

The semantics follow TiKV's kvproto (``kvrpcpb``, ``errorpb``, ``metapb``), but the messages are
frozen structs. The simulator passes them unchanged, and ``cluster/rpc`` translates them to
protobuf. For links between stores, ``encode`` and ``decode`` serialize them as MessagePack arrays.

    request                 response                sent by
    RawGet                  RawGetReply             client
    RawPut                  RawPutReply             client
    RawDelete               RawDeleteReply          client
    RawCas                  RawCasReply             client
    RawScan                 RawScanReply            client
    RawBatch...             RawBatch...Reply        client
    RawDeleteRange          RawDeleteRangeReply     client
    see module ``txn``                              client
    see module ``pd``                               client or store, to the placement driver (PD)
    PdRaftBatch             none                    PD member to PD member
    RaftBatch               none                    store to store
    ReadAsk                 ReadGrant               store to store, for a follower read
    Echo                    EchoReply               store to store, to test both directions
    Probe                   none                    store to store, to test one direction

Requests carry no id. A response goes to the ``sender`` that accompanied the request, and the
transport (rpc or the simulator) gives each request a unique sender.

Raw responses have an ``error`` field, and transactional responses have a ``region_error`` field.
Each is either None or a :data:`RegionError`.

    >>> decode(encode(RawPut(key=b"k", value=b"v"))) == RawPut(key=b"k", value=b"v")
    True
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias, get_args

import msgspec

from splitbrain.cluster.messages.pd import (
    GetPrevRegion,
    GetRegionById,
    GetRegionReply,
    PdRaftBatch,
    PdRequest,
    PdResponse,
)
from splitbrain.cluster.messages.peers import (
    DeadlockFound,
    Echo,
    EchoReply,
    MergeAsk,
    MergeLost,
    Probe,
    RaftBatch,
    ReadAsk,
    ReadGrant,
    RegionMessage,
    WaitBegan,
    WaitOver,
)
from splitbrain.cluster.messages.raw import (
    RawBatchDelete,
    RawBatchDeleteReply,
    RawBatchGet,
    RawBatchGetReply,
    RawBatchPut,
    RawBatchPutReply,
    RawBatchRequest,
    RawBatchResponse,
    RawBatchScan,
    RawBatchScanReply,
    RawCas,
    RawCasReply,
    RawDelete,
    RawDeleteRange,
    RawDeleteRangeReply,
    RawDeleteReply,
    RawGet,
    RawGetReply,
    RawPut,
    RawPutReply,
    RawRequest,
    RawResponse,
    RawScan,
    RawScanReply,
)
from splitbrain.cluster.messages.region import (
    CONF_VERSION,
    REGION_ID,
    REGION_VERSION,
    Context,
    DataIsNotReady,
    EntryTooLarge,
    EpochNotMatch,
    KeyNotInRegion,
    MaxTimestampNotSynced,
    MismatchMode,
    NotLeader,
    OtherError,
    PeerNotMatch,
    ProposalInMergingMode,
    ReadIndexNotReady,
    RegionalRequest,
    RegionalResponse,
    RegionError,
    RegionNotFound,
    RegionNotInitialized,
    ServerIsBusy,
    StaleCommand,
    StoreNotMatch,
    UndeterminedResult,
)
from splitbrain.cluster.messages.txn import (
    SafeTsBatch,
    StoreSafeTs,
    StoreSafeTsReply,
    TxnRequest,
    TxnResponse,
)
from splitbrain.cluster.raft.types import Message as RaftMessage

Request: TypeAlias = RawRequest
"""A basic request from a raw client."""
Response: TypeAlias = RawResponse
"""The response to a :data:`Request`."""
Message: TypeAlias = (
    Request
    | Response
    | RawBatchRequest
    | RawBatchResponse
    | TxnRequest
    | TxnResponse
    | RegionalRequest
    | RegionalResponse
    | PdRequest
    | PdResponse
    | PdRaftBatch
    | RaftBatch
    | ReadAsk
    | ReadGrant
    | WaitBegan
    | WaitOver
    | DeadlockFound
    | SafeTsBatch
    | StoreSafeTs
    | StoreSafeTsReply
    | Echo
    | EchoReply
    | Probe
)
"""Any message that can be sent over the network."""

_KINDS = {kind.__name__: kind for kind in get_args(Message)}
REPLY: Mapping[type[Any], type[Any]] = {
    **{
        kind: _KINDS[f"{name}Reply"]
        for name, kind in _KINDS.items()
        if f"{name}Reply" in _KINDS
    },
    GetPrevRegion: GetRegionReply,
    GetRegionById: GetRegionReply,
}
"""The response type of each request type. With two exceptions, it is derived from the name."""

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(Message)


def encode(message: Message) -> bytes:
    return _encoder.encode(message)


def decode(data: bytes) -> Message:
    """Decode the output of ``encode``. Raise ``msgspec.ValidationError`` for other data."""
    message: Message = _decoder.decode(data)
    return message
