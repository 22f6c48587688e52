"""Bug: a leader serves reads from its local state without confirming that it is still the leader.

Before a correct leader serves a read, it confirms its leadership with a majority (ReadIndex) or
holds a lease. With this bug, an isolated leader keeps serving reads for one to two election
timeouts, and returns stale values once the next leader starts committing writes. A newly elected
leader can also return stale values, because it may not yet have applied the writes that its
predecessor acknowledged.

To reveal the bug, run many reads and either pause the leader or partition it from the other nodes
but not from its clients.

Probe: counts reads that were served without a confirming heartbeat round.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import RaftBug, Reproduction
from splitbrain.cluster.raft.types import ReadState


class LocalLeaderRead(RaftBug):
    id = "R10"
    name = "local-leader-read"
    anomalies = ("stale-read", "lost-write", "not-linearizable")
    finding = Reproduction(
        nemesis=("partition",),
        harmless=("clock",),
        options={"op-timeout": 0.5, "read-share": 0.7},
        share=20,
    )

    def _own_term_committed(self) -> bool:
        return True

    def _await_round(self, index: int, context: bytes) -> None:
        self.probe += 1
        self._read_states += (ReadState(index, context),)
