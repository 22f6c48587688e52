"""A follower serves a linearizable read from its applied state, without asking the leader.

It learns of a commit only with the leader's next message.  So even without faults a read right
after a write may miss it.  A follower that is cut off serves its old state for as long as clients
ask it.

Probe: reads that were served like this.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import ReadsBug, Reproduction
from splitbrain.cluster.store.proposals import Waiter
from splitbrain.cluster.store.replies import Request


class PlainFollowerRead(ReadsBug):
    id = "R36"
    name = "plain-follower-read"
    anomalies = ("stale-read", "lost-write", "not-linearizable")
    finding = Reproduction(
        nemesis=("partition",),
        harmless=("clock",),
        options={"read-from": "follower", "slow-apply-ms": 0, "slow-commit-ms": 0},
        spec={"time_limit_s": 20.0},
        share=20,
    )

    def _forward_to_leader(self, waiter: Waiter, request: Request, now_ns: int) -> None:
        self._count()
        self.answer(waiter.sender, request)
