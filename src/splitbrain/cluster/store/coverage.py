"""Rare states of a store and its regions; see :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Requests and proposals.
EPOCH_AT_APPLY = CoveragePoint(
    "store-epoch-at-apply",
    "a write is refused as it is applied: its region was split meanwhile",
)
OVERWRITTEN = CoveragePoint(
    "store-write-overwritten", "a waiting write learns that another leader overwrote its entry"
)
SKIPPED = CoveragePoint(
    "store-write-skipped",
    "a snapshot covers a waiting write, whose outcome nobody here can know",
)
ANSWERED_LATE = CoveragePoint(
    "store-answered-late", "a former leader answers a write that committed under another one"
)
HELD_BACK = CoveragePoint(
    "store-write-held-back", "writes wait until a change of the region is applied"
)
LOCK_WOKEN = CoveragePoint(
    "store-lock-woken", "a lock is gone, and several transactions wait for it"
)
MAX_TS_UNKNOWN = CoveragePoint(
    "store-max-ts-unknown",
    "a new leader refuses an async or one-phase prewrite: it does not know its predecessor's reads",
    moment=True,
)
DECIDED_LOST = CoveragePoint(
    "store-decided-lost",
    "a leader steps down with decided transactions in its log",
    moment=True,
)

# Splits.
SPLIT = CoveragePoint("store-split", "a store applies a split", halfway=True)
SPLIT_STALE = CoveragePoint(
    "store-split-stale",
    "a split is applied at another epoch, and does nothing",
    prevented="changes of a region wait for each other",
)
SPLIT_REPLAYED = CoveragePoint(
    "store-split-replayed", "a restarted store applies a split again"
)
SPLIT_PEER_EXISTS = CoveragePoint(
    "store-split-peer-exists", "a split meets a peer of the new region that a message created"
)
SPLIT_PEER_BURIED = CoveragePoint(
    "store-split-peer-buried", "a split meets the tombstone of the new region's peer"
)
EARLY_VOTE = CoveragePoint(
    "store-early-vote", "a region that was split off holds an election before this store has it"
)

# Changes of peers.
PEERS_STALE = CoveragePoint(
    "store-peers-stale",
    "a change of peers is applied at another epoch",
    prevented="changes of a region wait for each other",
)
PEER_CREATED = CoveragePoint(
    "store-peer-created", "a message creates an empty peer", halfway=True
)
PEER_REPLACED = CoveragePoint(
    "store-peer-replaced", "a message for a newer peer of the same region ends the older one"
)
PEER_REMOVED = CoveragePoint(
    "store-peer-removed", "a peer applies its own removal", halfway=True
)
REMOVED_UNAWARE = CoveragePoint(
    "store-removed-unaware", "a peer learns from others that it was removed"
)
REMOVED_CANDIDATE = CoveragePoint(
    "store-removed-candidate", "a removed peer asks for votes, and is told of its removal"
)
TOMBSTONE = CoveragePoint("store-tombstone", "a message for a removed peer meets its tombstone")
RANGE_OCCUPIED = CoveragePoint(
    "store-range-occupied", "a new peer has to wait: another region's peer has its range here"
)
SNAPSHOT_OCCUPIED = CoveragePoint(
    "store-snapshot-occupied", "a snapshot has to wait: it overlaps another region's peer here"
)

# Merges.
MERGE_PREPARED = CoveragePoint(
    "store-merge-prepared", "a region is ready to be merged, and serves nothing", halfway=True
)
MERGE_LAGS = CoveragePoint("store-merge-lags", "a merge is refused: a peer of the source lags")
MERGE_WAITS = CoveragePoint(
    "store-merge-waits",
    "a merge waits for the source's slow replica on this store",
    halfway=True,
)
MERGE_COMMITTED = CoveragePoint(
    "store-merge-committed", "a region takes in its neighbour", halfway=True
)
MERGE_STALE = CoveragePoint(
    "store-merge-stale",
    "a merge is applied at another epoch of the target, and does nothing",
    prevented="changes of a region wait for each other",
)
MERGE_LOST = CoveragePoint(
    "store-merge-lost", "a prepared merge can never be committed", halfway=True
)
MERGE_ROLLED_BACK = CoveragePoint("store-merge-rolled-back", "a prepared merge is rolled back")
MERGED_ELSEWHERE = CoveragePoint(
    "store-merged-elsewhere",
    "a peer learns that its region was merged, while the target has no peer on its store yet",
)
SNAPSHOT_SUPERSEDES = CoveragePoint(
    "store-snapshot-supersedes",
    "a snapshot contains a merged region that still has a peer here",
)

# Starts, the log and snapshots.
RESTARTED = CoveragePoint(
    "store-restarted", "a store has read its log, and takes part again", moment=True
)
TORN_TAIL = CoveragePoint("store-torn-tail", "a restarted store cuts a torn write off its log")
COMPACTED = CoveragePoint(
    "store-compacted", "a store replaces its log by a snapshot", moment=True
)
SNAPSHOT_INSTALLED = CoveragePoint(
    "store-snapshot-installed", "a store installs a leader's snapshot", moment=True
)
SNAPSHOT_OVER_WAITING = CoveragePoint(
    "store-snapshot-over-waiting",
    "a snapshot overtakes committed entries that are applied late",
)
