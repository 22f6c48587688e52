"""Bug: a commit request that finds no lock succeeds without checking for a commit record.

When a commit request finds that its lock is gone, a correct store looks for a commit record. If
there is one, the transaction was already committed. If there is none, the transaction was rolled
back because its client was too slow, and the commit must fail. With this bug, the store reports
success in both cases.

The bug appears when a client tries to commit after its locks have expired.

Probe: counts commits that found neither a lock nor a commit record.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, MvccBug, Reproduction
from splitbrain.cluster.mvcc.view import Draft


class CommitMissingOk(MvccBug):
    id = "P30"
    name = "commit-missing-ok"
    anomalies = PARTIAL_COMMIT
    finding = Reproduction(
        workload="bank",
        options={"commit-path": "2pc", "lock-ttl-ms": 20, "sim-delay-ms": 4},
        spec={"time_limit_s": 5.0},
        share=20,
    )

    def _commit_without_lock(self, draft: Draft, key: bytes, start_ts: int) -> int:
        committed = draft.fate(key, start_ts).committed
        self._count(CommitMissingOk.name, committed is None)
        return 0 if committed is None else committed.commit_ts
