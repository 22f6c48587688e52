"""Bug: a store does not check whether a region has split between proposing and applying a write.

A correct store checks the region's epoch (a version that changes with every split) both when it
proposes a write and when it applies the write. With this bug, the second check is missing. If the
region splits between the two steps, the write can be applied to the old region although its key now
belongs to the new one. The write is acknowledged, but no read will ever return it.

This bug also disables two safeguards that would otherwise hide it: the store no longer rejects keys
outside the region when it applies a write, and no longer delays writes while a split is pending.

The bug appears when writes are appended to a region's Raft log right after a split command.

Probe: counts writes that were applied despite a stale epoch.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PeerBug, Reproduction
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.storage.commands import DataCommand


class NoEpochCheckAtApply(PeerBug):
    id = "R32"
    name = "no-epoch-check-at-apply"
    anomalies = ("lost-element", "lost-write", "half-transaction")
    finding = Reproduction(
        workload="txn-set",
        nemesis=("split",),
        harmless=("clock",),
        needs_fault=True,
        options={"sim-fsync-ms": 40, "keys": 40, "read-share": 0.1},
        spec={
            "concurrency": 40,
            "rate_hz": 200.0,
            "time_limit_s": 10.0,
            "nemesis_interval_s": 1.0,
        },
        share=18,
    )

    def _is_stale(self, version: int, region: Region) -> bool:
        if super()._is_stale(version, region):
            self._count()
        return False

    def _key_outside(self, command: DataCommand, region: Region) -> bytes | None:
        return None

    def _must_delay_writes(self) -> bool:
        return False
