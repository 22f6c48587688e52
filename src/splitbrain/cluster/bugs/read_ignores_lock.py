"""Bug: reads ignore the locks of transactions that are in the middle of committing.

A locked key has a pending write that may belong in the reader's snapshot, so a correct reader first
checks the status of the writing transaction. With this bug, the reader sees new values for the keys
that the writer has already committed, but old values for the keys that are still locked. If the
reader then writes a key whose old value it read, it overwrites the writer's update. No conflict is
detected, because that update's commit timestamp is below the reader's start timestamp.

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
