"""The placement driver's leader allocates timestamps without confirming its leadership.

While the leader is isolated, the other members elect a new leader, which starts above the old
leader's upper bound. A client that gets a timestamp from the new leader and then from the old one
sees time go backward. No timestamp is allocated twice, and the problem ends by itself: a leader
that cannot reach a majority cannot save a new bound, and steps down.

Requires a PD leader that is partitioned from the other members, and clients that can reach both
sides. In simulation, a pause does not reveal the bug, because a resumed member learns of its
successor before any later request arrives.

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
