"""Bug: garbage collection also removes a key's newest version at or below the safe point.

The safe point is the oldest timestamp at which reads are still allowed. Correct garbage collection
keeps each key's newest version at or below that timestamp, because reads still return it. With this
bug, that version is removed as well, so keys that have not been written recently disappear.

The bug appears when garbage collection runs (the ``gc`` fault). No other fault is needed.

Probe: counts versions that were removed while they were still needed.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import MvccBug, Reproduction
from splitbrain.cluster.mvcc.view import Version


class GcEatsLatest(MvccBug):
    id = "P21"
    name = "gc-eats-latest"
    anomalies = ("half-transaction", "lost-write", "stale-snapshot")
    finding = Reproduction(
        workload="append",
        nemesis=("gc",),
        harmless=("kill",),
        needs_fault=True,
        spec={"time_limit_s": 15.0},
        share=20,
    )

    def _keeps(self, newest_version: Version, safe_point: int) -> bool:
        self._count(GcEatsLatest.name, super()._keeps(newest_version, safe_point))
        return False
