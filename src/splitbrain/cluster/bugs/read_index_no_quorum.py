"""A leader serves ReadIndex at its commit index without a heartbeat round.

The own-term rule still holds, and reads wait until the index is applied, so kills do not reveal
the bug.  But no majority confirms that this node still leads: as for local-leader-read, isolate
the leader but not its clients.

Probe: reads served without a confirmed round.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import RaftBug, Reproduction
from splitbrain.cluster.raft.types import ReadState


class ReadIndexNoQuorum(RaftBug):
    id = "R11"
    name = "read-index-no-quorum"
    anomalies = ("stale-read", "lost-write", "not-linearizable")
    finding = Reproduction(
        nemesis=("partition",),
        harmless=("kill",),
        options={"op-timeout": 0.5, "read-share": 0.7},
        share=20,
    )

    def _await_round(self, index: int, context: bytes) -> None:
        self.probe += 1
        self._read_states += (ReadState(index, context),)
