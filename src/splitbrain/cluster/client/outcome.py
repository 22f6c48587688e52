"""Whether a request took effect, judged by its answer.  Every verdict rests on this table.

A client may report an operation as failed only if it certainly did not and will not take effect.  One
wrong entry here makes a correct cluster invalid, or a broken one valid.

    answer, or exception                    read        write
    answer without error                    DONE        DONE
    NotLeader, ServerIsBusy, StaleCommand,
      StoreNotMatch, PeerNotMatch,
      RegionNotFound, EpochNotMatch,
      KeyNotInRegion, RegionNotInitialized,
      MaxTimestampNotSynced,
      ProposalInMergingMode                 RETRY       RETRY       never in the log, or overwritten
    ReadIndexNotReady, DataIsNotReady       RETRY       RETRY       reads only
    EntryTooLarge, MismatchMode             REFUSED     REFUSED     no retry will help
    ConnectionError                         RETRY       RETRY       not sent
    TimeoutError, EOFError                  RETRY       UNKNOWN     may still arrive
    UndeterminedResult, OtherError,
      an answer of another kind             RETRY       UNKNOWN

UNKNOWN ends a raw write: it is NOT sent again.  TiKV's own clients do send it again.  So a put may be
applied twice and overwrite another client's put in between, and a CAS may fail because it has already
succeeded (the seeded bugs C03 and C04 do the same).

A write of a transaction may be sent again, because a store recognizes it by its start timestamp.  So
its outcome is RETRY, with the flag ``undetermined``: it may have taken effect already.

minitikv answers StaleCommand and RegionNotFound only if the write was certainly not applied.  TiKV also
answers them when it does not know; ``trust_refusals=False`` makes them UNKNOWN.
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
        (raw.RawRequest, raw.RawAnswer),
        (raw.RawBatchRequest, raw.RawBatchAnswer),
        (txn.TxnRequest, txn.TxnAnswer),
    )
    for request, reply in zip(get_args(requests), get_args(replies), strict=True)
}
"""The class of the reply to each class of request."""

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
"""The only requests that may have another effect when they arrive a second time."""


class Fate(enum.Enum):
    """What an attempt means for its request."""

    DONE = "done"
    RETRY = "retry"
    """May be sent again."""
    REFUSED = "refused"
    """Certainly not done, and never will be."""
    UNKNOWN = "unknown"


class Outcome(msgspec.Struct, frozen=True):
    """How an attempt ended.

    Attributes:
        fate: what it means for the request.
        code: the error code in the history.
        leader: the leader that a NotLeader names.
        try_next_node: the next attempt goes to another node.
        undetermined: the request may have taken effect, now or later.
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
"""Fate, error code, and whether the next attempt goes to another node."""
_UNSURE_IN_TIKV = (errors.StaleCommand, errors.RegionNotFound)
"""Errors that TiKV also returns if it does not know whether the write was applied."""


def is_write(request: Any) -> bool:
    """Whether the request may change anything."""
    return type(request) not in _READS


def region_error(answer: Any) -> object:
    is_raw = not hasattr(answer, "region_error")
    return getattr(answer, "error" if is_raw else "region_error", None)


def judge(request: Any, answer: object, *, trust_refusals: bool = True) -> Outcome:
    """How an attempt ended, by the answer to ``request`` or the exception that came instead.

    DONE means that the store has processed the request.  The answer to a transactional request may
    still have key errors, which the caller has to check.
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
