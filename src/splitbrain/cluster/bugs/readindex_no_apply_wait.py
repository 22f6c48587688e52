"""A read that was confirmed at an index is served before that index is applied.

Everything acknowledged is below the commit index, but the state may lag behind it.  A leader of
some time acknowledges a write only after it has applied it, so it shows no stale value.  A new
leader has committed its first entry, but may not yet have applied what its predecessor
acknowledged.  A follower that serves reads with the leader's permission may lag at any time.

Probe: reads served below their index.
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
