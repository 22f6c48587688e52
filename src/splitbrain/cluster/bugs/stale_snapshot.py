"""A follower installs every snapshot that it receives, also one that is older than its own state.

A duplicated or delayed snapshot takes its log and state back.  Entries that it has acknowledged
since may then be on a minority only; if the follower is elected next, they are lost.  If the
leader stays, it sends a commit index beyond the follower's log, and ``commit-beyond-last`` stops
the follower.

Needs snapshots, so followers that are far behind (kills, partitions with a short log), and a
network that duplicates or delays them.  The check "the log already has it" is off as well, as it
would hide the bug.

Probe: older snapshots that were installed.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import RaftBug, Reproduction
from splitbrain.cluster.raft.types import Message, SnapshotMeta


class StaleSnapshot(RaftBug):
    id = "R21"
    name = "stale-snapshot"
    anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    finding = Reproduction(
        nemesis=("duplication", "reordering"),
        harmless=("clock",),
        needs_fault=True,
        options={"snapshot-every": 2, "snapshot-tail": 0},
        spec={"time_limit_s": 40.0},
        share=17,
    )

    def _on_snapshot(self, message: Message) -> None:
        super()._on_snapshot(message)
        self.log.applied = min(self.log.applied, self.log.commit)

    def _wants_snapshot(self, meta: SnapshotMeta) -> bool:
        if not super()._wants_snapshot(meta):
            self.probe += 1
        return True

    def _log_has(self, meta: SnapshotMeta) -> bool:
        return False
