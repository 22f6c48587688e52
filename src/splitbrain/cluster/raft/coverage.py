"""Rare states of a Raft group; see :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from splitbrain.env.coverage import CoveragePoint

# Elections.
PRE_VOTE = CoveragePoint(
    "raft-pre-vote", "a voter hears no leader, and asks for pre-votes", moment=True
)
CANDIDATE = CoveragePoint("raft-candidate", "a candidate raises the term", moment=True)
CANDIDATE_AGAIN = CoveragePoint(
    "raft-candidate-again", "an election ends without a leader, and a candidate tries again"
)
VOTED = CoveragePoint(
    "raft-voted", "a voter has voted, and its vote is not durable yet", moment=True
)
VOTED_BEFORE_RESTART = CoveragePoint(
    "raft-voted-before-restart",
    "a restarted voter is asked for a vote in the term in which it had voted",
    moment=True,
)
VOTE_TAKEN = CoveragePoint(
    "raft-vote-taken", "a voter has voted for another candidate of the term"
)
VOTE_LOG_BEHIND = CoveragePoint(
    "raft-vote-log-behind", "a candidate's log is behind that of a voter"
)
VOTE_IN_LEASE = CoveragePoint(
    "raft-vote-in-lease", "a voter ignores a candidate because it still hears a leader"
)
VOTE_LATE = CoveragePoint("raft-vote-late", "a vote arrives after the election is over")
ELECTION_LOST = CoveragePoint("raft-election-lost", "a majority refuses a candidate")
ELECTED = CoveragePoint("raft-elected", "a candidate has become leader", moment=True)
CANNOT_CAMPAIGN = CoveragePoint(
    "raft-cannot-campaign",
    "a voter may not campaign: a committed membership change is not applied yet",
)

# The end of a leadership.
QUORUM_LOST = CoveragePoint(
    "raft-quorum-lost", "a leader has not heard from a majority, and steps down", moment=True
)
DEPOSED = CoveragePoint("raft-deposed", "a leader learns of a higher term", moment=True)
DEPOSED_UNCOMMITTED = CoveragePoint(
    "raft-deposed-uncommitted", "a deposed leader has entries that are not committed"
)
OLD_LEADER = CoveragePoint(
    "raft-old-leader", "a leader of an older term still sends", moment=True
)

# Leader transfer.
TRANSFER_ASKED = CoveragePoint(
    "raft-transfer-asked", "a leader was just asked to hand over", moment=True
)
TRANSFER_LAGS = CoveragePoint(
    "raft-transfer-lags", "the target of a leader transfer lags behind"
)
TRANSFER_SENT = CoveragePoint(
    "raft-transfer-sent", "a leader tells its successor to campaign at once", halfway=True
)
TRANSFER_RECEIVED = CoveragePoint(
    "raft-transfer-received", "a successor campaigns without a pre-vote", halfway=True
)
TRANSFER_IN_VAIN = CoveragePoint(
    "raft-transfer-in-vain", "a node is told to campaign at once, and must not"
)
TRANSFER_IN_LEASE = CoveragePoint(
    "raft-transfer-in-lease", "a voter elects a successor while it still hears the old leader"
)
TRANSFER_CANCELLED = CoveragePoint(
    "raft-transfer-cancelled", "a leader transfer takes too long"
)
TRANSFER_REFUSES = CoveragePoint(
    "raft-transfer-refuses", "a leader that hands over refuses a write"
)

# The log.
TRUNCATED = CoveragePoint(
    "raft-truncated", "a follower cuts off entries that conflict with its leader's", moment=True
)
TRUNCATED_DURABLE = CoveragePoint(
    "raft-truncated-durable", "some of the entries that are cut off were durable"
)
TRUNCATED_CONF = CoveragePoint(
    "raft-truncated-conf", "a membership change is among the entries that are cut off"
)
APPEND_OLD = CoveragePoint(
    "raft-append-old", "an append arrives that begins before the commit index"
)
APPEND_INSIDE = CoveragePoint(
    "raft-append-inside", "an append arrives that ends before the last entry of the log"
)
LOGS_DIFFER = CoveragePoint(
    "raft-logs-differ", "a follower refuses an append: its log differs before"
)
OLD_TERM_ON_MAJORITY = CoveragePoint(
    "raft-old-term-on-majority",
    "a majority has an entry of an older term, which may not be committed by that alone",
    moment=True,
)
TOO_MUCH_UNCOMMITTED = CoveragePoint(
    "raft-too-much-uncommitted", "a leader refuses a write: too much is not committed"
)

# Snapshots.
SNAPSHOT_SENT = CoveragePoint(
    "raft-snapshot-sent", "a leader sends a snapshot to a follower that lags", halfway=True
)
SNAPSHOT_TOO_OLD = CoveragePoint(
    "raft-snapshot-too-old",
    "a new member needs a snapshot from after it was added",
    prevented="a region with a new peer takes a snapshot at once",
)
SNAPSHOT_LATE = CoveragePoint(
    "raft-snapshot-late", "a snapshot arrives that is older than the log"
)
SNAPSHOT_NEEDLESS = CoveragePoint(
    "raft-snapshot-needless", "a snapshot arrives, and the log has all its entries"
)
SNAPSHOT_RESTORED = CoveragePoint(
    "raft-snapshot-restored", "a follower replaces its log by a snapshot", halfway=True
)
SNAPSHOT_OVER_TAIL = CoveragePoint(
    "raft-snapshot-over-tail", "a snapshot replaces entries that were not committed"
)
SNAPSHOT_JOINT = CoveragePoint(
    "raft-snapshot-joint", "a snapshot brings a joint configuration", moment=True
)
SNAPSHOT_LOST = CoveragePoint(
    "raft-snapshot-lost", "a snapshot is not acknowledged, and given up"
)

# Membership.
CONF_PROPOSED = CoveragePoint(
    "raft-conf-proposed", "a leader has appended a membership change", halfway=True
)
CONF_OVERLAPS = CoveragePoint(
    "raft-conf-overlaps",
    "a membership change is refused: another one is not applied yet",
    prevented="the store refuses the second change before",
)
JOINT_ENTERED = CoveragePoint(
    "raft-joint-entered", "a joint configuration comes into force", halfway=True
)
JOINT_LEFT = CoveragePoint("raft-joint-left", "a joint configuration is left", halfway=True)
JOINT_LEADER_LEAVES = CoveragePoint(
    "raft-joint-leader-leaves", "the leader is no voter of the new configuration"
)
JOINT_HALF_WON = CoveragePoint(
    "raft-joint-half-won",
    "a candidate has won one half of a joint configuration, not the other",
)
PROMOTED = CoveragePoint("raft-promoted", "a learner becomes a voter", halfway=True)
SUCCESSOR_REMOVED = CoveragePoint(
    "raft-successor-removed", "the target of a leader transfer is no voter any more"
)

# Reads.
READ_TOO_EARLY = CoveragePoint(
    "raft-read-too-early", "a read meets a leader that has committed no entry of its term yet"
)
READS_DROPPED = CoveragePoint(
    "raft-reads-dropped", "a leader steps down while reads wait for its heartbeats", moment=True
)
LEASE_LAPSED = CoveragePoint(
    "raft-lease-lapsed", "a read comes after the leader's lease has run out"
)

# Entries that come from another group's log, in a merge of regions.
LEARNED = CoveragePoint(
    "raft-learned", "a merge completes the log of a replica that was behind", halfway=True
)
LEARNED_GAP = CoveragePoint(
    "raft-learned-gap",
    "a merge cannot complete the log of a replica: entries are missing",
    prevented="a merge brings all entries that a replica may lack",
)
