"""A commit accepts any lock on the key, also that of another transaction.

A transaction was rolled back while its client slept.  The client then commits, finds another
transaction's lock, and commits that one's value at its own timestamps.

Needs a client that commits after its locks have expired, and other writers of the same keys.

Probe: locks of other transactions that were committed.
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
