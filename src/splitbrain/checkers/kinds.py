"""The ranking of anomaly kinds by harm, and their synonyms.

The loss of acknowledged data ranks first.  Wrong data follows, then outdated data, and finally what
no client observed.  Where the harm is similar, a kind ranks above those that it can cause.  For
example, a partially committed transaction leads to fractured reads, wrong totals and dependency
cycles.  Within a group, the anomaly that became visible first is listed first.

    >>> rank("lost-write") < rank("torn-commit") < rank("stale-read") < rank("wrong-total")
    True
    >>> rank("G1a") < rank("G1c-realtime"), rank("G1c-realtime") == rank("G1c")
    (True, True)
    >>> rank("lost-element") < rank("stale-element") < rank("lost-element", write="unknown")
    True
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

MAY_BE_LAG: Final = ("lost-element", "lost-write")
"""If replicas may lag, only the final reads can show these anomalies."""
NODE_CRASH: Final = "node-crash"
NODE_INVARIANTS: Final = "node-invariants"
"""The checker that reports violations of the invariants that a simulated system declares."""
REPLICAS: Final = "replicas"
"""The name of the operation that ``--check replicas`` adds to a workload, and of its checker."""
NOT_RECOVERED: Final = "not-recovered"
"""The reason that the ``replicas`` checker reports if some replicas did not recover."""

LOST_WRITE: Final = "lost-write"
VANISHED_WRITE: Final = "vanished-write"
"""The ID for a write that was never acknowledged, but that was read and later missing."""

_PLUGIN_LOSSES: Final = "any kind of a plugin whose name starts with lost"
_PLUGIN_KINDS: Final = "any other kind of a plugin"
_INVARIANT_KINDS: Final = "any other kind of node-invariants"

_ORDER: Final[tuple[tuple[str, ...], ...]] = (
    # Acknowledged data is lost.  Every read that should return it is stale.
    ("lost-table", LOST_WRITE, "lost-element", "missing-element", "half-transaction"),
    ("lost-lease", _PLUGIN_LOSSES),
    # Data was lost at an unknown time.  The kinds above show more precisely when and how.
    ("lost-witness",),
    # Timestamps were issued twice or out of order.  Every commit depends on them.
    ("timestamp-order",),
    # The stores' own records contradict each other.  Clients can see this as any kind below.
    ("torn-commit", "committed-and-rolled-back", "two-locks"),
    # A write took effect although it was reported as failed or was never committed.  Anything based
    # on it is wrong, and whatever it overwrote looks lost.
    (
        "failed-write-visible", "ghost-commit", "foreign-commit", "aborted-read", "dirty-update",
        "intermediate-read", "G1a", "G1b", "failed-write-event", "precommitted-read",
    ),
    # A write took effect twice, or a value was never written.  A repeated write also hides newer
    # ones, which then look lost.
    (
        "write-applied-twice", "duplicate-element", "duplicate-elements", "garbage-read",
        "phantom-element", "value-missing", "phantom-event", "revision-conflict",
        "predicate-mismatch", "corrupt-object", "destructive-upload",
    ),
    # Clients disagree on what was written, or never learned of a write.
    ("incompatible-order", "offset-conflict", "lost-event"),
    # A transaction got a wrong commit timestamp.  This changes snapshots that were already read,
    # and hides conflicts.
    (
        "commit-below-read", "commit-ts-too-early", "duplicate-commit-ts", "commit-order",
        "commit-ts-mistold",
    ),
    # Two clients both did something that only one may do.  Every later sum is missing one update.
    (
        "lost-update", "write-overlap", "insert-over-value", "two-holders", "duplicate-id",
        "duplicate-value",
    ),
    # An object store broke a condition, on which its clients rely to prevent the kinds above.
    ("ignored-put-condition", "matched-missing-object", "condition-race"),
    ("ignored-multipart-condition", "ignored-copy-condition", "ignored-delete-condition"),
    # A deletion was acknowledged, but did not take effect.
    ("revoked-key",),
    # Replicas differ permanently.  Reads from one of them are stale or go back in time.
    ("replicas-differ", "replica-divergence", "divergence"),
    # A read used the wrong snapshot, or several snapshots.  The stored data may be correct.
    (
        "future-read", "fractured-read", "internal", "snapshot-changed", "version-changed",
        "non-repeatable-read", "stale-snapshot", "stale-read", "stale-element",
        "stale-beyond-bound", "value-went-back", "value-order", "version-order", "out-of-order",
        "wrong-offset", "wrong-echo", "lock-left", "duplicate-event", "event-order",
        "false-progress", "stale-progress", "split-revision", "wrong-previous-value",
        "PMP", "unlisted-object", "stale-listing", "unlisted-during-overwrite",
    ),
    # A response of an object store is wrong, although the objects may be intact and current.
    (
        "wrong-etag", "wrong-rejection", "ignored-read-condition", "malformed-listing",
        "empty-prefix", "unsorted-listing",
    ),
    # No client was promised that this write would last, but a client has read it.
    (VANISHED_WRITE,),
    # Plugins and sweeps check their own guarantees, whose relation to the other kinds is unknown.
    (_PLUGIN_KINDS, "failed-check", "program-down"),
    # Transactions cannot be ordered, although each may look correct alone.  The cause is missing
    # isolation, or any of the above.
    (
        "write-skew", "long-fork", "phantom", "causality-violation", "cyclic-versions",
        "G-monotonic", "G0", "G1c", "G-single", "G-nonadjacent", "G2-item", "not-serializable",
        "not-linearizable", "G-single-predicate", "G-nonadjacent-predicate", "G2",
    ),
    # Any bug can make a sum wrong, so these kinds do not point to a cause.
    ("wrong-total", "negative-balance", "wrong-accounts", "wrong-sum", "impossible-sum"),
    # Nodes contradict each other.  Anomalies that clients observed are listed first.
    (_INVARIANT_KINDS,),
    # These violate no guarantee about data.  The first crash is still listed next to the leading
    # anomaly, which it may have caused.  See ``verdict.sort_anomalies``.
    (NODE_CRASH, "unhandled-error"),
)  # fmt: skip

_RANKS: Final = {kind: position for position, kinds in enumerate(_ORDER) for kind in kinds}


_SYNONYMS: Final[Mapping[str, tuple[str, ...]]] = {
    LOST_WRITE: (
        "lost-element", "missing-element", "lost-witness", "lost-table", "half-transaction",
    ),
    "failed-write-visible": (
        "G1a", "aborted-read", "dirty-update", "ghost-commit", "failed-write-event",
    ),
    "intermediate-read": ("G1b",),
    "garbage-read": ("phantom-element",),
    "duplicate-element": ("duplicate-elements", "write-applied-twice"),
    "lost-update": ("write-overlap", "duplicate-value"),
    "divergence": ("replica-divergence", "replicas-differ"),
    "stale-read": (
        "stale-element", "stale-snapshot", "stale-beyond-bound", "value-went-back",
    ),
    "write-skew": ("G2-item", "not-serializable"),
    "long-fork": ("G-nonadjacent",),
    "phantom": ("G2",),
}  # fmt: skip
"""The names under which other checkers, or other data types, report the same behavior."""
_IDS: Final = {name: id_ for id_, names in _SYNONYMS.items() for name in names}
_ORDER_SUFFIXES: Final = ("-process", "-realtime")
_MISSES: Final = frozenset(
    {LOST_WRITE, "lost-element", "missing-element", "stale-element", "stale-read"}
    | {"G-single-realtime", "G-single-process"}
)

_SYMPTOMS: Final = frozenset({
    "G-monotonic", "G0", "G1c", "G-single", "G-nonadjacent", "G2-item", "G2", "G-single-predicate",
    "G-nonadjacent-predicate", "not-serializable", "not-linearizable", "causality-violation",
    "cyclic-versions", "wrong-total", "negative-balance", "wrong-accounts", "wrong-sum",
    "impossible-sum", "snapshot-changed",
})  # fmt: skip
"""Kinds that show that something is wrong, but not what."""
_CAUSES: Final[Mapping[str, tuple[str, ...]]] = {
    "incompatible-order": (LOST_WRITE,),
    "offset-conflict": (LOST_WRITE,),
    "lost-update": (LOST_WRITE,),
    "fractured-read": (LOST_WRITE, "torn-commit", "commit-below-read"),
    "commit-below-read": ("commit-ts-too-early",),
    "stale-snapshot": ("timestamp-order",),
    "value-order": ("lost-update",),
}
"""Kinds that are symptoms only of the kinds with these IDs."""
_CHANGE_THE_TOTAL: Final = frozenset({
    LOST_WRITE, "torn-commit", "failed-write-visible", "lost-update", "fractured-read",
    "future-read", "commit-below-read",
})  # fmt: skip
SYMPTOMS_OF_A_KEY: Final = frozenset({"not-linearizable", "incompatible-order"})
"""Symptoms that are reported once per key, so any anomaly on that key can be their cause."""
ORDER_KINDS: Final = frozenset({"not-linearizable", "version-order", "wrong-previous-value"})
"""Each of these kinds only shows that no single order explains the results on a key."""
DELIVERY_KINDS: Final = frozenset({
    "lost-event", "duplicate-event", "event-order", "false-progress", "stale-progress",
    "split-revision",
})  # fmt: skip
"""Kinds that concern how a watch delivers its events, and not what the system has stored."""

_IMPLIED_OUTCOMES: Final = {
    **dict.fromkeys((LOST_WRITE, "lost-witness", "half-transaction"), "acknowledged"),
    **dict.fromkeys(
        ("failed-write-visible", "G1a", "dirty-update", "ghost-commit", "failed-write-event"),
        "failed",
    ),
}
_ABOUT_A_WRITE: Final = frozenset({
    LOST_WRITE, "lost-element", "missing-element", "aborted-read", "intermediate-read", "G1b",
    "future-read", "write-applied-twice", "duplicate-element", "duplicate-elements", "stale-read",
    "stale-element", "stale-snapshot", "stale-beyond-bound", "fractured-read", "lost-update",
    "write-overlap", "commit-below-read", "snapshot-changed", "torn-commit", "value-missing",
    "committed-and-rolled-back", "offset-conflict", "lost-event", "duplicate-event",
    "G-single-realtime", "G-single-process",
})  # fmt: skip


def rank(kind: str, invariants: Collection[str] = (), write: str | None = None) -> int:
    """Return the position of a kind's group, where 0 is the most harmful.

    ``invariants`` are the kinds that the ``node-invariants`` checker reported, and ``write`` is
    ``Anomaly.write_outcome``.  The suffixes ``-process`` and ``-realtime``, which name the order that
    closes a cycle, are ignored.
    """
    if _has_vanished(kind, write):
        return _RANKS[VANISHED_WRITE]
    if _base_kind(kind) in _RANKS:
        return _RANKS[_base_kind(kind)]
    if kind in invariants:
        return _RANKS[_INVARIANT_KINDS]
    is_loss = str(kind).startswith("lost") and write in (None, "acknowledged")
    return _RANKS[_PLUGIN_LOSSES if is_loss else _PLUGIN_KINDS]


def kind_id(kind: str, write: str | None = None) -> str:
    """Return the ID that a kind shares with its synonyms.

    >>> kind_id("lost-element"), kind_id("lost-element", "unknown"), kind_id("G-single-realtime")
    ('lost-write', 'vanished-write', 'stale-read')
    """
    if _has_vanished(kind, write):
        return VANISHED_WRITE
    # These cycles exist only because a read missed a write that had completed before it.
    is_ordered_cycle = _base_kind(kind) in _SYMPTOMS and kind.endswith(_ORDER_SUFFIXES)
    if is_ordered_cycle and kind.startswith(("G-", "G2")):
        return "stale-read"
    return _IDS.get(kind, kind)


def can_explain(cause_id: str, kind: str) -> bool:
    """Return whether anomalies of a kind can be mere symptoms of the kind with this ID."""
    if cause_id in _CAUSES.get(kind, ()):
        return True
    return _base_kind(kind) in _SYMPTOMS and rank(cause_id) < rank(kind)


def is_unspecific(id_: str) -> bool:
    """Return whether a kind shows that something is wrong, but not what."""
    return _base_kind(id_) in _SYMPTOMS or id_ in ORDER_KINDS


def concerns_stored_data(id_: str) -> bool:
    """Return whether a kind shows that the data is wrong, and not just one response."""
    is_lasting = rank(id_) <= rank("divergence") or id_ == VANISHED_WRITE
    return is_lasting and id_ not in DELIVERY_KINDS


def can_outlast(cause_id: str, kind: str) -> bool:
    """Return whether a symptom can persist, so that later operations show it without its cause.

    A transfer that takes effect partly, or that uses a wrong balance, changes the total for good.
    """
    return kind == "wrong-total" and cause_id in _CHANGE_THE_TOTAL


def implied_outcome(kind: str) -> str | None:
    """Return the outcome that the write in question has by the definition of a kind, if any."""
    return _IMPLIED_OUTCOMES.get(kind)


def concerns_a_write(kind: str) -> bool:
    """Return whether a kind is about one write with any outcome.  A plugin's kind may be."""
    return kind in _ABOUT_A_WRITE or _base_kind(kind) not in _RANKS


def _has_vanished(kind: str, write: str | None) -> bool:
    return kind in _MISSES and write in ("failed", "unknown")


def _base_kind(kind: str) -> str:
    return str(kind).removesuffix("-process").removesuffix("-realtime")


def is_ranked(kind: str) -> bool:
    """Return whether a kind is ranked explicitly, unlike those that plugins and systems declare."""
    return kind in _RANKS
