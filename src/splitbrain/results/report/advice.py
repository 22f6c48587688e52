"""What each kind of anomaly means, and where to look for its cause.

Kinds are the fixed names that checkers give.  A kind that is not listed gets no advice.

    >>> advice_for("stale-read").look.split(";")[0]
    'which node was leader when the read was served, and what entitled it to answer (quorum, lease)'
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from splitbrain.checkers.kinds import NODE_INVARIANTS, is_ranked


class Advice(msgspec.Struct, frozen=True):
    """What the kind of anomaly means, and where to look for its cause."""

    means: str
    look: str


_LOST: Final = Advice(
    "a write was acknowledged, but later reads did not return it",
    "whether the write was acknowledged before a majority had stored it; which leader took over "
    "afterwards, and what its log contained; restarts that lost data not yet synced to disk",
)
_STALE: Final = Advice(
    "a read returned a value that had been overwritten before the read began",
    "which node was leader when the read was served, and what entitled it to answer (quorum, lease); "
    "whether that node had been partitioned, paused or newly elected; caches and followers that serve "
    "reads on their own; if no client ever read the newer value, whether a majority had stored it when "
    "it was acknowledged",
)
_GARBAGE: Final = Advice(
    "a value was read, or is stored, that no operation of this history can have written",
    "data left over from an earlier run; values mixed up between keys; corruption that no checksum "
    "detected",
)
_REFUSED: Final = Advice(
    "a write was reported as failed, but its value was read",
    "which errors the client treats as definite failures: after a timeout, a lost connection or a "
    "change of leader the outcome is unknown",
)
_DIRTY: Final = Advice(
    "transactions read or overwrote each other's uncommitted writes",
    "whether all writes of a transaction become visible at once; locks released before the commit; "
    "writes applied one by one on another node",
)
_SNAPSHOT: Final = Advice(
    "a transaction read a state that never existed: newer in one place, older in another",
    "whether all reads of a transaction use one snapshot, also across nodes; reads from replicas that "
    "lag behind; transactions that are partly visible",
)
_TWICE: Final = Advice(
    "one write took effect twice",
    "retries: a request that is sent again after a timeout needs an id by which the system "
    "recognizes it",
)
_PROTOCOL: Final = Advice(
    "simulated nodes contradicted each other, whether or not a client has noticed",
    "what these nodes did just before, in their logs; what a node must have stored, or heard from a "
    "majority, before it answers; what a restart or a change of members makes it forget",
)
_ADVICE: Final[Mapping[str, Advice]] = {
    "stale-read": _STALE,
    "stale": _STALE,
    "stale-beyond-bound": _STALE,
    "lost-write": _LOST,
    "lost": _LOST,
    "garbage-read": _GARBAGE,
    "phantom-element": _GARBAGE,
    "failed-write-visible": _REFUSED,
    "write-applied-twice": _TWICE,
    "duplicate": _TWICE,
    "future-read": Advice(
        "a value was read before its write began, or by a transaction whose snapshot is older than the "
        "value",
        "clocks used to order operations; reads that choose their own timestamp; whether the client "
        "records the invocation before it sends the request",
    ),
    "aborted-read": Advice(
        "a value was read that was written by a transaction that never committed",
        "reads that treat a locked value as committed; rollbacks that leave values behind",
    ),
    "commit-below-read": Advice(
        "a read was correct at first; then a transaction committed at an earlier timestamp, and "
        "changed the snapshot that had been read",
        "when the commit timestamp is chosen: it must be after all keys are locked, and above every "
        "timestamp at which they were read; whether reads wait for locks with an earlier timestamp",
    ),
    "commit-ts-mistold": Advice(
        "a client was given another commit timestamp than the one stored with its writes",
        "which timestamp the client keeps when a commit is retried, or when the store chooses it",
    ),
    "half-transaction": Advice(
        "some writes of an acknowledged transaction are stored, and others are missing",
        "who may roll back a lock, and whether the primary lock is checked first; data missing after a "
        "restart or a snapshot",
    ),
    "fractured-read": Advice(
        "a read returned some writes of a transaction, but not all of them",
        "reads that ignore locks; parts of one read that use different timestamps",
    ),
    "not-linearizable": Advice(
        "no order of the operations explains all results, although each pair of them may look fine",
        "between which two results the object changed unexpectedly: see the order in the picture, and "
        "the versions of the key where they are listed",
    ),
    "version-order": Advice(
        "the versions that the server gave with its answers contradict what clients observed; the "
        "results alone do not contradict each other",
        "whether the server takes the version at the moment when the operation takes effect, and "
        "whether all nodes count in the same way",
    ),
    "G0": _DIRTY,
    "G1a": _REFUSED,
    "G1b": _DIRTY,
    "G1c": _DIRTY,
    "dirty-update": _REFUSED,
    "G-single": _SNAPSHOT,
    "G-nonadjacent": _SNAPSHOT,
    "G-monotonic": _SNAPSHOT,
    "causality-violation": Advice(
        "a transaction read a value, but missed an earlier write on which that value depends",
        "writes that reach a replica out of order; clients that switch replicas without saying what "
        "they have already read",
    ),
    "G2-item": Advice(
        "each transaction missed the other's write, so neither of them can come first; snapshot "
        "isolation allows this, serializability does not",
        "which isolation level the database was set to, and what it calls serializable; reads that "
        "take no lock and are not validated at the commit",
    ),
    "lost-update": Advice(
        "two transactions read the same version of a key, and each overwrote it without the other's "
        "update",
        "whether a commit is rejected if a key has changed since it was read; reads that should lock "
        "what is updated next",
    ),
    "internal": Advice(
        "a transaction read a value that contradicts its own earlier reads and writes",
        "whether all its reads use one snapshot, with its own writes on top",
    ),
    "incompatible-order": Advice(
        "two reads of one list disagree on the order of its elements",
        "replicas that accepted writes independently, as in a split brain; merges after a partition",
    ),
    "divergence": Advice(
        "two nodes return different values, although all faults are healed and all writes are done",
        "whether both apply the same log: compare their last applied index and term, the snapshots "
        "they installed, and entries truncated after they had been committed",
    ),
    "lost-table": Advice(
        "a database no longer knows the table that it served before",
        "whether it syncs what it acknowledges: a table that is gone was created in unsynced files",
    ),
    "node-crash": Advice(
        "a node's process ended, and no injected fault had ended it",
        "the first lines of the stack trace; a failed assertion names the broken invariant, but the "
        "state was wrong before that: check what the node did after its last restart",
    ),
    "no-progress": Advice(
        "after the last fault was healed, some client had no success within the time allowed",
        "whether there was a leader at all (see the leaders over time); nodes that never came back; "
        "clients that keep asking a node that cannot answer",
    ),
    "no-answer": Advice(
        "an operation never ended: the client kept waiting long after its own time limit",
        "what the client waits for without a limit, such as an answer to somebody else's request that "
        "has failed",
    ),
    "duplicate-id": Advice(
        "two clients were given the same id",
        "whether a range of ids is stored durably before it is used, and what happens to it when "
        "another node takes over",
    ),
    "unhandled-error": Advice(
        "an error was returned that neither the client nor the workload expects",
        "the error's text; declare it as definite or indefinite, or fix what raises it",
    ),
}


def advice_for(kind: str, checker: str = "") -> Advice | None:
    if kind.startswith(("G-", "G2-")) and kind.endswith(("-process", "-realtime")):
        return _STALE  # a cycle that only the order of sessions or real time closes
    is_invariant = checker == NODE_INVARIANTS and not is_ranked(kind)
    return _ADVICE.get(kind, _PROTOCOL if is_invariant else None)
