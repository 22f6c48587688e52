"""A follower keeps an entry whose term differs from the leader's, and accepts the append.

Its log then differs from the leader's in a committed entry: the replica applies another value,
and serves it once it leads.  Needs a leader that was cut off with entries of its own and rejoins:
partitions during writes.  Kills alone seldom reveal the bug, and without faults it never shows.

It shows as a lost write or a stale read after the replica was elected, if
``conflict-below-commit`` is off.  That assertion stops the replica as soon as the leader sends the
conflicting entry.

Probe: entries that were kept in spite of another term.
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
