"""A commit accepts any lock on the key, even one that belongs to another transaction.

Suppose that a transaction is rolled back while its client is paused. When the client resumes and
commits, the store finds another transaction's lock and commits that transaction's value with the
first one's timestamps.

Requires a client that commits after its locks have expired, and other writers of the same keys.

Probe: counts locks that were committed by a transaction that did not own them.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import MvccBug, Reproduction
from splitbrain.cluster.mvcc.codec import Lock


class CommitWithoutLock(MvccBug):
    id = "P10"
    name = "commit-without-lock"
    anomalies = ("committed-and-rolled-back", "wrong-total", "lost-update")
    finding = Reproduction(
        workload="bank",
        options={"commit-path": "2pc", "lock-ttl-ms": 20, "sim-delay-ms": 4},
        spec={"time_limit_s": 5.0},
        share=20,
    )

    def _owns(self, lock: Lock, start_ts: int) -> bool:
        self._count(CommitWithoutLock.name, lock.start_ts != start_ts)
        return True
