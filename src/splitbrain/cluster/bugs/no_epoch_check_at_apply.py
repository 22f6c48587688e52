"""A write's region epoch is checked when the write is proposed, but not again when it is applied.

If the region splits in between, the write is applied to the old region even though its key now
belongs to the new one. The write is acknowledged, but no read will ever return it.

Two other safeguards would hide the bug, so they are also disabled: rejecting keys outside the
region at apply time, and delaying proposals while a split is pending.

Requires a split that is followed by writes in the Raft log.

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
