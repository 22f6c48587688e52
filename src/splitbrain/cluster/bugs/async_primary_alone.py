"""Bug: an async commit is treated as committed as soon as its primary key is locked.

A transaction that uses async commit is committed only when all of its keys are locked, so a correct
client checks every key before it resolves one of that transaction's locks. With this bug, the
client checks only the primary key. If the request that locks another key is still in flight, that
key is committed later at a different timestamp, or not at all.

The bug appears when the locks of an async commit expire and another transaction encounters them.

Probe: counts transactions that were treated as committed without checking their secondary keys.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.resolver import Resolver, Status
from splitbrain.cluster.messages.key_errors import LockInfo


class PrimaryAlone(CountedBug, Resolver):
    id = "C05"
    name = "async-primary-alone"
    anomalies = (
        "half-transaction",
        "torn-commit",
        "fractured-read",
        "wrong-total",
        "lost-update",
    )
    finding = Reproduction(
        workload="bank",
        options={
            "commit-path": "async",
            "lock-ttl-ms": 20,
            "split-keys": 4,
            "sim-jitter-ms": 60,
            "min-response-fraction": 0.3,
        },
        spec={"time_limit_s": 10.0},
        share=20,
    )

    async def _check_secondaries(self, primary: LockInfo, budget: RetryBudget) -> Status:
        if primary.secondaries:
            self._count()
        all_keys = (primary.key, *primary.secondaries)
        return Status(final=True, commit_ts=primary.min_commit_ts, async_keys=all_keys)
