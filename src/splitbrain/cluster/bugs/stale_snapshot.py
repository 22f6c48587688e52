"""A follower installs every snapshot that it receives, even one that is older than its own state.

A duplicated or delayed snapshot rolls back the follower's log and state. Entries that it has
acknowledged since the snapshot may then remain on only a minority of nodes, and are lost if this
follower is elected next. If the leader does not change, it sends a commit index beyond the end of
the follower's log, and the ``commit-beyond-last`` assertion stops the follower.

Requires followers that fall far enough behind to need a snapshot (kills, or partitions with a short
log), and a network that duplicates or delays messages. The check that skips a snapshot whose last
entry is already in the log is also disabled, because it would hide the bug.

Probe: counts outdated snapshots that were installed.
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
