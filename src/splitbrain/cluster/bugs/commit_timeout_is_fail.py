"""The client reports a commit as failed when it receives no response.

The client has sent the commit of the primary key (or the prewrite, for a one-phase commit), and
either the request or its response is late or lost. The transaction may already be committed, or may
commit later.

Requires lost responses: a partition, a pause or a kill while commits are in flight.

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
        options={"sim-fsync-ms": 30, "answered-share": 0.5},
        spec={"time_limit_s": 30.0},
        share=10,
    )

    def _raise_undetermined(self, code: str) -> NoReturn:
        self._count()
        raise Definite(code, "unknown outcome treated as a failure")
