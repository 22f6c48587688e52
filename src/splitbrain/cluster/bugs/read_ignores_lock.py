"""Reads ignore locks.

The transaction that holds a lock may commit below the reader's timestamp, and may already have
committed other keys, so the reader sees only part of it. If the reader then writes, it overwrites
the part that it missed. No conflict is detected, because the missed write has the older timestamp.

Requires concurrent readers and writers. No fault is needed.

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
