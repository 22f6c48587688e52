"""The client reruns a transaction whose outcome is unknown, as a new transaction.

If the first attempt committed, its writes are applied twice. The bank workload cannot detect this,
because the total stays correct, but the append workload can.

Requires commits whose response is lost because of a partition, a pause or a kill.

Probe: counts transactions with an unknown outcome that were rerun.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.errors import Undetermined


class UndeterminedRedo(CountedBug, TxnClient):
    id = "C02"
    name = "undetermined-redo"
    anomalies = ("foreign-commit", "ghost-commit", "write-applied-twice")
    finding = Reproduction(
        workload="append",
        nemesis=("kill",),
        harmless=("clock",),
        needs_fault=True,
        options={"sim-fsync-ms": 30, "answered-share": 0.5},
        spec={"time_limit_s": 30.0},
        share=8,
    )

    def _may_retry(self, error: Exception, options: TxnOptions) -> bool:
        if isinstance(error, Undetermined) and error.code != "client-dropped":
            self._count()
            return True
        return super()._may_retry(error, options)
