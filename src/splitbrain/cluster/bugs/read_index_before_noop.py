"""Bug: a new leader serves reads before it has committed an entry in its own term.

A new leader's commit index may not yet cover all the writes that its predecessor acknowledged, so a
correct leader commits an entry in its current term before it serves reads. With this bug, the
leader does not wait for that commit, and reads can miss acknowledged writes.

The bug appears when clients read from a new leader right after a kill, a partition or a leader
transfer. Slow disks and delayed commit messages make it more likely.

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
