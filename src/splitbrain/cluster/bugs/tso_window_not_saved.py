"""Bug: the timestamp oracle allocates timestamps without first saving an upper bound for them.

A correct timestamp oracle saves an upper bound for its timestamps, so that the next leader can
start above that bound. With this bug, the next leader starts from its own clock. If that clock lags
by more than the duration of the failover, the leader allocates timestamps from a range that was
already used. A transaction that gets such a timestamp reads an outdated snapshot. If two
transactions get the same timestamp, each can mistake the other's locks and writes for its own.

The bug appears when the placement driver changes its leader while the members' clocks differ by
several seconds.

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
        options={"min-response-fraction": 0.2, "targets": "pd-leader"},
        spec={"time_limit_s": 30.0, "nemesis_interval_s": 2.0, "rate_hz": 40.0},
        share=20,
    )

    def _save_window(self, until_ms: int) -> None:
        self._count()
        self._tso.on_saved(until_ms)
