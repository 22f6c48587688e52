"""A follower acknowledges entries before they are synced to disk.

The leader counts the follower for the majority.  If the follower loses power, the entry may be on
a minority only, and a majority without it may elect a leader: an acknowledged write is lost.
With three nodes, loss of power on ONE follower is enough while the old leader stays cut off.  If
the follower hears the old leader again, ``commit-beyond-last`` stops it instead.  A plain kill
must not reveal the bug.

Probe: acknowledgements sent while the entry was not durable.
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
