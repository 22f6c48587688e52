"""Bug: the leader's majority is one node too small, such as two out of five. Elections are unaffected.

With this bug, a leader in a five-node cluster needs only one follower, instead of two, to commit
entries, serve reads and remain the leader. If a partition leaves the leader and one follower on one
side and three nodes on the other, both sides serve requests. If the only two nodes that hold a
committed entry are killed, the entry is lost. Without faults, the bug has no effect.

Probe: counts commits of an index that is not replicated on a majority.
"""

from __future__ import annotations

from typing import ClassVar

from splitbrain.cluster.bugs.base import RaftBug, Reproduction


class QuorumOffByOne(RaftBug):
    id = "R16"
    name = "quorum-off-by-one"
    anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    finding = Reproduction(nemesis=("partition", "kill"), harmless=("clock",), share=20)

    purposes: ClassVar[frozenset[str]] = frozenset({"commit", "contact"})

    def _quorum(self, purpose: str, voter_count: int) -> int:
        return (
            max(1, voter_count // 2)
            if purpose in self.purposes
            else super()._quorum(purpose, voter_count)
        )

    def _may_commit(self, index: int) -> bool:
        if not super()._may_commit(index):
            return False
        holders = sum(
            self.progress[name].match >= index for name in self.voters if name in self.progress
        )
        if holders <= len(self.voters) // 2:
            self.probe += 1
        return True
