"""The requests that a region must reject after garbage collection up to its safe point.

At safe point S, any record with a commit timestamp up to S may be missing, except for the versions
that a read at S returns. This has four consequences:

- Reads below S are rejected, because they could miss versions.
- Transactions that started at or below S cannot take locks. The rollback or commit record that
  would reject a very late prewrite may have been collected.
- A commit that finds neither a lock nor a record has an unknown outcome. The transaction may have
  committed earlier, and its record may have been collected.
- Rollback records at or below S are not written. They would be garbage immediately, and on a
  replica that has collected less they could overwrite another record with the same timestamp. Late
  prewrites are instead rejected by the safe point, which is replicated with the decision.

These requests fail with TiKV's ``abort`` error, with a message that the minitikv client recognizes
through :func:`is_collected`. TiKV itself does not reject them, because it assumes that no request
is more than ten minutes old.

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
    TxnResponse,
)
from splitbrain.cluster.mvcc import coverage
from splitbrain.cluster.mvcc.codec import TS_MAX, WriteKind, decode_record, split_version
from splitbrain.cluster.mvcc.view import Decision
from splitbrain.cluster.storage.columns import Column, Write

_PREFIX = "collected: "


def collected_error(safe_point: int) -> Abort:
    return Abort(f"{_PREFIX}the safe point is {safe_point}, and older versions may be gone")


def is_collected(error: object) -> bool:
    """Return whether a key error reports that records may have been garbage collected."""
    return isinstance(error, Abort) and error.reason.startswith(_PREFIX)


def below_safe_point(request: object, safe_point: int) -> bool:
    """Return whether a read's version may have been garbage collected.

    The newest version at or below the safe point is kept, so a read at exactly the safe point is
    served.
    """
    if not isinstance(request, Get | BatchGet | Scan):
        return False
    is_below = request.version < min(safe_point, TS_MAX)
    if is_below:
        coverage.READ_BELOW_SAFE_POINT.reached()
    return is_below


def old_txn_reply(request: object, safe_point: int) -> TxnResponse | None:
    """Return the error reply for a lock request that started at or below the safe point, or None."""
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
    """Remove rollback records at or below the safe point from a decision.

    Return the new decision, and whether its log entry must carry the safe point. That is required
    if a record was removed, even if no writes remain, because the safe point replaces the record.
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
