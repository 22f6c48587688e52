"""A read is served before the index returned by ReadIndex has been applied.

Every acknowledged write is at or below the commit index, but the state machine may lag behind that
index. An established leader acknowledges a write only after applying it, so it never returns a
stale value. A new leader, however, may have committed its first entry without having applied the
writes that its predecessor acknowledged. A follower that serves follower reads may lag at any time.

Probe: counts reads that were served before their index was applied.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import ReadsBug, Reproduction


class ReadIndexNoApplyWait(ReadsBug):
    id = "R13"
    name = "readindex-no-apply-wait"
    anomalies = ("stale-read", "lost-write", "not-linearizable")
    finding = Reproduction(
        nemesis=("transfer",),
        harmless=("clock",),
        options={"read-share": 0.7, "slow-apply-ms": 200},
        spec={"nemesis_interval_s": 1.0, "time_limit_s": 20.0},
        share=20,
    )

    def _required_index(self, index: int) -> int:
        if index > self._view.raft.applied_index:
            self._count()
        return 0
