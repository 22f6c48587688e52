"""What each kind of anomaly means, and what may have caused it.

A kind that is not listed has only the description that its checker provides.

    >>> advice_for("stale-read").means.split(".")[0]
    'A read missed a write that had taken effect before the read began'
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from splitbrain.checkers.kinds import NODE_INVARIANTS, VANISHED_WRITE, is_ranked, kind_id
from splitbrain.checkers.verdict import Anomaly


class Advice(msgspec.Struct, frozen=True):
    """The meaning of an anomaly kind and its possible causes, all as complete sentences."""

    means: str
    causes: tuple[str, ...]


def _advice(means: str, cause: str, other_cause: str, *more_causes: str) -> Advice:
    """A history shows only symptoms, so every advice needs at least two causes."""
    return Advice(means, (cause, other_cause, *more_causes))


_LOSS: Final = (
    "The write was lost. Check whether writes are synced to disk and stored on a majority "
    "before they are acknowledged, and whether a node restarted or was partitioned after "
    "the write."
)
_OUTDATED_COPY: Final = (
    "A read was served from an outdated copy. Check whether replicas or caches serve reads "
    "on their own, and whether the node that served it was partitioned, paused or still "
    "catching up."
)
_EARLY_READ: Final = (
    "A read returned an uncommitted value. Check whether a node exposes a write before it is "
    "committed and visible to all other reads."
)
_RETRY: Final = (
    "A request was resent and executed twice. Check whether the client, its driver or a node "
    "retries, and whether duplicates are recognized, also after a restart or a failover."
)
_WRONG_FAILURE: Final = (
    "An operation that took effect was reported as failed. After a timeout, a lost connection "
    "or a failover, the outcome is unknown."
)
_WEAK_LEVEL: Final = (
    "The database ran at a weaker isolation level than the one that was checked. Check its "
    "settings, and what it means by the level's name."
)

_LOST: Final = _advice(
    "A write was acknowledged, but later reads did not return it.",
    _LOSS,
    _OUTDATED_COPY,
)
_STALE: Final = _advice(
    "A read missed a write that had taken effect before the read began.",
    _OUTDATED_COPY,
    _LOSS,
    _EARLY_READ,
)
_VANISHED: Final = _advice(
    "A write was never acknowledged, so it did not have to take effect. But one read returned "
    "it, and a later read did not.",
    _EARLY_READ,
    "The write reached only some nodes, and a later repair discarded it.",
    _OUTDATED_COPY,
)
_GARBAGE: Final = _advice(
    "The system returned or stored a value that no operation in this history wrote.",
    "Data was left over from an earlier run.",
    "The system or the client mixed up keys or responses.",
    "Data was corrupted, and no checksum detected it.",
)
_REFUSED: Final = _advice(
    "A write was reported as failed, but its value was read later.",
    _WRONG_FAILURE,
    _EARLY_READ,
    "A rollback left the value behind.",
)
_DIRTY: Final = _advice(
    "Transactions read or overwrote each other's writes in a way that no order of commits "
    "explains.",
    "Locks were released, or writes became visible, before the commit.",
    "A replica applied the writes of a transaction one at a time.",
    _RETRY,
)
_SNAPSHOT: Final = _advice(
    "A transaction observed some effects of other transactions, but missed others that it "
    "should also have observed.",
    "Its reads used different snapshots, or a lagging replica.",
    "Another transaction was only partly visible, or was partly lost in a failover.",
    _WEAK_LEVEL,
)
_TWICE: Final = _advice(
    "A write appears to have taken effect twice: its value was current, was replaced, and was "
    "then current again.",
    _EARLY_READ,
    _RETRY,
    _OUTDATED_COPY,
    "The write that replaced the value was lost, for example in a failover.",
)
_PROTOCOL: Final = _advice(
    "The internal state of the nodes violated an invariant. Clients may not have "
    "observed this yet. Read the logs of these nodes just before the violation.",
    "A node responded before it had stored its state, or confirmed it with a majority.",
    "A node lost state in a restart or a membership change.",
    "The invariant is stricter than the protocol.",
)
_ADVICE: Final[Mapping[str, Advice]] = {
    "stale-read": _STALE,
    "stale": _STALE,
    "stale-beyond-bound": _STALE,
    "lost-write": _LOST,
    "lost": _LOST,
    "lost-element": _LOST,
    "stale-element": _STALE,
    "garbage-read": _GARBAGE,
    "phantom-element": _GARBAGE,
    "failed-write-visible": _REFUSED,
    "write-applied-twice": _TWICE,
    "duplicate": _advice(
        "An element that was added once appeared more than once.",
        _RETRY,
        "A node applied part of its log again after a restart or a snapshot.",
        "A read returned the element twice, for example while data moved between nodes. In a "
        "queue, an acknowledgment may have been lost.",
    ),
    "future-read": _advice(
        "A value was read before the write of that value began, or a transaction read a value "
        "that is newer than its snapshot.",
        "Unsynchronized clocks were used to order operations, or a read chose its own "
        "timestamp.",
        "The client recorded the invocation after it had sent the request.",
        "The value was left over from an earlier run.",
    ),
    "aborted-read": _advice(
        "A read returned a value written by a transaction that never committed.",
        "A read treated a locked value as committed.",
        "A rollback left the value behind.",
        _WRONG_FAILURE,
    ),
    "commit-below-read": _advice(
        "A read was correct when it happened, but a transaction later committed with an "
        "earlier timestamp and changed the snapshot that had been read.",
        "The commit timestamp was chosen before all keys were locked, or ignored the "
        "timestamps at which they had been read.",
        "The read did not wait for a lock with an earlier timestamp.",
        "Timestamps went backward, for example after a failover.",
    ),
    "commit-ts-mistold": _advice(
        "The commit timestamp reported to a client differs from the one stored with its "
        "writes.",
        "The commit was retried with a new timestamp, but the first attempt had succeeded.",
        "The store chose the timestamp, and the client reported its own.",
    ),
    "half-transaction": _advice(
        "Some writes of an acknowledged transaction are stored, but others are missing.",
        "A client rolled back a lock without checking the primary lock first.",
        "Data was lost in a restart or a snapshot.",
    ),
    "fractured-read": _advice(
        "A read returned some writes of a transaction, but not all of them.",
        "The read ignored a lock, or its parts used different timestamps or replicas.",
        "Some writes of the transaction were lost.",
        _WEAK_LEVEL,
    ),
    "not-linearizable": _advice(
        "No order of the operations explains all of their results, even if no single pair of "
        "operations is contradictory. The diagram and the list of the key's versions show "
        "where the object changed unexpectedly.",
        "An operation was not atomic, or two nodes accepted writes independently.",
        _OUTDATED_COPY,
        _RETRY,
        _WRONG_FAILURE,
    ),
    "version-order": _advice(
        "The version numbers in the server's responses contradict what clients observed. "
        "Without the version numbers, the results are consistent.",
        "The server assigns a version before or after the operation takes effect.",
        "Nodes number versions differently, or reuse numbers after a restart.",
    ),
    "G0": _DIRTY,
    "G1a": _REFUSED,
    "G1b": _DIRTY,
    "G1c": _DIRTY,
    "dirty-update": _REFUSED,
    "G-single": _SNAPSHOT,
    "G-nonadjacent": _SNAPSHOT,
    "G-monotonic": _SNAPSHOT,
    "G-single-predicate": _SNAPSHOT,
    "G-nonadjacent-predicate": _SNAPSHOT,
    "PMP": _SNAPSHOT,
    "G2": _advice(
        "Each transaction missed another's write, and at least one missed a row that matches "
        "its condition. Snapshot isolation allows this, but serializability does not.",
        "A select locks or validates only the rows that it returns, and not its whole "
        "condition.",
        _WEAK_LEVEL,
    ),
    "predicate-mismatch": _advice(
        "A select returned a row that does not match its condition, or returned it twice.",
        "An index entry was not updated together with its row.",
        "The row changed or moved during the scan.",
        "The server evaluated the condition incorrectly, or the client sent a different one.",
    ),
    "causality-violation": _advice(
        "A transaction read a value, but missed an earlier write on which that value depends.",
        "Writes reached a replica out of order.",
        "A client switched replicas without passing on what it had already read.",
        _LOSS,
    ),
    "G2-item": _advice(
        "Each transaction missed the other's write, so neither can come first. Snapshot "
        "isolation allows this, but serializability does not.",
        "Reads take no lock, and are not validated at commit.",
        _WEAK_LEVEL,
    ),
    "lost-update": _advice(
        "Two transactions read the same version of a key, and each overwrote it without "
        "seeing the other's update.",
        "A commit is accepted although a key has changed since it was read, and the read took "
        "no lock.",
        "Two nodes accepted writes independently, or the first update was lost in a failover.",
        _WEAK_LEVEL,
    ),
    "internal": _advice(
        "A transaction read a value that contradicts its own earlier reads and writes.",
        "The transaction's reads used different snapshots, or omitted its own writes.",
        "The driver reconnected or retried in the middle of the transaction.",
        _WEAK_LEVEL,
    ),
    "incompatible-order": _advice(
        "Two reads of the same list disagree on the order of its elements.",
        "Replicas accepted writes independently (split brain).",
        _EARLY_READ,
        _LOSS,
    ),
    "divergence": _advice(
        "Two nodes returned different values after all faults were healed and all writes had "
        "finished.",
        "The nodes applied different logs or snapshots. Look for committed entries that were "
        "truncated.",
        "One node stopped applying writes. Compare the nodes' last applied positions.",
        "The same writes had different results on the two nodes.",
    ),
    "lost-table": _advice(
        "A table that the database served earlier no longer exists.",
        "The files that created the table were never synced to disk.",
        "A replica that had not received the table served the request.",
        "Another program dropped the table.",
    ),
    "node-crash": _advice(
        "A node's process exited or logged a failure, and no injected fault caused it. Start "
        "with its log.",
        "The node's state became inconsistent, possibly long before an assertion failed. "
        "Check what it did after its last restart.",
        "The node did not handle an error, such as a lost connection or a partly written file.",
        "The machine ran out of memory or disk space, or another program killed the process.",
    ),
    "failed-check": _advice(
        "An assertion about the application's state failed in an attempt of a sweep.",
        "A request that had taken effect was retried, and it is not idempotent.",
        "The application stopped between two writes, and never made the second one.",
        "Two requests read the same data before either of them changed it.",
        "The application needs more time to recover than the sweep allows.",
    ),
    "program-down": _advice(
        "A fault has left a program unable to start. Start with its log.",
        "The program cannot read a file or a row that it had only partly written.",
        "A lock or a PID file of the killed process still exists.",
        "A migration was interrupted, and cannot resume.",
        "The program needs more time to start than the sweep allows.",
    ),
    "duplicate-id": _advice(
        "Two clients were given the same ID.",
        "A range of IDs was used before it was stored durably.",
        "Two nodes or threads issued IDs from the same range.",
        "The IDs depend on a clock that went backward.",
    ),
    "unhandled-error": _advice(
        "An operation raised an error that neither the client nor the workload handles.",
        "The error is expected under faults. If so, declare it as a definite or indeterminate "
        "failure.",
        "The client or the server has a bug.",
    ),
}


def advice_for(kind: str, checker: str = "", write: str | None = None) -> Advice | None:
    if kind_id(kind, write) == VANISHED_WRITE:
        return _VANISHED
    if kind.startswith(("G-", "G2-")) and kind.endswith(("-process", "-realtime")):
        return _STALE  # the cycle exists only with session or real-time order
    is_invariant = checker == NODE_INVARIANTS and not is_ranked(kind)
    return _ADVICE.get(kind, _PROTOCOL if is_invariant else None)


def advice_on(anomaly: Anomaly, checker: str) -> Advice | None:
    """Return the checker's own description of an anomaly, or else the advice for its kind."""
    if anomaly.kind_description:
        return Advice(anomaly.kind_description, ())
    return advice_for(anomaly.kind, checker, anomaly.write_outcome)
