"""Bug: the client reports success once all keys are locked, before it commits the primary key.

A transaction is committed only when its primary key is committed, so a correct client waits for
that step. With this bug, a reader that starts after the acknowledgment can still see the old
values. The acknowledged transaction is lost altogether if its commit request never arrives, for
example because the client is partitioned from the stores until its locks expire.

The bug appears when transactions use two-phase commit. No fault is needed.

Probe: counts commits that were acknowledged before they were sent.
"""

from __future__ import annotations

import contextlib

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.backoff import RetryBudget
from splitbrain.cluster.client.commit import Committer
from splitbrain.cluster.client.txn_state import Dropped


class AckBeforePrimary(CountedBug, Committer):
    id = "P09"
    name = "ack-before-primary"
    anomalies = ("lost-write", "stale-read", "stale-snapshot", "lost-update")
    finding = Reproduction(
        workload="bank",
        nemesis=("kill", "power"),
        options={"lock-ttl-ms": 100},
        spec={"time_limit_s": 30.0},
        share=10,
    )

    async def _second_phase(self, budget: RetryBudget) -> None:
        self._count()
        self.txn.commit_ts = commit_ts = await self._take_commit_ts(budget)
        self.regions.background.start(self._commit_later(commit_ts, budget))

    async def _commit_later(self, commit_ts: int, budget: RetryBudget) -> None:
        with contextlib.suppress(Dropped):
            secondaries = await self._commit_primary(commit_ts, budget)
            await self._commit_secondaries(secondaries)
