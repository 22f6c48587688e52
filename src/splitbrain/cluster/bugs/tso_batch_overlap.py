"""Bug: the timestamp oracle hands out a batch of n timestamps, but reserves only n - 1.

With this bug, the last timestamp of one batch is also the first timestamp of the next batch, so two
transactions receive the same timestamp.

The bug appears when a request for several timestamps is followed by another request in the same
millisecond.

Probe: counts batches that reserved too few timestamps.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.pd.oracle import Tso


class BatchOverlap(CountedBug, Tso):
    id = "T03"
    name = "tso-batch-overlap"
    anomalies = (
        "timestamp-order",
        "duplicate-commit-ts",
        "duplicate-value",
        "stale-snapshot",
        "stale-read",
        "torn-commit",
        "lost-update",
    )
    finding = Reproduction(
        workload="monotonic",
        options={"share-client": True},
        spec={"time_limit_s": 5.0, "concurrency": 40, "rate_hz": 400.0},
        share=20,
    )

    def _reserve(self, count: int) -> int:
        last = super()._reserve(count)
        if count > 1:
            self._count()
            self._logical -= 1
        return last
