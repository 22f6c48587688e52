"""The leader acknowledges a write when it has appended the entry to its own log.

A leader that is cut off goes on acknowledging for one to two election timeouts, and loses all of
these writes when it follows the next leader.  A kill reveals the bug only if the old leader does
not win the next election.  Without faults every entry commits soon after, and reads wait for
that, so nobody notices.

Probe: writes that were acknowledged before their commit.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import RaftBug, Reproduction


class AckOnAppend(RaftBug):
    id = "R25"
    name = "ack-on-append"
    anomalies = ("lost-write", "stale-read", "not-linearizable")
    finding = Reproduction(nemesis=("partition",), harmless=("clock",), share=20)

    def _await_round(self, index: int, context: bytes) -> None:
        """Reads wait for all acknowledged writes, so the bug has no effect while the leader lives."""
        super()._await_round(self.log.last, context)

    def may_ack_early(self, index: int) -> bool:
        if index > self.log.commit:
            self.probe += 1
        return True
