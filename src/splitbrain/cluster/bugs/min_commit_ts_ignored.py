"""A store lets a transaction commit below the ``min_commit_ts`` of its lock.

A reader that encounters a lock pushes the lock's ``min_commit_ts`` above its own timestamp, and can
then ignore the lock. If the transaction commits below the reader's timestamp anyway, the reader has
not seen a consistent snapshot.

Requires a delay between obtaining the commit timestamp and committing, with a read in between.

Probe: counts commits below ``min_commit_ts``.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import UNSTABLE_SNAPSHOT, MvccBug, Reproduction, at
from splitbrain.cluster.mvcc.codec import Lock


class MinCommitTsIgnored(MvccBug):
    id = "P13"
    name = "min-commit-ts-ignored"
    anomalies = UNSTABLE_SNAPSHOT
    finding = Reproduction(
        workload="bank",
        harmless=("client-drop",),
        schedule=(
            at(
                1,
                "start-client-pause",
                "held",
                steps=["before-commit-primary"],
                ttls=0.3,
                count=1000,
            ),
            at(6, "stop-client-pause", "held"),
        ),
        needs_fault=True,
        options={"answered-share": 0.4},
        spec={"nodes": ("n1", "n2", "n3"), "time_limit_s": 8.0},
        share=20,
    )

    def _too_early(self, lock: Lock, commit_ts: int) -> bool:
        self._count(MinCommitTsIgnored.name, super()._too_early(lock, commit_ts))
        return False
