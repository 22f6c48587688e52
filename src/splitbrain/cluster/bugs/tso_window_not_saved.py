"""The timestamp oracle allocates timestamps without first saving their upper bound.

The next leader finds no saved bound, and starts from its own clock. If that clock is behind by more
than the failover took, it allocates the same range of timestamps again. A transaction then reads a
snapshot from the past or, if two timestamps are equal, mistakes another transaction's record for
its own.

Requires a failover of the placement driver, and clocks that differ by several seconds.

Probe: counts upper bounds that were used without being saved.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.pd.oracle import Oracle


class WindowNotSaved(CountedBug, Oracle):
    id = "T01"
    name = "tso-window-not-saved"
    anomalies = (
        "timestamp-order",
        "duplicate-commit-ts",
        "duplicate-value",
        "stale-snapshot",
        "stale-read",
        "torn-commit",
        "lost-update",
    )
    finding = Reproduction(
        workload="monotonic",
        nemesis=("kill", "clock"),
        harmless=("kill",),
        options={"answered-share": 0.2, "targets": "pd-leader"},
        spec={"time_limit_s": 30.0, "nemesis_interval_s": 2.0, "rate_hz": 40.0},
        share=20,
    )

    def _save_window(self, until_ms: int) -> None:
        self._count()
        self._tso.on_saved(until_ms)
