"""Bug: when a follower's log entry conflicts with the leader's, the follower keeps its own entry.

A correct follower replaces a conflicting log entry with the leader's. With this bug, it keeps its
own entry but still reports success, so the two logs differ in a committed entry. The follower
applies the wrong value, and serves that value if it later becomes the leader.

The bug appears when a leader is isolated with unreplicated entries and later rejoins, which happens
with partitions during writes. Kills alone rarely reveal the bug, and it never appears without
faults.

A replica with this bug normally stops when a later message from the leader contradicts the entry
that the replica kept (the ``conflict-below-commit`` assertion). If that assertion is disabled, the
bug causes a lost write or a stale read after the replica is elected leader.

Probe: counts conflicting entries that were kept.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import RaftBug, Reproduction
from splitbrain.cluster.raft.types import Entry


class NoConflictTruncate(RaftBug):
    id = "R07"
    name = "no-conflict-truncate"
    anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    finding = Reproduction(
        nemesis=("partition",),
        harmless=("clock",),
        needs_fault=True,
        spec={"rate_hz": 200.0, "nemesis_interval_s": 2.5},
        share=20,
    )

    def _merge_entries(self, prev_index: int, entries: tuple[Entry, ...]) -> None:
        log = self.log
        for entry in entries:
            if entry.index > log.last:
                log.append(entry)
            elif log.term(entry.index) != entry.term:
                self.probe += 1
