"""A PD member allocates timestamps until it learns that it was deposed, and asks no majority.

While it is cut off, the others elect another leader, which starts above its bound.  A client that
gets a timestamp there and then one here goes back in time.  No two timestamps are equal, and the
fault ends by itself: a leader that hears no majority steps down, and cannot store another bound.

Needs a PD leader that is cut off from the other members, and clients that reach both.  In
simulation a pause does not reveal the bug: a member that resumes hears of its successor before
later requests arrive.

Probe: batches allocated without a majority.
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
