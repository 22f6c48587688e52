"""Bug: the client derives a start timestamp from its last one instead of requesting a new one.

With this bug, a client that obtained a timestamp less than 0.2 s ago bases its next transaction on
that old timestamp. The transaction misses writes that other clients committed in the meantime, and
reads stale values.

The bug appears when one client starts two transactions within 0.2 s, and any client commits a
transaction between those starts. No fault is needed.

Probe: counts transactions that started at a cached timestamp.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.txn import TxnClient

_FRESH_NS = 200_000_000


class CachedStart(CountedBug, TxnClient):
    id = "C06"
    name = "start-ts-cached"
    anomalies = ("stale-snapshot", "stale-read")
    finding = Reproduction(workload="bank", spec={"time_limit_s": 5.0}, share=20)

    _last_ts = 0

    _requested_ns = 0

    async def timestamp(self, *, reserve_below: int = 0) -> int:
        """Return the last timestamp plus one if it is recent, and a new timestamp otherwise."""
        now_ns = self.regions.pacer.monotonic_ns()
        if not self._last_ts or now_ns - self._requested_ns > _FRESH_NS:
            self._last_ts, self._requested_ns = (
                await super().timestamp(reserve_below=reserve_below),
                now_ns,
            )
        else:
            self._count()
            self._last_ts += 1
        return self._last_ts
