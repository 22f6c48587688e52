"""Rare states of transactions, as the stores see them; see :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Pessimistic locks.
LOCK_WAITS = CoveragePoint(
    "txn-lock-waits", "a pessimistic lock request waits for another transaction's lock"
)
LOCK_RAISED = CoveragePoint(
    "txn-lock-raised", "a transaction locks its locked key again with a newer for_update_ts"
)
LOCK_OUTDATED = CoveragePoint(
    "txn-lock-outdated", "a lock request is older than the lock that its transaction has"
)
LOCK_PREWRITTEN = CoveragePoint(
    "txn-lock-prewritten", "a lock request arrives after its transaction has prewritten the key"
)
LOCK_CONFLICT = CoveragePoint(
    "txn-lock-conflict", "a key was written after the for_update_ts of a lock request"
)
LOCK_ROLLED_BACK = CoveragePoint(
    "txn-lock-rolled-back", "a lock request arrives after its transaction was rolled back"
)
UNLOCK_OUTDATED = CoveragePoint(
    "txn-unlock-outdated", "a pessimistic rollback meets a lock that was taken again later"
)
LOCK_LOST = CoveragePoint(
    "txn-lock-lost", "a prewrite amends a pessimistic lock that was lost", moment=True
)
LOCK_LOST_WRITTEN = CoveragePoint(
    "txn-lock-lost-written", "a pessimistic lock was lost, and the key was written since"
)
LOCK_LOST_TAKEN = CoveragePoint(
    "txn-lock-lost-taken", "a pessimistic lock was lost, and another transaction has the key"
)
DEADLOCK = CoveragePoint("txn-deadlock", "a lock wait would close a cycle of waits")

# Prewrites.
PREWRITE_REPEATED = CoveragePoint(
    "txn-prewrite-repeated", "a prewrite arrives again while its lock is there"
)
PREWRITE_COMMITTED = CoveragePoint(
    "txn-prewrite-committed", "a prewrite arrives again after its transaction was committed"
)
PREWRITE_ROLLED_BACK = CoveragePoint(
    "txn-prewrite-rolled-back", "a prewrite arrives after its transaction was rolled back"
)
WRITE_CONFLICT = CoveragePoint(
    "txn-write-conflict", "a prewrite meets a record that is newer than its snapshot"
)
ROLLBACK_CONFLICT = CoveragePoint(
    "txn-rollback-conflict", "a prewrite meets a newer transaction's rollback record"
)
LAZY_CONFLICT = CoveragePoint(
    "txn-lazy-conflict", "a pessimistic transaction has read a key that was written since"
)
INSERT_EXISTS = CoveragePoint(
    "txn-insert-exists",
    "an insert meets an existing key",
    prevented="minitikv's client looks first whether the key exists; TiKV's does not",
)
COMMIT_TS_TOO_HIGH = CoveragePoint(
    "txn-commit-ts-too-high",
    "a store cannot choose a commit timestamp below the limit, and falls back to two phases",
)
COMMIT_PATHS_MIXED = CoveragePoint(
    "txn-commit-paths-mixed",
    "an async or one-phase prewrite meets its own lock of another commit path",
)
COMMIT_TS_PUSHED_BY_READ = CoveragePoint(
    "txn-commit-ts-above-read", "a read raises the commit timestamp that a store chooses"
)

# Commits.
COMMIT_TOO_EARLY = CoveragePoint(
    "txn-commit-too-early", "a commit timestamp is below the lock's min_commit_ts"
)
COMMIT_REPEATED = CoveragePoint(
    "txn-commit-repeated", "a commit arrives after its key was committed"
)
COMMIT_ROLLED_BACK = CoveragePoint(
    "txn-commit-rolled-back", "a commit arrives after its transaction was rolled back"
)
COMMIT_MEETS_OTHER_LOCK = CoveragePoint(
    "txn-commit-other-lock", "a commit meets the lock of another transaction"
)
COMMIT_NOT_PREWRITTEN = CoveragePoint(
    "txn-commit-not-prewritten", "a commit meets a pessimistic lock of its own transaction"
)
COMMIT_OVER_ROLLBACK = CoveragePoint(
    "txn-commit-over-rollback",
    "a commit record takes the place of another transaction's rollback record",
)

# Rollbacks.
ROLLBACK_COMMITTED = CoveragePoint(
    "txn-rollback-committed",
    "a rollback arrives after its transaction was committed",
    prevented="minitikv's client rolls back only what cannot be committed",
)
ROLLBACK_FIRST = CoveragePoint(
    "txn-rollback-first", "a rollback finds neither lock nor record: it overtook the prewrite"
)
ROLLBACK_OVERLAPS = CoveragePoint(
    "txn-rollback-overlaps",
    "a protected rollback record falls on another transaction's commit record",
)
ROLLBACK_IN_LOCK = CoveragePoint(
    "txn-rollback-in-lock",
    "a rollback is remembered by the lock of an async commit that may take its timestamp",
)
ROLLBACK_COLLAPSED = CoveragePoint(
    "txn-rollback-collapsed", "a rollback record removes the one before it"
)
ROLLBACK_PROTECTED = CoveragePoint(
    "txn-rollback-protected", "a rollback record leaves a protected one in place"
)

# The status of transactions.
HEARTBEAT_LATE = CoveragePoint(
    "txn-heartbeat-late", "a heartbeat arrives after its transaction's lock is gone"
)
PRIMARY_MOVED = CoveragePoint(
    "txn-primary-moved",
    "a lock names a primary that belongs to another primary",
    prevented="minitikv's client keeps its first primary; TiDB may choose another",
)
PRIMARY_LEFT_OVER = CoveragePoint(
    "txn-primary-left-over",
    "a pessimistic lock is left from before its transaction chose another primary",
    prevented="minitikv's client keeps its first primary; TiDB may choose another",
)
LOCK_EXPIRED = CoveragePoint(
    "txn-lock-expired", "a transaction is rolled back because its lock has expired", moment=True
)
LOCK_EXPIRED_PESSIMISTIC = CoveragePoint(
    "txn-lock-expired-pessimistic", "a pessimistic lock of a primary has expired"
)
COMMIT_TS_PUSHED = CoveragePoint(
    "txn-min-commit-ts-pushed", "a reader pushes the min_commit_ts of a live transaction"
)
PRIMARY_MISSING = CoveragePoint(
    "txn-primary-missing",
    "a transaction whose primary is missing is rolled back for good",
    moment=True,
)
PRIMARY_NOT_YET = CoveragePoint("txn-primary-not-yet", "a lock's primary is not prewritten yet")
SECONDARY_MISSING = CoveragePoint(
    "txn-secondary-missing",
    "a secondary of an async commit is missing, and is rolled back for good",
    moment=True,
)
SECONDARY_COMMITTED = CoveragePoint(
    "txn-secondary-committed", "a secondary of an async commit is found committed"
)
RESOLVED_COMMIT = CoveragePoint(
    "txn-resolved-commit", "a reader or writer commits the lock of a committed transaction"
)

# Reads.
READ_BLOCKED_IN_MEMORY = CoveragePoint(
    "txn-read-blocked-in-memory", "a read meets a lock that is held in memory alone"
)
READ_FENCED = CoveragePoint(
    "txn-read-fenced", "a read meets a collected record that came back to mark a rollback"
)

# Garbage collection.
READ_BELOW_SAFE_POINT = CoveragePoint("gc-read-refused", "a read is older than the safe point")
WRITE_BELOW_SAFE_POINT = CoveragePoint(
    "gc-lock-refused", "a transaction that wants a lock began before the safe point"
)
COMMIT_BELOW_SAFE_POINT = CoveragePoint(
    "gc-commit-unknown", "a commit below the safe point meets neither lock nor record"
)
ROLLBACK_BELOW_SAFE_POINT = CoveragePoint(
    "gc-rollback-left-out", "the safe point stands for a rollback record"
)
COLLECTED_PROTECTED = CoveragePoint(
    "gc-protected-collected", "a protected rollback record is collected"
)
