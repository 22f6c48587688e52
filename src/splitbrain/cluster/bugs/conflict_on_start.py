"""The write conflict check compares start timestamps instead of using the commit timestamp.

The check misses a conflicting transaction that started earlier but committed after the current one
started. This is common, and causes a lost update. The transaction's own commit and rollback records
are still checked.

Requires concurrent writers of one key. No fault is needed.

Probe: counts write conflicts that were missed.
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
