"""Write conflicts are detected by the other transaction's start timestamp, not its commit timestamp.

A transaction that started earlier and committed meanwhile is not detected: a lost update, and a
frequent one.  Records of the transaction itself are still checked.

Needs concurrent writers of one key, and no fault.

Probe: write conflicts that were not detected.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import MvccBug, Reproduction
from splitbrain.cluster.mvcc.view import Draft, Fate, Version


class ConflictOnStart(MvccBug):
    id = "P02"
    name = "conflict-on-start"
    anomalies = ("lost-update", "write-overlap", "wrong-total")
    finding = Reproduction(workload="bank", spec={"time_limit_s": 5.0}, share=20)

    def _conflicts(
        self, draft: Draft, key: bytes, newest_version: Version, start_ts: int
    ) -> bool:
        self._count(
            ConflictOnStart.name,
            newest_version.record.start_ts < start_ts < newest_version.commit_ts,
        )
        return newest_version.record.start_ts > start_ts or draft.fate(key, start_ts) != Fate()
