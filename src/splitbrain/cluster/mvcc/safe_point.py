"""What a region must refuse after garbage collection up to its safe point.

At a safe point S, all records with a commit timestamp up to S may be missing, except the versions
that a read at S returns.  So

- reads below S are refused: they could miss versions;
- transactions that began at or below S get no locks.  The records that would reject a very late
  prewrite (a rollback record, or that of an earlier commit) may be collected;
- a commit that meets neither lock nor record has an unknown outcome: the transaction may have been
  committed before, and collected;
- rollback records at or below S are not written.  They are garbage from the start, and on a replica
  that has collected less they could hide another record with the same timestamp.  The safe point,
  which is replicated with the decision, rejects late prewrites instead.

Such requests are refused with TiKV's ``abort``, and a text that our client recognizes:
:func:`is_collected`.  (TiKV itself does not refuse them; it assumes that no request is older than ten
minutes.)

    >>> below_safe_point(Get(b"k", version=9), 10), below_safe_point(Get(b"k", version=10), 10)
    (True, False)
    >>> is_collected(old_txn_reply(Prewrite((), b"k", start_ts=10), 10).errors[0])
    True
"""

from __future__ import annotations

import msgspec

from splitbrain.cluster.messages.key_errors import Abort, TxnError, TxnLockNotFound
from splitbrain.cluster.messages.txn import (
    BatchGet,
    Commit,
    CommitReply,
    Get,
    PessimisticLock,
    PessimisticLockReply,
    Prewrite,
    PrewriteReply,
    Scan,
    TxnAnswer,
)
from splitbrain.cluster.mvcc import coverage
from splitbrain.cluster.mvcc.codec import TS_MAX, WriteKind, decode_record, split_version
from splitbrain.cluster.mvcc.view import Decision
from splitbrain.cluster.storage.columns import Column, Write

_PREFIX = "collected: "


def collected_error(safe_point: int) -> Abort:
    return Abort(f"{_PREFIX}the safe point is {safe_point}, and older versions may be gone")


def is_collected(error: object) -> bool:
    """Whether a key error says that records may be collected."""
    return isinstance(error, Abort) and error.reason.startswith(_PREFIX)


def below_safe_point(request: object, safe_point: int) -> bool:
    """Whether the version of a read may be collected.

    The newest version at or below the safe point is kept, so a read at the safe point itself is
    served.
    """
    if not isinstance(request, Get | BatchGet | Scan):
        return False
    is_below = request.version < min(safe_point, TS_MAX)
    if is_below:
        coverage.READ_BELOW_SAFE_POINT.reached()
    return is_below


def old_txn_reply(request: object, safe_point: int) -> TxnAnswer | None:
    """The reply to a lock request if its transaction began at or below the safe point; else None."""
    if not isinstance(request, Prewrite | PessimisticLock) or request.start_ts > safe_point:
        return None
    coverage.WRITE_BELOW_SAFE_POINT.reached()
    errors: tuple[TxnError, ...] = (collected_error(safe_point),)
    if isinstance(request, Prewrite):
        return PrewriteReply(errors=errors)
    return PessimisticLockReply(errors=errors)


def drop_late_rollbacks(
    request: object, decision: Decision, safe_point: int
) -> tuple[Decision, bool]:
    """The decision without late rollback records, and whether the entry must carry the safe point.

    It must if such a record was left out, because the safe point replaces it; even if no writes remain.
    """
    reply = decision.reply
    if (
        isinstance(request, Commit)
        and request.start_ts <= safe_point
        and isinstance(reply, CommitReply)
        and isinstance(reply.error, TxnLockNotFound)
    ):
        coverage.COMMIT_BELOW_SAFE_POINT.reached()
        new_reply = msgspec.structs.replace(reply, error=collected_error(safe_point))
        return msgspec.structs.replace(decision, reply=new_reply), False
    writes = tuple(
        write for write in decision.writes if not _is_late_rollback(write, safe_point)
    )
    if len(writes) == len(decision.writes):
        return decision, False
    coverage.ROLLBACK_BELOW_SAFE_POINT.reached()
    return msgspec.structs.replace(decision, writes=writes), True


def _is_late_rollback(write: Write, safe_point: int) -> bool:
    column, key, value = write
    if column is not Column.WRITE or value is None or split_version(key)[1] > safe_point:
        return False
    return decode_record(value).kind is WriteKind.ROLLBACK
