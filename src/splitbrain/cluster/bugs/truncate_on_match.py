"""Bug: a follower truncates its log after every append message, even when all entries match.

A correct follower removes log entries only if they conflict with the leader's. With this bug, the
follower removes everything after the last entry in each append message. When an old message arrives
late, the follower therefore deletes newer entries that it has already acknowledged.

The bug appears when messages are reordered or duplicated, and the leader is isolated after a
follower has acknowledged an entry but before that follower learns that the entry is committed.
Delayed commit messages make this more likely.

If a new leader is elected, the bug causes a lost write. If the leader does not change, the follower
detects that its log is too short and stops (the ``commit-beyond-last`` assertion).

Probe: counts entries that were removed although they did not conflict.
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
from splitbrain.cluster.raft.types import Entry


def _late_append(begin_s: float) -> Sequence[ReproductionStep]:
    """Delay some appends to n3 while it is the only follower that the leader n1 can reach.

    A message normally takes 45 ms. During a window of 30 ms, messages from n1 to n3 are delayed by
    200 ms, and n3 rejects the appends that overtake them. Measured in normal message delays:

    - After three, n3 has received all those entries, and newer ones, through n1's retries.
    - After four, n1 has n3's response and acknowledges the writes. The delayed appends then arrive,
      and the last of them truncates the newer entries from n3's log.
    - After five, n3 would learn the commit index. n1 is isolated before that, and n3 is elected.

    A heartbeat response would make n1 resend everything, so the schedule avoids heartbeats. n1
    sends one every third of a second after its election, which happens five message delays after
    the leader transfer.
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
