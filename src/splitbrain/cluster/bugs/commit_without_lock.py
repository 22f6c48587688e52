"""Bug: a commit request accepts any lock on the key, even one that belongs to another transaction.

Suppose that transaction A is rolled back while its client is paused, and transaction B then locks
the same key. When A's client resumes and tries to commit, a correct store rejects the request. With
this bug, the store accepts B's lock, and commits B's value with A's timestamps.

The bug appears when a client tries to commit after its locks have expired, while other clients are
writing the same keys.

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
