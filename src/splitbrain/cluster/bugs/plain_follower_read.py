"""Bug: a follower serves a linearizable read from its local state, without contacting the leader.

A follower learns of a commit only from the leader's next message, so a correct follower checks with
the leader before it serves a read. With this bug, a read immediately after a write can miss that
write, even without faults. An isolated follower serves stale data for as long as clients can reach
it.

Probe: counts reads that a follower served without contacting the leader.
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
        options={"read-from": "follower", "slow-apply-ms": 0, "slow-commit-ms": 0},
        spec={"time_limit_s": 20.0},
        share=20,
    )

    def _forward_to_leader(self, waiter: Waiter, request: Request, now_ns: int) -> None:
        self._count()
        self.respond(waiter.sender, request)
