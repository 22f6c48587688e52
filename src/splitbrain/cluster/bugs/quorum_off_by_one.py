"""The leader takes n//2 followers for a majority; votes are counted correctly.

So an entry commits on one replica too few, and a leader with one follower too few goes on leading
and serving reads: two of five nodes are enough.  A partition into 2 and 3 nodes, with the old
leader in the smaller part, gives two parts that both serve.  If the two nodes that hold an entry
are killed, it is lost.  Without faults the bug has no effect.

Probe: commits of an index that no majority holds.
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
