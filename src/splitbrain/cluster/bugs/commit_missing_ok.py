"""A commit that finds no lock succeeds without a look for the commit record.

No lock and a commit record mean that the transaction was committed before.  No lock and no record
mean that it was rolled back because the client was too slow.  The client is told "committed" in
both cases.

Needs a client that commits after its locks have expired.

Probe: commits that found neither lock nor record.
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
