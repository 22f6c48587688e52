"""The kinds of anomalies: their ranks, with the kind nearest to the bug first, and their old names.

One bug of a system causes anomalies of many kinds.  A transaction that was committed in part makes
reads fractured, sums wrong and orders cyclic.  So the kinds are grouped: each group may cause those
after it, and hardly ever those before it.  Within a group the anomaly that became visible first leads.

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
"""The checker that reports the invariants which a simulated system declares and checks itself."""
REPLICAS: Final = "replicas"
"""The operation that ``--check replicas`` adds to a workload, and its checker."""
NOT_RECOVERED: Final = "not-recovered"
"""The reason of that checker's unknown verdict if some replicas did not recover."""

_PLUGIN_KINDS: Final = "any kind of a plugin"
_INVARIANT_KINDS: Final = "any other kind of node-invariants"

_ORDER: Final[tuple[tuple[str, ...], ...]] = (
    # Timestamps were given twice, or out of order.  Every commit is built on them.
    ("timestamp-order",),
    # The stores' own records contradict each other.  Clients see that as any of the kinds below.
    ("torn-commit", "half-transaction", "committed-and-rolled-back", "two-locks"),
    # Something took effect although its client was told that it failed, or although it was never
    # committed.  Whatever is built on it is wrong, and what it overwrites looks lost.
    (
        "failed-write-visible", "ghost-commit", "foreign-commit", "aborted-read", "dirty-update",
        "intermediate-read", "G1a", "G1b",
    ),
    # A write took effect twice, or nobody wrote what is there.  A write that comes back buries newer
    # ones, which look lost, too.
    (
        "write-applied-twice", "duplicate-element", "duplicate-elements", "garbage-read",
        "phantom-element", "value-missing",
    ),
    # Acknowledged data are lost.  Each read that should see them is stale.
    (
        "lost-table", "lost-write", "lost-element", "missing-element", "incompatible-order",
        "offset-conflict",
    ),
    # A transaction got a wrong commit timestamp.  That changes snapshots that were read before, and
    # hides conflicts.
    (
        "commit-below-read", "commit-ts-too-early", "duplicate-commit-ts", "commit-order",
        "commit-ts-mistold",
    ),
    # Two clients did what only one of them may do.  One update is missing from every later sum.
    (
        "lost-update", "write-overlap", "insert-over-value", "two-holders", "duplicate-id",
        "duplicate-value",
    ),
    # Replicas differ permanently.  Reads from one of them are stale, or go back in time.
    ("replicas-differ", "replica-divergence", "divergence"),
    # A read at the wrong time, or of several snapshots: the data themselves may be right.
    (
        "future-read", "fractured-read", "internal", "snapshot-changed", "version-changed",
        "non-repeatable-read", "stale-snapshot", "stale-read", "stale-element",
        "stale-beyond-bound", "value-went-back", "value-order", "version-order", "out-of-order",
        "wrong-offset", "wrong-echo", "lock-left",
    ),
    # Plug-ins check promises that only their authors know.
    (_PLUGIN_KINDS,),
    # Transactions that cannot be put in order.  Each of them may look right.  The cause is a lack of
    # isolation, or any of the above.
    (
        "write-skew", "long-fork", "phantom", "causality-violation", "cyclic-versions",
        "G-monotonic", "G0", "G1c", "G-single", "G-nonadjacent", "G2-item", "not-serializable",
        "not-linearizable",
    ),
    # Sums are wrong after any bug, and do not show which it was.
    ("wrong-total", "negative-balance", "wrong-accounts", "wrong-sum", "impossible-sum"),
    # Nodes contradict each other.  Anomalies that clients saw come first.
    (_INVARIANT_KINDS,),
    # These break no promise about data.  But the first crash is listed next to the leading anomaly,
    # which it may have caused: see ``verdict.sort_anomalies``.
    (NODE_CRASH, "unhandled-error"),
)  # fmt: skip

_RANKS: Final = {kind: position for position, kinds in enumerate(_ORDER) for kind in kinds}


def rank(kind: str, invariants: Collection[str] = ()) -> int:
    """The position of a kind's group; 0 is nearest to the bug.

    ``invariants`` are the kinds that the checker ``node-invariants`` reported.  The suffixes
    ``-process`` and ``-realtime``, which name the order that closes a cycle, make no difference.
    """
    base_kind = str(kind).removesuffix("-process").removesuffix("-realtime")
    return _RANKS.get(
        base_kind, _RANKS[_INVARIANT_KINDS if kind in invariants else _PLUGIN_KINDS]
    )


def is_ranked(kind: str) -> bool:
    """Whether a kind has a rank of its own, unlike the kinds that plugins and systems declare."""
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
"""For an old name, which drill files may still use, the current kinds that it also covered."""


def matches_expected(expected: Collection[str], observed: Collection[str]) -> bool:
    """Whether an observed kind is among the expected ones, by its current or its old name.

    >>> matches_expected(["phantom-read"], ["garbage-read"])
    True
    >>> matches_expected(["stale-read"], ["lost-write"])
    False
    """
    kinds = set(expected).union(*(_NEW_KINDS.get(kind, ()) for kind in expected))
    return not kinds.isdisjoint(observed)
