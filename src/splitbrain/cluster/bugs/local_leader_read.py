"""A leader serves reads from its own state, without ReadIndex or lease.

A leader that is cut off believes that it leads for one to two election timeouts more, while the
next leader already commits writes.  Clients that still reach the old leader read stale values.
And a new leader may not yet have applied what its predecessor acknowledged.  To reveal the bug,
isolate the leader but not its clients, or pause it, with many reads.

Probe: reads served without a confirmed round.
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
