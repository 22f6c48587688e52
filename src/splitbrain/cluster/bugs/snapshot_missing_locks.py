"""Bug: Raft snapshots omit the locks of transactions.

With this bug, a replica that loads a snapshot, after a restart or because it fell behind, loses all
transaction locks. If the replica becomes the leader while those transactions are still unfinished,
a committed transaction can lose some of its writes, and other writers can modify keys that should
be locked.

The bug appears when the leader changes while keys are locked, and the new leader has loaded its
state from a snapshot. Kills combined with frequent snapshots produce this situation.

Probe: counts locks that were omitted from snapshots.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, PeerBug, Reproduction
from splitbrain.cluster.raft.types import Snapshot
from splitbrain.cluster.storage.columns import Column, Columns
from splitbrain.cluster.store.regions import RegionSnapshot, pack_snapshot


class SnapshotMissingLocks(PeerBug):
    id = "R22"
    name = "snapshot-missing-locks"
    anomalies = (*PARTIAL_COMMIT, "torn-commit")
    finding = Reproduction(
        workload="bank",
        nemesis=("kill",),
        harmless=("clock",),
        options={
            "commit-path": "async",
            "split-keys": 4,
            "targets": "all",
            "snapshot-every": 1,
            "snapshot-tail": 0,
            "sim-fsync-ms": 20,
        },
        spec={"nemesis_interval_s": 3.0, "time_limit_s": 30.0},
        share=20,
    )

    def _take_snapshot(self) -> Snapshot:
        assert self.region is not None
        columns = Columns()
        columns.restore(self.state.snapshot())
        locks = [(Column.LOCK, key, None) for key, _ in columns.scan(Column.LOCK)]
        columns.apply(locks)
        if locks:
            self._count(len(locks))
        data = pack_snapshot(RegionSnapshot(self.region, columns.snapshot()))
        return Snapshot(self.raft.applied_meta(), data)
