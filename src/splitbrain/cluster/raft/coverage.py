"""Coverage points for Raft groups. See :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Elections.
PRE_VOTE = CoveragePoint(
    "raft-pre-vote",
    "a voter times out waiting for a leader and requests pre-votes",
    trigger=True,
)
CANDIDATE = CoveragePoint(
    "raft-candidate", "a candidate increments the term and starts an election", trigger=True
)
CANDIDATE_AGAIN = CoveragePoint(
    "raft-candidate-again", "an election ends without a leader, and a candidate campaigns again"
)
VOTED = CoveragePoint(
    "raft-voted", "a voter has granted a vote that is not yet durable", trigger=True
)
VOTED_BEFORE_RESTART = CoveragePoint(
    "raft-voted-before-restart",
    "a restarted voter receives a vote request for a term in which it has already voted",
    trigger=True,
)
VOTE_TAKEN = CoveragePoint(
    "raft-vote-taken",
    "a voter rejects a candidate because it has already voted for another in that term",
)
VOTE_LOG_BEHIND = CoveragePoint(
    "raft-vote-log-behind",
    "a voter rejects a candidate whose log is less up to date than its own",
)
VOTE_IN_LEASE = CoveragePoint(
    "raft-vote-in-lease",
    "a voter ignores a candidate because it has recently heard from a leader",
)
VOTE_LATE = CoveragePoint("raft-vote-late", "a vote arrives after the election is over")
ELECTION_LOST = CoveragePoint("raft-election-lost", "a majority rejects a candidate")
ELECTED = CoveragePoint("raft-elected", "a candidate has become the leader", trigger=True)
CANNOT_CAMPAIGN = CoveragePoint(
    "raft-cannot-campaign",
    "a voter cannot campaign because it has not yet applied a committed membership change",
)

# Losing leadership.
QUORUM_LOST = CoveragePoint(
    "raft-quorum-lost",
    "a leader steps down because it has not heard from a majority",
    trigger=True,
)
DEPOSED = CoveragePoint("raft-deposed", "a leader learns of a higher term", trigger=True)
DEPOSED_UNCOMMITTED = CoveragePoint(
    "raft-deposed-uncommitted", "a deposed leader has uncommitted entries"
)
OLD_LEADER = CoveragePoint(
    "raft-old-leader", "a message arrives from the leader of an earlier term", trigger=True
)

# Leader transfer.
TRANSFER_STARTED = CoveragePoint(
    "raft-transfer-asked", "a leader starts a leader transfer", trigger=True
)
TRANSFER_LAGS = CoveragePoint(
    "raft-transfer-lags", "the target of a leader transfer is missing entries"
)
TRANSFER_SENT = CoveragePoint(
    "raft-transfer-sent",
    "a leader sends TimeoutNow to the target of a leader transfer",
    halfway=True,
)
TRANSFER_RECEIVED = CoveragePoint(
    "raft-transfer-received",
    "the target of a leader transfer campaigns without a pre-vote",
    halfway=True,
)
TRANSFER_IGNORED = CoveragePoint(
    "raft-transfer-in-vain", "a node receives TimeoutNow but is not able to campaign"
)
TRANSFER_IN_LEASE = CoveragePoint(
    "raft-transfer-in-lease",
    "a voter votes for the target of a leader transfer during the old leader's lease",
)
TRANSFER_CANCELLED = CoveragePoint("raft-transfer-cancelled", "a leader transfer times out")
TRANSFER_REJECTS_WRITE = CoveragePoint(
    "raft-transfer-refuses", "a leader rejects a write during a leader transfer"
)

# The log.
TRUNCATED = CoveragePoint(
    "raft-truncated",
    "a follower truncates entries that conflict with the leader's log",
    trigger=True,
)
TRUNCATED_DURABLE = CoveragePoint(
    "raft-truncated-durable", "a follower truncates entries that were already durable"
)
TRUNCATED_CONF = CoveragePoint(
    "raft-truncated-conf", "a follower truncates a membership change from its log"
)
APPEND_OLD = CoveragePoint(
    "raft-append-old", "a follower receives an append that starts before its commit index"
)
APPEND_INSIDE = CoveragePoint(
    "raft-append-inside",
    "a follower receives an append that ends before the last entry in its log",
)
LOGS_DIFFER = CoveragePoint(
    "raft-logs-differ",
    "a follower rejects an append because the preceding entry does not match",
)
OLD_TERM_ON_MAJORITY = CoveragePoint(
    "raft-old-term-on-majority",
    "an entry from an earlier term reaches a majority, which is not enough to commit it",
    trigger=True,
)
TOO_MUCH_UNCOMMITTED = CoveragePoint(
    "raft-too-much-uncommitted",
    "a leader rejects a write because too many entries are uncommitted",
)

# Snapshots.
SNAPSHOT_SENT = CoveragePoint(
    "raft-snapshot-sent", "a leader sends a snapshot to a lagging follower", halfway=True
)
SNAPSHOT_TOO_OLD = CoveragePoint(
    "raft-snapshot-too-old",
    "a new member needs a snapshot, but the latest one predates its membership",
    prevented="a region takes a snapshot immediately after adding a peer",
)
SNAPSHOT_LATE = CoveragePoint(
    "raft-snapshot-late", "a follower receives a snapshot that is older than its commit index"
)
SNAPSHOT_NEEDLESS = CoveragePoint(
    "raft-snapshot-needless",
    "a follower receives a snapshot whose entries are all in its log already",
)
SNAPSHOT_RESTORED = CoveragePoint(
    "raft-snapshot-restored", "a follower replaces its log with a snapshot", halfway=True
)
SNAPSHOT_OVER_TAIL = CoveragePoint(
    "raft-snapshot-over-tail", "a snapshot replaces uncommitted entries"
)
SNAPSHOT_JOINT = CoveragePoint(
    "raft-snapshot-joint",
    "a follower installs a snapshot that contains a joint configuration",
    trigger=True,
)
SNAPSHOT_LOST = CoveragePoint(
    "raft-snapshot-lost", "a leader abandons a snapshot that was never acknowledged"
)

# Membership.
CONF_PROPOSED = CoveragePoint(
    "raft-conf-proposed", "a leader has appended a membership change", halfway=True
)
CONF_OVERLAPS = CoveragePoint(
    "raft-conf-overlaps",
    "a membership change is rejected because another one has not been applied yet",
    prevented="the store rejects the second change before it reaches Raft",
)
JOINT_ENTERED = CoveragePoint(
    "raft-joint-entered", "a member enters a joint configuration", halfway=True
)
JOINT_LEFT = CoveragePoint(
    "raft-joint-left", "a member leaves a joint configuration", halfway=True
)
JOINT_LEADER_LEAVES = CoveragePoint(
    "raft-joint-leader-leaves", "the leader is not a voter in the new configuration"
)
JOINT_HALF_WON = CoveragePoint(
    "raft-joint-half-won",
    "a candidate has won one half of a joint configuration but not the other",
)
PROMOTED = CoveragePoint("raft-promoted", "a learner becomes a voter", halfway=True)
SUCCESSOR_REMOVED = CoveragePoint(
    "raft-successor-removed", "the target of a leader transfer stops being a voter"
)

# Reads.
READ_TOO_EARLY = CoveragePoint(
    "raft-read-too-early",
    "a read reaches a leader that has not yet committed an entry in its term",
)
READS_DROPPED = CoveragePoint(
    "raft-reads-dropped",
    "a leader steps down while reads are waiting for a heartbeat round",
    trigger=True,
)
LEASE_LAPSED = CoveragePoint(
    "raft-lease-lapsed", "a read arrives after the leader's lease has expired"
)

# Entries obtained from another group's log during a region merge.
LEARNED = CoveragePoint(
    "raft-learned", "a region merge fills in the log of a lagging replica", halfway=True
)
LEARNED_GAP = CoveragePoint(
    "raft-learned-gap",
    "a region merge cannot fill in a lagging replica's log because entries are missing",
    prevented="a merge carries all entries that a replica could be missing",
)
