"""Bug: a follower acknowledges entries before it has synced them to disk.

With this bug, the leader counts a follower toward the majority although the follower's copy of the
entry is not durable. If the follower then loses power, the entry may remain on only a minority of
nodes. The other nodes can elect a leader that does not have the entry, and an acknowledged write is
lost.

In a three-node cluster, a power loss on a single follower is enough to lose a write, provided that
the old leader stays isolated. If the old leader reaches the follower again, the follower detects
that its log is too short and stops (the ``commit-beyond-last`` assertion). Killing a process
without a power loss does not reveal the bug.

Probe: counts acknowledgments sent for entries that were not yet durable.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import RaftBug, Reproduction
from splitbrain.cluster.raft.types import MessageKind, Role


class AppendNoFsync(RaftBug):
    id = "R03"
    name = "append-no-fsync"
    anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    finding = Reproduction(nemesis=("power",), harmless=("kill",), share=20)

    def _send_append_ack(self, to: str, index: int) -> None:
        if index > self.log.stable:
            self.probe += 1
        self._send(MessageKind.APPEND_REPLY, to, index)

    def _needs_sync(self, *, entries: bool, vote: bool) -> bool:
        return vote or self.role is Role.LEADER
