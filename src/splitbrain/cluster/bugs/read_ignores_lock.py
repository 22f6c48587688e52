"""Bug: reads ignore the locks of transactions that are in the middle of committing.

A correct reader checks a lock before it reads the key, because the lock's owner may commit at a
timestamp that belongs in the reader's snapshot. With this bug, the reader sees the keys that the
owner has already committed, but misses those that are still locked. If the reader then writes one
of the missed keys, it overwrites the owner's update. No conflict is detected, because that update's
commit timestamp is below the reader's start timestamp.

The bug appears when reads and writes run concurrently. No fault is needed.

Probe: counts locks that were ignored.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import UNSTABLE_SNAPSHOT, MvccBug, Reproduction
from splitbrain.cluster.messages.region import Context
from splitbrain.cluster.mvcc.codec import Lock


class ReadIgnoresLock(MvccBug):
    id = "P04"
    name = "read-ignores-lock"
    anomalies = UNSTABLE_SNAPSHOT
    finding = Reproduction(
        workload="bank", options={"commit-path": "2pc"}, spec={"time_limit_s": 10.0}, share=20
    )

    def _blocks(self, lock: Lock, key: bytes, version: int, context: Context) -> bool:
        self._count(ReadIgnoresLock.name, super()._blocks(lock, key, version, context))
        return False
