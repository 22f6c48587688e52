"""Bug: a node grants its vote before it has synced the vote to disk.

With this bug, a node's vote is not synced to disk until the node next syncs a log entry. If the
node loses power before then, it forgets its vote and can vote for another candidate in the same
term. That term then has two leaders, which write different entries at the same log index.

The bug causes a lost write or a stale read. It can also stop a follower that has applied one
leader's entry and then receives a different entry for the same index (the ``conflict-below-commit``
assertion).

Exposing the bug takes a scripted sequence of faults. Nodes A and B are partitioned from each
other, but both can reach node C. C votes for A and loses power before it syncs the vote. After
restarting, C votes for B in the same term. Killing C's process would not reveal the bug, because
unsynced writes survive a kill. A partition alone does not reveal it either.

Probe: counts votes that were granted before they were durable.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.cluster.bugs.base import (
    RaftBug,
    Reproduction,
    ReproductionStep,
    at,
    campaign,
    cut,
    heal,
    scenes,
)
from splitbrain.cluster.raft.types import Message, MessageKind


def _twice_in_one_term(begin_s: float) -> Sequence[ReproductionStep]:
    """n3 bridges n1 and n2. It votes for n1, loses power, and votes for n2 in the same term.

    Messages from n3 to n1 are slow, so the first vote is still in flight when n3 casts the second.
    Once it arrives, the term has two leaders, and n3 follows both.

    n1 is the initial leader. It is partitioned from n3 before it is restarted, so n3's log is
    behind the other two. The logs of n1 and n2 are equal, so both leaders write their first entries
    at the same indexes, and n3 cannot distinguish them.
    """
    t, tag = begin_s, f"{begin_s:g}"
    return (
        cut(t, f"apart-{tag}", "n1-n3"),
        at(t + 0.5, "start-kill", f"kill-{tag}", "n1"),
        at(t + 0.6, "stop-kill", f"kill-{tag}", "n1"),
        cut(t + 0.7, f"split-{tag}", "n1-n2"),
        heal(t + 1.1, f"apart-{tag}"),
        at(t + 1.4, "start-delay", f"slow-{tag}", links=[["n3", "n1"]], delay_ms=600.0),
        campaign(t + 2.2, "n1"),  # n3 votes at t + 2.8, and the vote reaches n1 at t + 3.4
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
