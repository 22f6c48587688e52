"""Bug: a leader serves ReadIndex reads without the heartbeat round that confirms its leadership.

With this bug, a leader that has been replaced without noticing can return stale values. To reveal
the bug, partition the leader from the other nodes but not from its clients. Kills do not reveal it,
because the other safeguards remain: a new leader still commits an entry of its own before it serves
reads, and each read still waits until all committed entries have been applied.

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
