"""Bug: the client reports a commit as failed when it receives no response.

If the request that commits a transaction gets no response, the transaction may already be
committed, or may commit later. A correct client therefore reports the outcome as unknown. With this
bug, the client reports a failure, although the transaction's writes may become visible. The request
in question is the commit of the primary key, or the prewrite in a one-phase commit.

The bug appears when a partition, a pause or a kill causes responses to be lost while commits are in
flight.

Probe: counts commits with an unknown outcome that were reported as failed.
"""

from __future__ import annotations

from typing import NoReturn

from splitbrain.cluster.bugs.base import CountedBug, Reproduction
from splitbrain.cluster.client.commit import Committer
from splitbrain.errors import Definite


class CommitTimeoutIsFail(CountedBug, Committer):
    id = "C01"
    name = "commit-timeout-is-fail"
    anomalies = ("ghost-commit", "failed-write-visible", "aborted-read")
    finding = Reproduction(
        workload="append",
        nemesis=("kill",),
        harmless=("clock",),
        needs_fault=True,
        options={"sim-fsync-ms": 30, "min-response-fraction": 0.5},
        spec={"time_limit_s": 30.0},
        share=10,
    )

    def _raise_undetermined(self, code: str) -> NoReturn:
        self._count()
        raise Definite(
            code,
            "the commit got no response, and a seeded bug reports its unknown outcome as a "
            "failure",
        )
