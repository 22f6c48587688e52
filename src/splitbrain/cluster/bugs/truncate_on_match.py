"""A follower truncates its log after every append, also when all entries match.

The Raft paper truncates only at a conflict.  The difference shows when an append arrives late: it
removes newer entries, which the follower has acknowledged already.  Needs reordered or duplicated
messages, and a leader that is isolated right after the acknowledgement, before this follower
knows of the commit.  Late commit messages make that more likely.

It shows as a lost write.  If the leader stays, ``commit-beyond-last`` stops the follower.

Probe: matching or unmentioned entries that were removed.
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
    transfer,
)
from splitbrain.cluster.raft.types import Entry


def _late_append(begin_s: float) -> Sequence[Step]:
    """n3 alone makes the majority of the leader n1, and receives some appends late.

    A message takes 45 ms, but for 30 ms those from n1 to n3 are delayed by 200 ms.  n3 refuses the
    appends that overtake them, and after three message delays it has received everything by n1's
    retries, and more.  After four n1 knows that, and acknowledges the writes.  Then the delayed appends
    arrive, and the last of them truncates n3's log behind it.  After five delays n3 would know what is
    committed; n1 is cut off before that, and n3 leads.

    A heartbeat response would make n1 send everything again.  n1 sends a heartbeat each third of a
    second after its election, which is five message delays after the transfer; the schedule avoids
    them.
    """
    t, tag = begin_s, f"{begin_s:g}"
    late = t + 0.93
    return (
        transfer(t - 2.0, "n1"),
        cut(t, f"n1-n2-{tag}", "n1-n2"),
        at(late, "start-reordering", f"late-{tag}", links=[["n1", "n3"]], reorder=1.0),
        at(late + 0.03, "stop-reordering", f"late-{tag}"),
        cut(late + 0.24, f"n1-n3-{tag}", "n1-n3"),
        campaign(t + 2.6, "n3"),
        heal(t + 4.0, f"n1-n2-{tag}"),
        heal(t + 4.0, f"n1-n3-{tag}"),
    )


class TruncateOnMatch(RaftBug):
    id = "R08"
    name = "truncate-on-match"
    anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    finding = Reproduction(
        harmless=("clock",),
        schedule=(transfer(7.0, "n3"), *scenes(_late_append, 11.0, 18.0, 25.0)),
        needs_fault=True,
        options={
            "election-timeouts": "n1=6,n2=15,n3=15",
            "entries-per-append": 64,
            "inflight": 256,
            "slow-commit-ms": 0,
            "slow-apply-ms": 0,
            "snapshot-every": 10000,
            "sim-delay-ms": 44.5,
            "sim-jitter-ms": 1,
            "sim-fsync-ms": 0.5,
            "sim-order": "time",
            "keys": 1000,
            "read-share": 0.01,
        },
        spec={
            "nodes": ("n1", "n2", "n3"),
            "concurrency": 80,
            "rate_hz": 200.0,
            "time_limit_s": 35.0,
        },
        share=20,
    )

    def _merge_entries(self, prev_index: int, entries: tuple[Entry, ...]) -> None:
        log = self.log
        if prev_index < log.last:
            conflict = any(log.term(entry.index) != entry.term for entry in entries)
            if not conflict and prev_index + len(entries) < log.last:
                self.probe += log.last - prev_index - len(entries)
            log.truncate(prev_index + 1)
        log.extend(entries)
