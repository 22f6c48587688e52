"""A leader serves ReadIndex requests at its commit index without a heartbeat round.

The leader still waits for a commit in its own term, and reads still wait until the index is
applied, so kills do not reveal the bug. However, no majority confirms that the node is still the
leader. To reveal the bug, partition the leader from the other nodes but not from its clients.

Probe: counts reads that were served without a confirming heartbeat round.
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
