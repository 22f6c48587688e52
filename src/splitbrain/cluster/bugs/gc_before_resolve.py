"""The GC safe point advances past locks that nobody has resolved.

A transaction is committed at its primary and acknowledged, but a secondary is still locked,
because its client was cut off too early.  Then the primary is overwritten, and garbage collection
removes its older commit record.  Whoever meets the lock checks the primary, finds no record, and
rolls back a part of the acknowledged transaction.

Needs a lock that is left behind and that nobody meets before the collection, and a primary that
is overwritten before it.

Probe: locks that the safe point has passed.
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
