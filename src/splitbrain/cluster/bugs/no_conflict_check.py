"""Bug: a store accepts a transaction's write without checking for a newer write to the same key.

With this bug, two transactions can read the same version of a key and then both write it, so the
second overwrites an update that it never read. The store still detects a write that arrives after
its own transaction has been committed or rolled back, so a delayed duplicate request cannot lock
the key again.

The bug appears when transactions write the same key concurrently. No fault is needed.

Probe: counts newer commits that were ignored.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import MvccBug, Reproduction
from splitbrain.cluster.mvcc.view import Draft, Fate, Version


class NoConflictCheck(MvccBug):
    id = "P01"
    name = "no-conflict-check"
    anomalies = ("lost-update", "write-overlap", "wrong-total")
    finding = Reproduction(workload="bank", spec={"time_limit_s": 5.0}, share=20)

    def _conflicts(
        self, draft: Draft, key: bytes, newest_version: Version, start_ts: int
    ) -> bool:
        self._count(NoConflictCheck.name, newest_version.commit_ts > start_ts)
        return draft.fate(key, start_ts) != Fate()
