"""Bug: the placement driver's leader allocates timestamps without confirming its leadership.

With this bug, an isolated leader of the placement driver keeps allocating timestamps after the
other members have elected a new leader, whose timestamps are higher. A client that gets a timestamp
from the new leader and then one from the old leader sees time go backward. No timestamp is
allocated twice. The problem ends by itself, because the old leader cannot reserve more timestamps
without a majority, and steps down.

The bug appears when the placement driver's leader is partitioned from the other members, and
clients can reach both sides. In simulation, pausing the leader does not reveal the bug, because the
resumed leader learns that it has been replaced before any new request reaches it.

Probe: counts batches that were allocated without confirmation from a majority.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.pd.oracle import Oracle


class TwoLeaders(CountedBug, Oracle):
    id = "T05"
    name = "tso-two-leaders"
    anomalies = ("timestamp-order", "stale-snapshot", "stale-read", "duplicate-value")
    finding = Reproduction(
        workload="monotonic",
        nemesis=("partition",),
        harmless=("kill",),
        options={"shapes": "isolate-pd-leader"},
        spec={
            "concurrency": 40,
            "rate_hz": 20.0,
            "time_limit_s": 30.0,
            "nemesis_interval_s": 2.0,
        },
        share=20,
    )

    def _confirm_leadership(self, context: bytes) -> None:
        self._count()
        self.on_confirmed(context)
