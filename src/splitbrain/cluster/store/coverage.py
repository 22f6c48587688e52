"""Coverage points for a store and its regions. See :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Requests and proposals.
EPOCH_AT_APPLY = CoveragePoint(
    "store-epoch-at-apply",
    "a write is rejected at apply time because its region has split since it was proposed",
)
OVERWRITTEN = CoveragePoint(
    "store-write-overwritten",
    "a pending write fails because another leader has overwritten its log entry",
)
SKIPPED = CoveragePoint(
    "store-write-skipped",
    "a snapshot replaces the log entry of a pending write, so its outcome is unknown",
)
ACKNOWLEDGED_LATE = CoveragePoint(
    "store-answered-late",
    "a former leader acknowledges a write that was committed by a later leader",
)
HELD_BACK = CoveragePoint(
    "store-write-held-back", "writes are delayed until a pending region change has been applied"
)
LOCK_WOKEN = CoveragePoint(
    "store-lock-woken", "a lock is released while several transactions are waiting for it"
)
MAX_TS_UNKNOWN = CoveragePoint(
    "store-max-ts-unknown",
    "a new leader rejects an async or one-phase prewrite because it has not synced max_ts yet",
    trigger=True,
)
DECIDED_LOST = CoveragePoint(
    "store-decided-lost",
    "a leader steps down while transactional writes are pending in its log",
    trigger=True,
)

# Splits.
SPLIT = CoveragePoint("store-split", "a store applies a split", halfway=True)
SPLIT_STALE = CoveragePoint(
    "store-split-stale",
    "a split has no effect because the region's epoch has changed",
    prevented="only one change per region can be pending at a time",
)
SPLIT_REPLAYED = CoveragePoint("store-split-replayed", "a restarted store replays a split")
SPLIT_PEER_EXISTS = CoveragePoint(
    "store-split-peer-exists",
    "a split finds that the new region already has a peer on this store",
)
SPLIT_PEER_TOMBSTONE = CoveragePoint(
    "store-split-peer-buried", "a split finds a tombstone for the new region's peer"
)
EARLY_VOTE = CoveragePoint(
    "store-early-vote",
    "a store receives a vote request for a new region before it has applied the split",
)

# Membership changes.
PEERS_STALE = CoveragePoint(
    "store-peers-stale",
    "a membership change has no effect because the region's epoch has changed",
    prevented="only one change per region can be pending at a time",
)
PEER_CREATED = CoveragePoint(
    "store-peer-created", "a Raft message creates an uninitialized peer", halfway=True
)
PEER_REPLACED = CoveragePoint(
    "store-peer-replaced",
    "a message for a newer peer of the same region destroys the older peer",
)
PEER_REMOVED = CoveragePoint(
    "store-peer-removed", "a peer applies its own removal", halfway=True
)
REMOVED_UNAWARE = CoveragePoint(
    "store-removed-unaware", "a peer learns from another store that it has been removed"
)
REMOVED_CANDIDATE = CoveragePoint(
    "store-removed-candidate", "a removed peer requests votes, and is notified of its removal"
)
TOMBSTONE = CoveragePoint(
    "store-tombstone", "a message for a removed peer is dropped because of its tombstone"
)
RANGE_OCCUPIED = CoveragePoint(
    "store-range-occupied",
    "a peer cannot be created yet because another region on the store overlaps its range",
)
SNAPSHOT_OCCUPIED = CoveragePoint(
    "store-snapshot-occupied",
    "a snapshot cannot be installed yet because another region on the store overlaps its range",
)

# Merges.
MERGE_PREPARED = CoveragePoint(
    "store-merge-prepared",
    "a region applies PrepareMerge and stops serving requests",
    halfway=True,
)
MERGE_LAGS = CoveragePoint(
    "store-merge-lags", "a merge is rejected because a peer of the source region is lagging"
)
MERGE_WAITS = CoveragePoint(
    "store-merge-waits",
    "a merge waits for the source region's local replica to catch up",
    halfway=True,
)
MERGE_COMMITTED = CoveragePoint(
    "store-merge-committed", "a region absorbs its neighbor in a merge", halfway=True
)
MERGE_STALE = CoveragePoint(
    "store-merge-stale",
    "a merge has no effect because the target region's epoch has changed",
    prevented="only one change per region can be pending at a time",
)
MERGE_LOST = CoveragePoint(
    "store-merge-lost", "a prepared merge can no longer be committed", halfway=True
)
MERGE_ROLLED_BACK = CoveragePoint("store-merge-rolled-back", "a prepared merge is rolled back")
MERGED_ELSEWHERE = CoveragePoint(
    "store-merged-elsewhere",
    "a peer learns that its region was merged, but its store has no peer of the target "
    "region yet",
)
SNAPSHOT_SUPERSEDES = CoveragePoint(
    "store-snapshot-supersedes",
    "a snapshot contains a merged region that still has a peer on the receiving store",
)

# Restarts, the log and snapshots.
RESTARTED = CoveragePoint(
    "store-restarted",
    "a restarted store has recovered its log and rejoins the cluster",
    trigger=True,
)
TORN_TAIL = CoveragePoint(
    "store-torn-tail", "a restarted store removes a torn write from the end of its log"
)
COMPACTED = CoveragePoint(
    "store-compacted", "a store replaces its log with a snapshot", trigger=True
)
SNAPSHOT_INSTALLED = CoveragePoint(
    "store-snapshot-installed", "a store installs a leader's snapshot", trigger=True
)
SNAPSHOT_OVER_WAITING = CoveragePoint(
    "store-snapshot-over-waiting",
    "a snapshot is installed while committed entries are still waiting to be applied",
)
