"""Rare states of a client; see :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Commits.
COMMIT_UNKNOWN = CoveragePoint(
    "client-commit-unknown", "a commit ends undetermined: some request was never answered"
)
COMMIT_ANSWERED_LATER = CoveragePoint(
    "client-commit-answered-later",
    "a primary's commit is answered after an attempt that was not",
)
COMMIT_NEVER_SENT = CoveragePoint(
    "client-commit-never-sent", "a transaction is given up between prewrite and commit"
)
COMMIT_AGAIN_LATER = CoveragePoint(
    "client-commit-again-later",
    "a commit timestamp was too early, and the client takes another",
)
ROLLBACK_UNSAFE = CoveragePoint(
    "client-rollback-unsafe", "a prewrite failed, but the transaction may be committed"
)
PATH_FELL_BACK = CoveragePoint(
    "client-path-fell-back", "an async or one-phase commit goes on in two phases"
)
PATH_SPLIT = CoveragePoint(
    "client-one-phase-split",
    "a one-phase commit meets a region that was split after the path was chosen",
)
SCANNED_KEY_APPEARED = CoveragePoint(
    "client-scanned-key-appeared", "a key has appeared in a range that a transaction scanned"
)
GROUP_EXPELS = CoveragePoint(
    "client-group-expels", "a group commit expels members with conflicts"
)
GROUP_GIVEN_UP = CoveragePoint("client-group-given-up", "a group commit is given up")

# Locks of other transactions.
PRIMARY_ROLLED_BACK = CoveragePoint(
    "client-primary-missing", "a lock's primary is missing, and the client has it rolled back"
)
PRIMARY_OTHER = CoveragePoint(
    "client-primary-other",
    "a lock names a primary that its transaction has given up",
    prevented="minitikv's client keeps its first primary; TiDB may choose another",
)
ASYNC_COMMITTED = CoveragePoint(
    "client-async-committed", "all keys of an abandoned async commit are prewritten"
)
ASYNC_ROLLED_BACK = CoveragePoint(
    "client-async-rolled-back", "a key of an abandoned async commit is not prewritten"
)
ASYNC_FELL_BACK = CoveragePoint(
    "client-async-in-two-phases", "an abandoned async commit has fallen back to two phases"
)
LOCK_PASSED = CoveragePoint(
    "client-lock-passed", "a reader ignores a live lock that will commit after its timestamp"
)
LOCK_READ_THROUGH = CoveragePoint(
    "client-lock-read-through", "a reader takes the value of a committed transaction's lock"
)
LOCK_RETRIED = CoveragePoint(
    "client-lock-retried", "a key was written before its lock was granted, and is locked anew"
)
TXN_EXPIRED = CoveragePoint(
    "client-txn-expired", "a running transaction exceeds its limit, and its locks are removed"
)

# Regions and the placement driver.
KEYS_REGROUPED = CoveragePoint(
    "client-keys-regrouped", "the keys of a request are in several regions when it is repeated"
)
STORE_BEHIND = CoveragePoint(
    "client-store-behind", "a store knows an older region than the client"
)
LEADERS_DISAGREE = CoveragePoint(
    "client-leaders-disagree", "stores name each other as leader, and the client backs off"
)
NO_REPLICA = CoveragePoint("client-no-replica", "no replica of a region is left to ask")
STALE_READ_EARLY = CoveragePoint(
    "client-stale-read-early",
    "a replica is not ready for a stale read, and the leader is asked",
)
PD_LOST = CoveragePoint("client-pd-lost", "the placement driver's leader does not answer")
TIMESTAMPS_LATE = CoveragePoint(
    "client-timestamps-late", "a batch of timestamps fails for its hastiest caller alone"
)
