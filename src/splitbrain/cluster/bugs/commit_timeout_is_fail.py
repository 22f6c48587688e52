"""The client reports a commit without an answer as failed.

The commit of the primary (with one-phase commit: the prewrite) was sent, and it or its answer is
late or lost.  So the transaction may be committed now or later.

Needs answers that never arrive: a partition, a pause or a kill with commits in flight.

Probe: commits with an unknown outcome that were reported as failed.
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
        raise Definite(code, "taken for a failure")
