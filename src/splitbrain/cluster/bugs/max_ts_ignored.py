"""Bug: a store chooses commit timestamps without considering the reads that it has already served.

For an async or one-phase commit, a correct store chooses a commit timestamp above ``max_ts``, the
highest timestamp at which it has served a read. With this bug, the commit can get a lower timestamp
than an earlier read. That read missed a write that now belongs in its snapshot.

The bug appears when reads run concurrently with async commits. No fault is needed.

Probe: counts keys whose commit timestamp was chosen while ``max_ts`` was higher.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import MvccBug, Reproduction
from splitbrain.cluster.messages.txn import Mutation
from splitbrain.cluster.mvcc.codec import Lock
from splitbrain.cluster.mvcc.concurrency_manager import ConcurrencyManager
from splitbrain.cluster.mvcc.service import PrewriteState


class MaxTsIgnored(MvccBug):
    id = "P34"
    name = "max-ts-ignored"
    anomalies = ("commit-below-read", "fractured-read", "wrong-total", "lost-update")
    finding = Reproduction(
        workload="bank",
        options={"commit-path": "async", "read-share": 0.7, "sim-delay-ms": 4},
        spec={"time_limit_s": 5.0, "concurrency": 30, "rate_hz": 300.0},
        share=20,
    )

    def _choose_commit_ts(
        self, state: PrewriteState, mutation: Mutation, key: bytes, lock: Lock
    ) -> Lock:
        min_commit_ts = max(lock.start_ts, lock.for_update_ts, lock.min_commit_ts)
        self._count(MaxTsIgnored.name, state.memory.max_ts > min_commit_ts)
        return super()._choose_commit_ts(state, mutation, key, lock)

    def _max_read_ts(self, memory: ConcurrencyManager) -> int:
        return 0
