"""Bug: a replica serves a read without waiting until it has applied all committed entries.

Before a correct replica serves a read, it obtains the leader's commit index (ReadIndex) and waits
until it has applied the log up to that index. With this bug, the replica does not wait. A newly
elected leader can then miss writes that its predecessor acknowledged, and a follower can return
stale values at any time. An established leader is unaffected, because it applies each write before
acknowledging it.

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
