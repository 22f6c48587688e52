"""The client's coverage points. See :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Commits.
COMMIT_UNKNOWN = CoveragePoint(
    "client-commit-unknown",
    "a commit's outcome is unknown because a request received no response",
)
COMMIT_RETRY_SUCCEEDED = CoveragePoint(
    "client-commit-answered-later",
    "a retried commit of the primary key succeeds after an attempt that received no response",
)
COMMIT_NEVER_SENT = CoveragePoint(
    "client-commit-never-sent", "a transaction is aborted between prewrite and commit"
)
COMMIT_TS_EXPIRED = CoveragePoint(
    "client-commit-again-later",
    "a store rejects a commit timestamp as too old, and the client fetches a new one",
)
ROLLBACK_UNSAFE = CoveragePoint(
    "client-rollback-unsafe",
    "a prewrite fails, but the client cannot roll back because the transaction may be committed",
)
PATH_FELL_BACK = CoveragePoint(
    "client-path-fell-back", "an async or one-phase commit falls back to two-phase commit"
)
PATH_SPLIT = CoveragePoint(
    "client-one-phase-split",
    "a region splits after the client has chosen one-phase commit",
)
SCANNED_KEY_APPEARED = CoveragePoint(
    "client-scanned-key-appeared",
    "a new key appears in a range that a serializable transaction has scanned",
)
GROUP_EXPELS = CoveragePoint(
    "client-group-expels",
    "a group commit removes transactions that have conflicts from the group",
)
GROUP_ABORTED = CoveragePoint(
    "client-group-given-up",
    "a group commit is aborted because its primary key's transaction has a conflict",
)

# Locks of other transactions.
PRIMARY_ROLLED_BACK = CoveragePoint(
    "client-primary-missing",
    "a lock's primary lock is missing, so the client rolls back the lock's transaction",
)
PRIMARY_OTHER = CoveragePoint(
    "client-primary-other",
    "a lock refers to a key that is no longer its transaction's primary",
    prevented="minitikv's client never changes a transaction's primary key, although TiDB may",
)
ASYNC_COMMITTED = CoveragePoint(
    "client-async-committed",
    "the client commits an abandoned async commit because all of its keys are prewritten",
)
ASYNC_ROLLED_BACK = CoveragePoint(
    "client-async-rolled-back",
    "the client rolls back an abandoned async commit because a key is not prewritten",
)
ASYNC_FELL_BACK = CoveragePoint(
    "client-async-in-two-phases",
    "the client finds that an abandoned async commit fell back to two-phase commit",
)
LOCK_PASSED = CoveragePoint(
    "client-lock-passed",
    "a reader skips the lock of a transaction that can only commit after the read timestamp",
)
LOCK_READ_THROUGH = CoveragePoint(
    "client-lock-read-through",
    "a reader reads the value from a lock whose transaction has already committed",
)
LOCK_RETRIED = CoveragePoint(
    "client-lock-retried",
    "a pessimistic lock request is retried because the key was written before the lock was "
    "granted",
)
TXN_EXPIRED = CoveragePoint(
    "client-txn-expired",
    "a running transaction exceeds its time limit, and its locks are removed",
)

# Regions and the placement driver.
KEYS_REGROUPED = CoveragePoint(
    "client-keys-regrouped", "a request's keys span several regions when it is retried"
)
STORE_BEHIND = CoveragePoint(
    "client-store-behind", "a store has an older version of a region than the client"
)
LEADERS_DISAGREE = CoveragePoint(
    "client-leaders-disagree",
    "stores redirect to each other as the leader, and the client backs off",
)
NO_REPLICA = CoveragePoint(
    "client-no-replica", "the client runs out of replicas to try for a region"
)
STALE_READ_EARLY = CoveragePoint(
    "client-stale-read-early",
    "a replica is not ready for a stale read, so the client reads from the leader",
)
PD_LOST = CoveragePoint(
    "client-pd-lost", "the placement driver's leader does not respond to the client"
)
TIMESTAMPS_LATE = CoveragePoint(
    "client-timestamps-late",
    "a batched timestamp request fails for the caller with the earliest deadline and is "
    "retried for the others",
)
