"""A resolver takes a transaction for rolled back when its primary is not locked yet.

The prewrite of the primary is still on its way.  The secondary's lock is removed, then the
primary is locked and committed: a part of the transaction is missing.

Needs optimistic transactions over several regions or stores, whose keys are locked at different
times.

Probe: missing primaries that the resolver did not wait for.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PARTIAL_COMMIT, CountedBug, Reproduction
from splitbrain.cluster.client.resolver import Resolver, Status
from splitbrain.cluster.messages.key_errors import LockInfo


class NotFoundIsRollback(CountedBug, Resolver):
    id = "P31"
    name = "notfound-is-rollback"
    anomalies = PARTIAL_COMMIT
    finding = Reproduction(
        workload="bank",
        options={"split-keys": 4, "sim-jitter-ms": 20, "answered-share": 0.5},
        spec={"time_limit_s": 10.0},
        share=20,
    )

    def _missing_primary_status(
        self, lock: LockInfo, expired: bool, now_ts: int
    ) -> Status | None:
        self._count()
        return Status(final=True)
