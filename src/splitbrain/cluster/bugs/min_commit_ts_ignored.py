"""Bug: a store lets a transaction commit below the minimum commit timestamp recorded in its lock.

A reader that encounters a lock does not have to wait. It can raise the lock's minimum commit
timestamp (``min_commit_ts``) above its own read timestamp, and then read the old value. With this
bug, the store does not enforce that minimum, so the lock's owner can commit at a timestamp that
belongs in the reader's snapshot. The reader then has an inconsistent snapshot.

The bug appears when a client is delayed between obtaining its commit timestamp and committing, and
another transaction reads one of its keys during the delay.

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
        options={"min-response-fraction": 0.4},
        spec={"nodes": ("n1", "n2", "n3"), "time_limit_s": 8.0},
        share=20,
    )

    def _too_early(self, lock: Lock, commit_ts: int) -> bool:
        self._count(MinCommitTsIgnored.name, super()._too_early(lock, commit_ts))
        return False
