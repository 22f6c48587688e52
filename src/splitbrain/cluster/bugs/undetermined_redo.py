"""Bug: when the outcome of a transaction is unknown, the client runs the transaction again.

With this bug, a transaction that committed without the client noticing is run again, so its writes
are applied twice. The ``append`` workload detects this. The ``bank`` workload cannot, because a
repeated transfer leaves the total balance correct.

The bug appears when the response to a commit is lost because of a partition, a pause or a kill.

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
        options={"sim-fsync-ms": 30, "min-response-fraction": 0.5},
        spec={"time_limit_s": 30.0},
        share=8,
    )

    def _may_retry(self, error: Exception, options: TxnOptions) -> bool:
        if isinstance(error, Undetermined) and error.code != "client-dropped":
            self._count()
            return True
        return super()._may_retry(error, options)
