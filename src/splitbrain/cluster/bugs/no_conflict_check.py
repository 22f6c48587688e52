"""Prewrite ignores commits that happened after the transaction's start timestamp.

When two transactions read the same version and both write the key, the later one overwrites an
update that it never read. The transaction's own commit and rollback records are still checked,
because otherwise a late duplicate of a prewrite would lock a committed key again.

Requires concurrent writers of one key. No fault is needed.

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
