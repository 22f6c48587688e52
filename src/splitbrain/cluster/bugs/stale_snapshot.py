"""Bug: a follower installs every snapshot that it receives, even one that is older than its state.

With this bug, a duplicated or delayed snapshot resets a follower to an older log and state, so the
follower forgets entries that it has acknowledged. Those entries may then remain on only a minority
of nodes, and are lost if this follower is elected next. If the leader does not change, the follower
instead detects that its log is too short and stops (the ``commit-beyond-last`` assertion).

The bug appears when the network duplicates or delays messages, and a follower falls far enough
behind to need a snapshot. Kills cause such a lag, and so do partitions if the leader keeps only a
short log.

This bug also disables a safeguard that would otherwise hide it: a correct follower skips a snapshot
whose last entry is already in its log.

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
