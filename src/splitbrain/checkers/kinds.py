"""Ranks the kinds of anomalies: the kind that is nearest to the bug comes first.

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
_PLUGIN_KINDS: Final = "any kind of a plug-in"
PROTOCOL: Final = (
    "changed-commit-timestamp", "collected-read", "denied-write", "different-disk", "different-entries",
    "different-members", "different-pd-disk", "different-pd-entries", "different-pd-states",
    "different-regions", "different-results", "different-states", "early-collection", "early-pd-vote",
    "early-vote", "false-acknowledgement", "false-pd-acknowledgement", "forgotten-pd-promise",
    "forgotten-promise", "incomplete-leader", "incomplete-pd-leader", "late-commit", "lease-overrun",
    "lost-entries", "lost-pd-entries", "missed-commit", "missed-conflict", "missing-value",
    "old-pd-term-commit", "old-region-version", "old-term-commit", "outdated-bound",
    "outdated-read", "outdated-region", "overlapping-changes", "overlapping-pd-changes",
    "passed-commit", "read-below-write", "read-while-merging", "repeated-id",
    "stolen-lock", "timestamp-beyond-bound", "two-leaders",
    "two-leases", "two-outcomes", "two-pd-leaders", "two-pd-leases", "two-pd-votes", "two-votes",
    "unacknowledged-entries", "unacknowledged-pd-entries", "uncommitted-entries",
    "uncommitted-pd-entries", "unconfirmed-leader", "unconfirmed-pd-leader", "undecided-resolution",
    "unelected-leader", "unelected-pd-leader", "unknown-reads", "unsafe-commit",
    "unsafe-commit-timestamp", "unsafe-lease", "unsafe-pass", "unsafe-pd-commit", "unsafe-pd-lease",
    "unsafe-timestamp", "unstored-commit", "unstored-pd-commit", "vote-for-old-log",
    "vote-for-old-pd-log", "wrong-answer", "wrong-entry-term",
)  # fmt: skip
"""Violations that minitikv's nodes detect themselves in simulation."""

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
    PROTOCOL,
    # These break no promise about data.  But the first crash is listed next to the leading anomaly,
    # which it may have caused: see ``verdict.sort_anomalies``.
    (NODE_CRASH, "unhandled-error"),
)  # fmt: skip

_RANKS: Final = {kind: position for position, kinds in enumerate(_ORDER) for kind in kinds}


def rank(kind: str) -> int:
    """The position of a kind's group; 0 is nearest to the bug.

    The suffixes ``-process`` and ``-realtime``, by which order a cycle is closed, make no difference.
    """
    base_kind = str(kind).removesuffix("-process").removesuffix("-realtime")
    return _RANKS.get(base_kind, _RANKS[_PLUGIN_KINDS])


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
"""For an old name, the current kinds that it also covered."""


def matches_expected(expected: Collection[str], observed: Collection[str]) -> bool:
    """Whether an observed kind is among the expected ones, by its current or its old name."""
    kinds = set(expected).union(*(_NEW_KINDS.get(kind, ()) for kind in expected))
    return not kinds.isdisjoint(observed)
