"""A read ignores locks.

The transaction of a lock may commit below the reader's timestamp, and may have done so on other
keys already.  So the reader sees a part of it.  If the reader then writes, it overwrites the part
that it has missed, and no conflict is detected, because that part has the older timestamp.

Needs readers among writers, and no fault.

Probe: locks that were ignored.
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
