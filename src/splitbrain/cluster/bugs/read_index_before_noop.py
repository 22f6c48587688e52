"""A new leader serves ReadIndex before it has committed an entry of its own term.

Its commit index may be behind what its predecessor has acknowledged, so its reads may miss these
writes.  That happens right after a failover by kill, partition or transfer, when readers try all
nodes.  Slow disks and late commit messages make it more likely.

Probe: reads that began before the first commit of the term.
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
