"""Classifies a response by whether the request took effect. Every verdict depends on this.

A client may report an operation as failed only if the operation did not take effect and never will.
One wrong entry in this table can make a correct cluster look invalid, or a broken one look valid.

    response or exception                   read        write
    response without an error               DONE        DONE
    NotLeader, ServerIsBusy, StaleCommand,
      StoreNotMatch, PeerNotMatch,
      RegionNotFound, EpochNotMatch,
      KeyNotInRegion, RegionNotInitialized,
      MaxTimestampNotSynced,
      ProposalInMergingMode                 RETRY       RETRY       not logged, or overwritten
    ReadIndexNotReady, DataIsNotReady       RETRY       RETRY       only occurs for reads
    EntryTooLarge, MismatchMode             REFUSED     REFUSED     not retryable
    ConnectionError                         RETRY       RETRY       not sent
    TimeoutError, EOFError                  RETRY       UNKNOWN     may still arrive
    UndeterminedResult, OtherError,
      a response of the wrong type          RETRY       UNKNOWN

A raw write is never retried after UNKNOWN. TiKV's own clients do retry it. As a result, a put can
be applied twice and overwrite another client's put in between, and a CAS can fail because its first
attempt succeeded. The seeded bugs C03 and C04 reproduce this behavior.

A transactional write is safe to retry, because the store recognizes duplicates by their start
timestamp. Its outcome is therefore RETRY with the ``undetermined`` flag, which means that it may
already have taken effect.

minitikv returns StaleCommand and RegionNotFound only if the write was definitely not applied. TiKV
also returns them when the outcome is unknown, so ``trust_refusals=False`` classifies them as
UNKNOWN.
"""

from __future__ import annotations

import enum
from typing import Any, get_args

import msgspec

from splitbrain.cluster.messages import raw, txn
from splitbrain.cluster.messages import region as errors

REPLIES: dict[type, type] = {
    request: reply
    for requests, replies in (
        (raw.RawRequest, raw.RawResponse),
        (raw.RawBatchRequest, raw.RawBatchResponse),
        (txn.TxnRequest, txn.TxnResponse),
    )
    for request, reply in zip(get_args(requests), get_args(replies), strict=True)
}
"""Maps each request class to its reply class."""

assert all(reply.__name__ == f"{request.__name__}Reply" for request, reply in REPLIES.items())

_READS: frozenset[type] = frozenset(
    (
        raw.RawGet,
        raw.RawScan,
        raw.RawBatchGet,
        raw.RawBatchScan,
        txn.Get,
        txn.BatchGet,
        txn.Scan,
        txn.ScanLock,
        txn.ListRecords,
    )
)


_RAW_WRITES = frozenset(get_args(raw.RawRequest | raw.RawBatchRequest)) - _READS
"""The only requests that are not idempotent."""


class Fate(enum.Enum):
    """The classification of one attempt."""

    DONE = "done"
    RETRY = "retry"
    """The request can be sent again."""
    REFUSED = "refused"
    """The request was rejected and will never take effect."""
    UNKNOWN = "unknown"


class Outcome(msgspec.Struct, frozen=True):
    """The outcome of one attempt.

    Attributes:
        code: the error code to record in the history.
        leader: the leader hint from a NotLeader error.
        try_next_node: whether the next attempt should go to another node.
        undetermined: whether the request may have taken effect, or may still do so.
    """

    fate: Fate
    code: str = ""
    leader: str = ""
    try_next_node: bool = False
    undetermined: bool = False


_CODES: dict[type, tuple[Fate, str, bool]] = {
    errors.NotLeader: (Fate.RETRY, "no-leader", True),
    errors.StaleCommand: (Fate.RETRY, "stale-command", True),
    errors.ServerIsBusy: (Fate.RETRY, "busy", False),
    errors.StoreNotMatch: (Fate.RETRY, "store-not-match", True),
    errors.PeerNotMatch: (Fate.RETRY, "peer-not-match", True),
    errors.RegionNotFound: (Fate.RETRY, "region-not-found", True),
    errors.EpochNotMatch: (Fate.RETRY, "epoch-not-match", False),
    errors.KeyNotInRegion: (Fate.RETRY, "key-not-in-region", True),
    errors.RegionNotInitialized: (Fate.RETRY, "region-not-initialized", False),
    errors.MaxTimestampNotSynced: (Fate.RETRY, "max-ts-not-synced", False),
    errors.ProposalInMergingMode: (Fate.RETRY, "merging", False),
    errors.ReadIndexNotReady: (Fate.RETRY, "read-index-not-ready", False),
    errors.DataIsNotReady: (Fate.RETRY, "data-not-ready", True),
    errors.EntryTooLarge: (Fate.REFUSED, "too-large", False),
    errors.MismatchMode: (Fate.REFUSED, "mismatch-mode", False),
    ConnectionError: (Fate.RETRY, "refused", True),
    TimeoutError: (Fate.UNKNOWN, "timeout", True),
    EOFError: (Fate.UNKNOWN, "connection-lost", True),
}
"""Maps an error type to its fate, its error code, and whether to try another node."""
_UNSURE_IN_TIKV = (errors.StaleCommand, errors.RegionNotFound)
"""Errors that TiKV also returns when the outcome of a write is unknown."""


def is_write(request: Any) -> bool:
    """Return whether the request can modify data."""
    return type(request) not in _READS


def region_error(answer: Any) -> object:
    is_raw = not hasattr(answer, "region_error")
    return getattr(answer, "error" if is_raw else "region_error", None)


def classify_attempt(request: Any, answer: object, *, trust_refusals: bool = True) -> Outcome:
    """Classify an attempt from the response to ``request``, or from the exception it raised.

    DONE means that the store processed the request. A transactional response can still contain key
    errors, which the caller must check.
    """
    cause: object = answer
    if type(answer) is REPLIES[type(request)]:
        cause = region_error(answer)
        if cause is None:
            return Outcome(Fate.DONE)
    for kind in type(cause).__mro__:
        if kind in _CODES:
            fate, code, try_next_node = _CODES[kind]
            break
    else:
        name = type(cause).__name__
        code = "".join(f"-{c.lower()}" if c.isupper() else c for c in name).lstrip("-")
        fate, try_next_node = Fate.UNKNOWN, True
    if not trust_refusals and isinstance(cause, _UNSURE_IN_TIKV):
        fate = Fate.UNKNOWN
    undetermined = fate is Fate.UNKNOWN and is_write(request)
    if fate is Fate.UNKNOWN and type(request) not in _RAW_WRITES:
        fate = Fate.RETRY
    leader = cause.leader if isinstance(cause, errors.NotLeader) else ""
    return Outcome(fate, code, leader, try_next_node, undetermined)
