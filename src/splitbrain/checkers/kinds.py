"""The ranking of anomaly kinds by their closeness to the root cause, and their former names.

One bug causes anomalies of many kinds.  For example, a partially committed transaction leads to
fractured reads, wrong totals and dependency cycles.  The kinds are therefore grouped so that each
group can cause the groups after it, but hardly ever those before it.  Within a group, the anomaly
that became visible first is listed first.

    >>> rank("torn-commit") < rank("wrong-total"), rank("lost-write") < rank("stale-read")
    (True, True)
    >>> rank("G1a") < rank("G1c-realtime"), rank("G1c-realtime") == rank("G1c")
    (True, True)
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

NODE_CRASH: Final = "node-crash"
NODE_INVARIANTS: Final = "node-invariants"
"""The checker that reports violations of the invariants that a simulated system declares."""
REPLICAS: Final = "replicas"
"""The name of the operation that ``--check replicas`` adds to a workload, and of its checker."""
NOT_RECOVERED: Final = "not-recovered"
"""The reason that the ``replicas`` checker reports if some replicas did not recover."""

_PLUGIN_KINDS: Final = "any kind of a plugin"
_INVARIANT_KINDS: Final = "any other kind of node-invariants"

_ORDER: Final[tuple[tuple[str, ...], ...]] = (
    # Timestamps were issued twice or out of order.  Every commit depends on them.
    ("timestamp-order",),
    # The stores' own records contradict each other.  Clients can see this as any kind below.
    ("torn-commit", "half-transaction", "committed-and-rolled-back", "two-locks"),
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
        "predicate-mismatch",
    ),
    # Acknowledged data is lost.  Every read that should return it is stale.
    (
        "lost-table", "lost-write", "lost-element", "missing-element", "incompatible-order",
        "offset-conflict", "lost-event",
    ),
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
    # Replicas differ permanently.  Reads from one of them are stale or go back in time.
    ("replicas-differ", "replica-divergence", "divergence"),
    # A read used the wrong snapshot, or several snapshots.  The stored data may be correct.
    (
        "future-read", "fractured-read", "internal", "snapshot-changed", "version-changed",
        "non-repeatable-read", "stale-snapshot", "stale-read", "stale-element",
        "stale-beyond-bound", "value-went-back", "value-order", "version-order", "out-of-order",
        "wrong-offset", "wrong-echo", "lock-left", "duplicate-event", "event-order",
        "false-progress", "stale-progress", "split-revision", "wrong-previous-value",
        "PMP",
    ),
    # Plugins and sweeps check their own guarantees, whose relation to the other kinds is unknown.
    (_PLUGIN_KINDS, "failed-check"),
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


def rank(kind: str, invariants: Collection[str] = ()) -> int:
    """Return the position of a kind's group, where 0 is closest to the root cause.

    ``invariants`` are the kinds that the ``node-invariants`` checker reported.  The suffixes
    ``-process`` and ``-realtime``, which name the order that closes a cycle, are ignored.
    """
    base_kind = str(kind).removesuffix("-process").removesuffix("-realtime")
    return _RANKS.get(
        base_kind, _RANKS[_INVARIANT_KINDS if kind in invariants else _PLUGIN_KINDS]
    )


def is_ranked(kind: str) -> bool:
    """Return whether a kind is ranked explicitly, unlike those that plugins and systems declare."""
    return kind in _RANKS


_NEW_KINDS: Final[Mapping[str, frozenset[str]]] = {
    "phantom-read": frozenset({"garbage-read"}),
    "phantom-value": frozenset({"garbage-read", "failed-write-visible", "future-read"}),
    "phantom-element": frozenset({"failed-write-visible", "future-read"}),
    "read-from-future": frozenset({"future-read"}),
    "aborted-read": frozenset({"failed-write-visible"}),
    "stale-read": frozenset({"commit-below-read"}),
    "lost-write": frozenset({"stale-read"}),
    "snapshot-changed": frozenset({"commit-below-read", "stale-read"}),
    "commit-order": frozenset({"duplicate-commit-ts", "lost-update", "write-overlap"}),
    "commit-not-durable": frozenset({"lost-write", "half-transaction"}),
}
"""Maps each former name, which drill files may still use, to the current kinds that it covered."""


def matches_expected(expected: Collection[str], observed: Collection[str]) -> bool:
    """Return whether any observed kind is expected, under its current or its former name.

    >>> matches_expected(["phantom-read"], ["garbage-read"])
    True
    >>> matches_expected(["stale-read"], ["lost-write"])
    False
    """
    kinds = set(expected).union(*(_NEW_KINDS.get(kind, ()) for kind in expected))
    return not kinds.isdisjoint(observed)
