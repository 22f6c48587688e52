"""Coverage points for transactions in the stores. See :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Pessimistic locks.
LOCK_WAITS = CoveragePoint(
    "txn-lock-waits", "a pessimistic lock request waits for another transaction's lock"
)
LOCK_RAISED = CoveragePoint(
    "txn-lock-raised",
    "a transaction locks a key that it already holds, with a newer for_update_ts",
)
LOCK_OUTDATED = CoveragePoint(
    "txn-lock-outdated",
    "a lock request is older than the lock that its transaction already holds",
)
LOCK_PREWRITTEN = CoveragePoint(
    "txn-lock-prewritten", "a lock request arrives after its transaction has prewritten the key"
)
LOCK_CONFLICT = CoveragePoint(
    "txn-lock-conflict", "a lock request finds that the key was written after its for_update_ts"
)
LOCK_ROLLED_BACK = CoveragePoint(
    "txn-lock-rolled-back", "a lock request arrives after its transaction was rolled back"
)
UNLOCK_OUTDATED = CoveragePoint(
    "txn-unlock-outdated",
    "a pessimistic rollback finds that its transaction has since locked the key again",
)
LOCK_LOST = CoveragePoint(
    "txn-lock-lost",
    "a prewrite finds that its pessimistic lock was lost, and safely continues without it",
    trigger=True,
)
LOCK_LOST_WRITTEN = CoveragePoint(
    "txn-lock-lost-written",
    "a prewrite finds that its pessimistic lock was lost and the key has since been written",
)
LOCK_LOST_TAKEN = CoveragePoint(
    "txn-lock-lost-taken",
    "a prewrite finds that its pessimistic lock was lost and another transaction has locked "
    "the key",
)
DEADLOCK = CoveragePoint("txn-deadlock", "waiting for a lock would cause a deadlock")

# Prewrites.
PREWRITE_REPEATED = CoveragePoint(
    "txn-prewrite-repeated", "a duplicate prewrite finds its own lock"
)
PREWRITE_COMMITTED = CoveragePoint(
    "txn-prewrite-committed", "a duplicate prewrite arrives after its transaction was committed"
)
PREWRITE_ROLLED_BACK = CoveragePoint(
    "txn-prewrite-rolled-back", "a prewrite arrives after its transaction was rolled back"
)
WRITE_CONFLICT = CoveragePoint(
    "txn-write-conflict", "a prewrite finds a record that is newer than its snapshot"
)
ROLLBACK_CONFLICT = CoveragePoint(
    "txn-rollback-conflict", "a prewrite finds the rollback record of a newer transaction"
)
LAZY_CONFLICT = CoveragePoint(
    "txn-lazy-conflict",
    "a pessimistic transaction prewrites an unlocked key that has been written since its "
    "snapshot",
)
INSERT_EXISTS = CoveragePoint(
    "txn-insert-exists",
    "an insert finds that the key already exists",
    prevented="minitikv's client checks whether the key exists before it inserts, but TiKV's client "
    "does not",
)
COMMIT_TS_TOO_HIGH = CoveragePoint(
    "txn-commit-ts-too-high",
    "a store falls back to two-phase commit because the commit timestamp would exceed "
    "max_commit_ts",
)
COMMIT_PATHS_MIXED = CoveragePoint(
    "txn-commit-paths-mixed",
    "an async or one-phase prewrite finds its own lock from a different commit path",
)
COMMIT_TS_PUSHED_BY_READ = CoveragePoint(
    "txn-commit-ts-above-read",
    "an earlier read forces a store to choose a higher commit timestamp",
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
    "txn-commit-other-lock", "a commit finds another transaction's lock on its key"
)
COMMIT_NOT_PREWRITTEN = CoveragePoint(
    "txn-commit-not-prewritten",
    "a commit finds its own pessimistic lock on a key that was never prewritten",
)
COMMIT_OVER_ROLLBACK = CoveragePoint(
    "txn-commit-over-rollback",
    "a commit record overwrites another transaction's rollback record",
)

# Rollbacks.
ROLLBACK_COMMITTED = CoveragePoint(
    "txn-rollback-committed",
    "a rollback arrives after its transaction was committed",
    prevented="minitikv's client only rolls back transactions that can no longer commit",
)
ROLLBACK_FIRST = CoveragePoint(
    "txn-rollback-first",
    "a rollback overtakes its prewrite, and finds neither a lock nor a record",
)
ROLLBACK_OVERLAPS = CoveragePoint(
    "txn-rollback-overlaps",
    "a protected rollback record has the same timestamp as another transaction's commit record",
)
ROLLBACK_IN_LOCK = CoveragePoint(
    "txn-rollback-in-lock",
    "a rollback is recorded in the lock of an async commit that may commit at the same "
    "timestamp",
)
ROLLBACK_COLLAPSED = CoveragePoint(
    "txn-rollback-collapsed", "a rollback removes the key's previous rollback record"
)
ROLLBACK_PROTECTED = CoveragePoint(
    "txn-rollback-protected",
    "a rollback keeps the key's previous rollback record because that record is protected",
)

# The status of transactions.
HEARTBEAT_LATE = CoveragePoint(
    "txn-heartbeat-late", "a heartbeat arrives after its transaction's lock is gone"
)
PRIMARY_MOVED = CoveragePoint(
    "txn-primary-moved",
    "a status check finds that the supposed primary key's lock names a different primary",
    prevented="minitikv's client never changes a transaction's primary key, but TiDB may",
)
PRIMARY_LEFT_OVER = CoveragePoint(
    "txn-primary-left-over",
    "a status check finds a pessimistic lock from before the transaction changed its "
    "primary key",
    prevented="minitikv's client never changes a transaction's primary key, but TiDB may",
)
LOCK_EXPIRED = CoveragePoint(
    "txn-lock-expired",
    "a transaction is rolled back because its lock has expired",
    trigger=True,
)
LOCK_EXPIRED_PESSIMISTIC = CoveragePoint(
    "txn-lock-expired-pessimistic", "the pessimistic lock on a primary key has expired"
)
COMMIT_TS_PUSHED = CoveragePoint(
    "txn-min-commit-ts-pushed", "a reader pushes the min_commit_ts of a live transaction"
)
PRIMARY_MISSING = CoveragePoint(
    "txn-primary-missing",
    "a transaction is permanently rolled back because its primary lock is missing",
    trigger=True,
)
PRIMARY_NOT_YET = CoveragePoint(
    "txn-primary-not-yet",
    "a status check finds that the primary key has not been prewritten yet",
)
SECONDARY_MISSING = CoveragePoint(
    "txn-secondary-missing",
    "an async commit is permanently rolled back because a secondary lock is missing",
    trigger=True,
)
SECONDARY_COMMITTED = CoveragePoint(
    "txn-secondary-committed",
    "a status check finds that a secondary key of an async commit is already committed",
)
RESOLVED_COMMIT = CoveragePoint(
    "txn-resolved-commit",
    "another client resolves a lock that a committed transaction left behind",
)

# Reads.
READ_BLOCKED_IN_MEMORY = CoveragePoint(
    "txn-read-blocked-in-memory", "a read is blocked by a lock that exists only in memory"
)
READ_FENCED = CoveragePoint(
    "txn-read-fenced",
    "a read skips a garbage-collected record that was rewritten to mark a rollback",
)

# Garbage collection.
READ_BELOW_SAFE_POINT = CoveragePoint(
    "gc-read-refused", "a read is rejected because it is older than the GC safe point"
)
WRITE_BELOW_SAFE_POINT = CoveragePoint(
    "gc-lock-refused",
    "a lock is rejected because its transaction started before the GC safe point",
)
COMMIT_BELOW_SAFE_POINT = CoveragePoint(
    "gc-commit-unknown", "a commit below the GC safe point finds neither a lock nor a record"
)
ROLLBACK_BELOW_SAFE_POINT = CoveragePoint(
    "gc-rollback-left-out",
    "a rollback record is omitted because it would be below the GC safe point",
)
COLLECTED_PROTECTED = CoveragePoint(
    "gc-protected-collected", "a protected rollback record is garbage collected"
)
