"""The client runs a transaction with an unknown outcome again, as a new one.

If the first run was committed, its writes happen twice.  The total of a bank never shows that; an
append does.

Needs commits whose answer never arrives: a partition, a pause or a kill.

Probe: transactions with an unknown outcome that were run again.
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
