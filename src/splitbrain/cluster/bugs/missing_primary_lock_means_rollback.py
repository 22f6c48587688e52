"""Bug: a transaction whose primary key has no lock is rolled back, even if it has already committed.

Committing a primary key removes its lock, so correct code looks for a commit record when the lock
is missing. With this bug, the committed transaction is treated as rolled back. The remaining locks
on its secondary keys are removed, and the writes to those keys are lost.

The bug appears when a client is disconnected or paused after it commits the primary key, so that
its secondary keys stay locked until the locks expire.

Probe: counts commit records that were ignored.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, MvccBug, Reproduction
from splitbrain.cluster.mvcc.view import Draft, Fate


class MissingMeansRolledBack(MvccBug):
    id = "P12"
    name = "missing-primary-lock-means-rollback"
    anomalies = (*PARTIAL_COMMIT, "committed-and-rolled-back")
    finding = Reproduction(
        workload="bank",
        options={"commit-path": "2pc", "lock-ttl-ms": 20, "sim-delay-ms": 4},
        spec={"time_limit_s": 5.0},
        share=20,
    )

    def _primary_fate(self, draft: Draft, key: bytes, start_ts: int) -> Fate:
        fate = super()._primary_fate(draft, key, start_ts)
        if fate.committed is None:
            return fate
        self._count(MissingMeansRolledBack.name)
        return Fate()
