"""Bug: a store saves a snapshot's log index and its data in two writes instead of one.

With this bug, a store that is killed between saving a snapshot's index and saving its data restarts
with the new index but the old data. It never applies the log entries between the old index and the
new one. If this replica later becomes the leader, reads miss the writes in those entries.

The bug appears when a store is killed after it has saved a snapshot's index but before it has saved
the data. Frequent snapshots and a slow disk make that timing likely.

Probe: counts snapshots that were saved with an outdated state.
"""

from __future__ import annotations

from functools import partial

from splitbrain.cluster.bugs.base import PeerBug, Reproduction
from splitbrain.cluster.raft.types import Snapshot
from splitbrain.cluster.storage.logfile import Done
from splitbrain.cluster.store.effects import SaveSnapshot
from splitbrain.cluster.store.regions import RegionSnapshot, pack_snapshot, unpack_snapshot


class ApplyNotAtomic(PeerBug):
    id = "R24"
    name = "apply-not-atomic"
    anomalies = (
        "lost-write",
        "stale-read",
        "not-linearizable",
        "node-crash",
        "replica-divergence",
        "write-applied-twice",
    )
    finding = Reproduction(
        nemesis=("kill",),
        harmless=("clock",),
        options={
            "check": "replicas",
            "snapshot-every": 10,
            "snapshot-tail": 0,
            "sim-fsync-ms": 60,
        },
        share=15,
    )

    def _store_snapshot(self, snapshot: Snapshot, done: Done) -> None:
        self._count()
        old_snapshot = self.raft.snapshot
        old_state = b"" if old_snapshot is None else unpack_snapshot(old_snapshot.data).state
        region = unpack_snapshot(snapshot.data).region
        torn = Snapshot(snapshot.meta, pack_snapshot(RegionSnapshot(region, old_state)))
        self.emit(SaveSnapshot(torn, partial(self._store_state, snapshot, done)))

    def _store_state(self, snapshot: Snapshot, done: Done) -> None:
        if self.snapshot_index == snapshot.meta.index and not self.view.has_ended:
            self.emit(SaveSnapshot(snapshot, done))
        else:
            done()
