"""Bug: the write conflict check uses the other transaction's start timestamp, not its commit timestamp.

A correct store rejects a write by transaction A if transaction B committed a write to the same key
after A started. With this bug, the store misses the conflict whenever B started before A. This is
common, and causes a lost update. The store still detects a write that arrives after its own
transaction has been committed or rolled back.

The bug appears when transactions write the same key concurrently. No fault is needed.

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
