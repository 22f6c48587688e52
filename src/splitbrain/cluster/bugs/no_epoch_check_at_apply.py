"""A write's region epoch is checked when it is proposed, and not again when it is applied.

The region may have been split in between.  The write then goes into what is left of the old
region, while its key belongs to the new one: it was acknowledged, and nobody will read it.

Two other checks would hide the bug, and are off as well: writes outside of the region are refused
when they are applied, and nothing is proposed while a split is pending.

Needs a split, and writes behind it in the log.

Probe: writes that were applied to a region of another epoch.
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
