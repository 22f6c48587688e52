"""Bug: garbage collection removes old versions before older locks have been resolved.

Suppose that a transaction has committed its primary key and has been acknowledged, but its client
disconnects while a secondary key is still locked. The primary key is later overwritten. With this
bug, garbage collection then removes the transaction's commit record from the primary key while the
lock still exists. The next transaction that encounters the lock finds no commit record, and rolls
back part of the acknowledged transaction.

The bug appears when a client abandons a lock, the primary key of its transaction is then
overwritten, and garbage collection runs before any other transaction encounters the lock.

Probe: counts unresolved locks that the safe point has passed.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, CountedBug, Reproduction, at
from splitbrain.cluster.client.gc import GarbageDriver


class GcBeforeResolve(CountedBug, GarbageDriver):
    id = "P33"
    name = "gc-before-resolve"
    anomalies = (*PARTIAL_COMMIT, "stale-read")
    finding = Reproduction(
        workload="wr",
        harmless=("client-drop", "gc"),
        schedule=(
            at(
                1,
                "start-client-drop",
                "dropped",
                steps=["before-commit-secondaries"],
                count=1000,
            ),
            at(13, "stop-client-drop", "dropped"),
            at(20, "start-gc", "collected", "all"),
        ),
        needs_fault=True,
        options={"keys": 2, "key-life": 4, "commit-path": "2pc", "read-share": 0.1},
        spec={"time_limit_s": 22.0},
        share=20,
    )

    async def _resolve_region(self, start: bytes, safe_point: int) -> tuple[bytes, int, int]:
        end, locks = await self._scan_locks(start, safe_point, self._regions.new_budget())
        self._count(len(locks))
        return end, safe_point, 0
