"""Prewrite ignores commits after the transaction's start timestamp.

Two transactions read the same version, and both write: the later one overwrites an update that it
has never read.  Records of the transaction itself are still checked, as otherwise a late
duplicate of a prewrite would lock again what is committed.

Needs concurrent writers of one key, and no fault.

Probe: newer commits that were ignored.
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
