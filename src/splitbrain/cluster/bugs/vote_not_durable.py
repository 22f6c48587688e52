"""A node grants its vote before the vote is synced to disk.

The grant is sent at once, and the write of (term, vote) is not synced until the next entry is.
If the voter loses power before that, it forgets its vote and votes again in the same term.  Then
two leaders of one term put different entries at the same index.

It shows as lost writes or stale reads, or as ``conflict-below-commit`` on a follower that had
applied the other entry.  The directed schedule: C connects A and B; C votes for A, and loses
power before its next sync; then A is isolated, and C votes for B in the same term.  A kill does
not reveal the bug (written bytes survive), nor does a partition alone.

Probe: votes granted before they were durable.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.cluster.bugs.base import (
    RaftBug,
    Reproduction,
    Step,
    at,
    campaign,
    cut,
    heal,
    scenes,
)
from splitbrain.cluster.raft.types import Message, MessageKind


def _twice_in_one_term(begin_s: float) -> Sequence[Step]:
    """n3, between n1 and n2, votes for n1, loses power, and votes for n2 in the same term.

    Its messages to n1 are slow, so its first vote is still under way meanwhile.  Once that has
    arrived, there are two leaders of one term, and n3 follows both.  n1 leads first, and is cut off
    from n3 before it is restarted, so that n3's log is behind both others.  These are equal, so
    both leaders put their first entries at the same indexes, and n3 cannot tell them apart.
    """
    t, tag = begin_s, f"{begin_s:g}"
    return (
        cut(t, f"apart-{tag}", "n1-n3"),
        at(t + 0.5, "start-kill", f"kill-{tag}", "n1"),
        at(t + 0.6, "stop-kill", f"kill-{tag}", "n1"),
        cut(t + 0.7, f"split-{tag}", "n1-n2"),
        heal(t + 1.1, f"apart-{tag}"),
        at(t + 1.4, "start-delay", f"slow-{tag}", links=[["n3", "n1"]], delay_ms=600.0),
        campaign(t + 2.2, "n1"),  # n3 votes at t + 2.8, n1 knows it at t + 3.4
        at(t + 2.9, "start-power", f"power-{tag}", "n3"),
        at(t + 3.0, "stop-power", f"power-{tag}", "n3"),
        campaign(t + 3.1, "n2"),
        at(t + 3.5, "stop-delay", f"slow-{tag}"),
        heal(t + 6.0, f"split-{tag}"),
    )


class VoteNotDurable(RaftBug):
    id = "R01"
    name = "vote-not-durable"
    anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    finding = Reproduction(
        harmless=("kill",),
        schedule=scenes(_twice_in_one_term, 3.0, 15.0, 27.0, 39.0),
        options={"election-timeouts": "n1=2,n2=4,n3=4"},
        spec={"nodes": ("n1", "n2", "n3")},
        share=20,
    )

    def _send_vote_grant(self, message: Message) -> None:
        self.probe += 1
        self._messages.append(
            Message(MessageKind.VOTE_REPLY, self.node, message.sender, message.term)
        )

    def _needs_sync(self, *, entries: bool, vote: bool) -> bool:
        granted = self.vote not in ("", self.node)
        return entries or not granted
