"""Bug: the leader acknowledges a write as soon as it has appended the entry to its own log.

A correct leader waits until a majority has stored the entry. With this bug, an isolated leader
keeps acknowledging writes for one to two election timeouts, and discards all of those writes when
it starts following the next leader.

A partition reveals the bug. Killing the leader reveals it only if that node loses the next
election. Without faults the bug is invisible, because every entry is committed shortly after it is
acknowledged, and reads wait for that commit.

Probe: counts writes that were acknowledged before they were committed.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import RaftBug, Reproduction


class AckOnAppend(RaftBug):
    id = "R25"
    name = "ack-on-append"
    anomalies = ("lost-write", "stale-read", "not-linearizable")
    finding = Reproduction(nemesis=("partition",), harmless=("clock",), share=20)

    def _await_round(self, index: int, context: bytes) -> None:
        """Make reads wait for all acknowledged writes, which hides the bug until a failover."""
        super()._await_round(self.log.last, context)

    def may_ack_early(self, index: int) -> bool:
        if index > self.log.commit:
            self.probe += 1
        return True
