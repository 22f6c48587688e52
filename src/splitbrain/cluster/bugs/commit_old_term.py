"""Bug: a leader commits an entry from an earlier term by counting replicas (Raft paper, figure 8).

A correct leader commits an entry from an earlier term only together with an entry from its own
term. With this bug, it commits the old entry as soon as a majority has it, although a later leader
can still overwrite that entry.

Exposing the bug takes a scripted sequence of faults. First, the leader is isolated while it has
an unreplicated entry, and is later elected again. Next, that old entry is allowed to reach a
majority, but the first entry of the new term is not (``entries-per-append=1`` keeps them in
separate messages). Finally, the leader is isolated again.

When the bug causes a committed entry to be overwritten, the affected follower detects this and
stops (the ``conflict-below-commit`` assertion). If that assertion is disabled, the replicas
diverge. A client sees a lost write only if the leader was reelected without a restart, because only
then can the leader still acknowledge the original request. Reads are unaffected, because they wait
until an entry of the current term is committed.

Probe: counts entries from an earlier term that were committed by counting replicas.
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
    transfer,
)


def _figure_8(begin_s: float) -> Sequence[ReproductionStep]:
    """Figure 8 of the Raft paper: n3's vote elects n1, n2, n1 and n2 in turn.

    Messages from n1 and n2 to n3 take 600 ms. As a result, n3 receives none of the second leader's
    log, and only the first entry of the third leader's log. That entry is from n1's first term, and
    only n1 and n3 have it. Because n2's log ends with a later term, n2 can be elected and overwrite
    the entry. n1 is never restarted, so it still responds to the client that sent the write.
    """
    t, tag = begin_s, f"{begin_s:g}"
    slow_links = [["n1", "n3"], ["n2", "n3"]]
    return (
        transfer(t - 2.0, "n1"),
        cut(t, f"n1-n2-{tag}", "n1-n2"),
        cut(t, f"n1-n3-{tag}", "n1-n3"),
        at(t + 0.1, "start-delay", f"slow-{tag}", links=slow_links, delay_ms=600.0),
        campaign(t + 1.4, "n2"),  # n3 votes at t + 2.6
        cut(t + 2.9, f"n2-n3-{tag}", "n2-n3"),
        heal(t + 3.1, f"n1-n3-{tag}"),
        campaign(t + 3.2, "n1"),  # rejected, but n1 learns n2's term
        campaign(t + 4.0, "n1"),  # n3 votes at t + 5.2 and receives n1's old entry at t + 6.4
        cut(t + 6.7, f"n1-n3-again-{tag}", "n1-n3"),
        heal(t + 6.8, f"n2-n3-{tag}"),
        at(t + 6.9, "stop-delay", f"slow-{tag}"),
        campaign(t + 8.0, "n2"),  # rejected, but n2 learns n1's term
        campaign(t + 8.2, "n2"),
        heal(t + 10.5, f"n1-n2-{tag}"),
        heal(t + 10.6, f"n1-n3-again-{tag}"),
    )


class CommitOldTerm(RaftBug):
    id = "R04"
    name = "commit-old-term"
    anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    finding = Reproduction(
        harmless=("clock",),
        schedule=scenes(_figure_8, 10.0, 25.0, 40.0, 55.0),
        needs_fault=True,
        options={
            "election-timeouts": "n1=6,n2=15,n3=15",
            "entries-per-append": 1,
            "inflight": 1,
            "op-timeout": 10,
        },
        spec={
            "nodes": ("n1", "n2", "n3"),
            "concurrency": 30,
            "rate_hz": 20.0,
            "time_limit_s": 70.0,
        },
        share=20,
    )

    def _may_commit(self, index: int) -> bool:
        if not super()._may_commit(index):
            if self.log.term(index) < 0:
                return False
            self.probe += 1
        return True
