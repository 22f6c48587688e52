"""What each kind of anomaly means, and what to check to find its cause.

Kinds that are not listed get no advice.

    >>> advice_for("stale-read").means.split(".")[0]
    'A read missed a write that had taken effect before the read began'
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from splitbrain.checkers.kinds import NODE_INVARIANTS, is_ranked


class Advice(msgspec.Struct, frozen=True):
    """The meaning of an anomaly kind and what to check, both as complete sentences."""

    means: str
    look: str


_LOSS_CHECKS: Final = (
    "For data loss, check whether writes are synced to disk and stored on a majority before "
    "they are acknowledged, and whether a node restarted or the leader changed after the write."
)
_STALENESS_CHECKS: Final = (
    "For an outdated copy, check which node served the read, whether followers or caches "
    "serve reads on their own, and whether that node was partitioned, paused or newly elected."
)
_LOST: Final = Advice(
    "A write was acknowledged, but later reads did not return it. Either the write was lost, "
    "or the reads were served from an outdated copy of the data.",
    f"{_LOSS_CHECKS} {_STALENESS_CHECKS}",
)
_STALE: Final = Advice(
    "A read missed a write that had taken effect before the read began. Either the read was "
    "served from an outdated copy of the data, or the write was lost.",
    f"{_STALENESS_CHECKS} {_LOSS_CHECKS}",
)
_GARBAGE: Final = Advice(
    "The system returned or stored a value that no operation in this history wrote.",
    "Look for data left over from an earlier run, values mixed up between keys, and "
    "corruption that no checksum detected.",
)
_REFUSED: Final = Advice(
    "A write was reported as failed, but its value was read later.",
    "Which errors does the client treat as definite failures? After a timeout, a lost "
    "connection or a leader change, the outcome is unknown.",
)
_DIRTY: Final = Advice(
    "Transactions read or overwrote each other's uncommitted writes.",
    "Do all writes of a transaction become visible atomically? Look for locks that are "
    "released before the commit, and for replicas that apply writes one at a time.",
)
_SNAPSHOT: Final = Advice(
    "A transaction read a state that never existed, with newer data for one key and older "
    "data for another.",
    "Do all reads of a transaction use the same snapshot, even across nodes? Look for reads "
    "from lagging replicas, and for transactions that are only partly visible.",
)
_TWICE: Final = Advice(
    "A write took effect twice.",
    "Check how retries are handled. A request that is resent after a timeout needs an ID, "
    "so that the system can recognize it as a duplicate.",
)
_PROTOCOL: Final = Advice(
    "The internal states of simulated nodes contradicted each other. Clients may not have "
    "observed this yet.",
    "Read the logs of these nodes just before the violation. What must a node have stored, "
    "or confirmed with a majority, before it responds? What state does it lose in a restart "
    "or a membership change?",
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
        "A value was read before the write of that value began, or a transaction read a value "
        "that is newer than its snapshot.",
        "Look for clocks that are used to order operations, and for reads that choose their "
        "own timestamp. Does the client record the invocation before it sends the request?",
    ),
    "aborted-read": Advice(
        "A read returned a value written by a transaction that never committed.",
        "Look for reads that treat a locked value as committed, and for rollbacks that "
        "leave values behind.",
    ),
    "commit-below-read": Advice(
        "A read was correct when it happened, but a transaction later committed with an "
        "earlier timestamp and changed the snapshot that had been read.",
        "When is the commit timestamp chosen? It must be chosen after all keys are locked, "
        "and be greater than every timestamp at which they were read. Do reads wait for "
        "locks that have an earlier timestamp?",
    ),
    "commit-ts-mistold": Advice(
        "The commit timestamp reported to a client differs from the one stored with its writes.",
        "Which timestamp does the client keep when a commit is retried, or when the store "
        "chooses the timestamp?",
    ),
    "half-transaction": Advice(
        "Some writes of an acknowledged transaction are stored, but others are missing.",
        "Which clients may roll back a lock, and do they check the primary lock first? Look "
        "for data that is missing after a restart or a snapshot.",
    ),
    "fractured-read": Advice(
        "A read returned some writes of a transaction, but not all of them.",
        "Look for reads that ignore locks, and for parts of one read that use different "
        "timestamps.",
    ),
    "not-linearizable": Advice(
        "No order of the operations explains all of their results, even if no single pair of "
        "operations is contradictory.",
        "Find the two results between which the object changed unexpectedly. The order in "
        "the diagram and the list of the key's versions can help.",
    ),
    "version-order": Advice(
        "The version numbers in the server's responses contradict what clients observed. "
        "Without the version numbers, the results are consistent.",
        "Does the server assign the version at the moment the operation takes effect? Do "
        "all nodes number versions in the same way?",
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
    "G2": Advice(
        "Each transaction missed another's write, and at least one missed a row that matches "
        "its condition. Snapshot isolation allows this, but serializability does not.",
        "Does a select lock or validate its whole condition, or only the rows that it returns?",
    ),
    "predicate-mismatch": Advice(
        "A select returned a row that does not match its condition, or returned it twice.",
        "Look for index entries that were not updated together with their rows.",
    ),
    "causality-violation": Advice(
        "A transaction read a value, but missed an earlier write on which that value depends.",
        "Look for writes that reach a replica out of order, and for clients that switch "
        "replicas without passing on what they have already read.",
    ),
    "G2-item": Advice(
        "Each transaction missed the other's write, so neither can come first. Snapshot "
        "isolation allows this, but serializability does not.",
        "Which isolation level was configured, and what does this database mean by "
        "serializable? Look for reads that take no lock and are not validated at commit.",
    ),
    "lost-update": Advice(
        "Two transactions read the same version of a key, and each overwrote it without "
        "seeing the other's update.",
        "Is a commit rejected if a key has changed since it was read? Look for reads that "
        "should lock the rows they are about to update.",
    ),
    "internal": Advice(
        "A transaction read a value that contradicts its own earlier reads and writes.",
        "Do all reads of a transaction use the same snapshot, combined with the "
        "transaction's own writes?",
    ),
    "incompatible-order": Advice(
        "Two reads of the same list disagree on the order of its elements.",
        "Look for replicas that accepted writes independently (split brain), and check how "
        "they merge after a partition.",
    ),
    "divergence": Advice(
        "Two nodes returned different values after all faults were healed and all writes "
        "had finished.",
        "Did both nodes apply the same log? Compare their last applied index and term and "
        "the snapshots they installed, and look for committed entries that were truncated.",
    ),
    "lost-table": Advice(
        "A table that the database served earlier no longer exists.",
        "Does the database sync to disk before it acknowledges? A table disappears if the "
        "files that created it were never synced.",
    ),
    "node-crash": Advice(
        "A node's process exited or logged a failure, and no injected fault caused it.",
        "Start with the stack trace. A failed assertion names the broken invariant, but the "
        "state went wrong earlier, so check what the node did after its last restart.",
    ),
    "duplicate-id": Advice(
        "Two clients were given the same ID.",
        "Is each range of IDs stored durably before it is used? What happens to the range "
        "when another node takes over?",
    ),
    "unhandled-error": Advice(
        "An operation raised an error that neither the client nor the workload handles.",
        "Read the error message. Then either declare the error as a definite or "
        "indeterminate failure, or fix the code that raises it.",
    ),
}


def advice_for(kind: str, checker: str = "") -> Advice | None:
    if kind.startswith(("G-", "G2-")) and kind.endswith(("-process", "-realtime")):
        return _STALE  # the cycle exists only with session or real-time order
    is_invariant = checker == NODE_INVARIANTS and not is_ranked(kind)
    return _ADVICE.get(kind, _PROTOCOL if is_invariant else None)
