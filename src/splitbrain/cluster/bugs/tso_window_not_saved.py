"""The timestamp oracle allocates timestamps before their upper bound is stored.

So the next leader finds no bound above its own clock.  If that clock is behind by more than the
time of the failover, it allocates timestamps for the second time.  That gives a snapshot in the
past or, if two are equal, a transaction that takes another one's record for its own.

Needs a failover of PD, and clocks that differ by seconds.

Probe: bounds that were used and not stored.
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
