"""A new leader serves ReadIndex requests before it has committed an entry in its own term.

The new leader's commit index may be behind the writes that its predecessor acknowledged, so reads
can miss those writes. This happens right after a failover caused by a kill, a partition or a leader
transfer, when readers try every node. Slow disks and delayed commit messages make it more likely.

Probe: counts reads that started before the first commit of the term.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import RaftBug, Reproduction


class ReadIndexBeforeNoop(RaftBug):
    id = "R12"
    name = "read-index-before-noop"
    anomalies = ("stale-read", "lost-write", "not-linearizable")
    finding = Reproduction(
        nemesis=("kill",),
        harmless=("clock",),
        options={"op-timeout": 0.5, "slow-commit-ms": 1000, "sim-fsync-ms": 60},
        share=18,
    )

    def _own_term_committed(self) -> bool:
        if not super()._own_term_committed():
            self.probe += 1
        return True
