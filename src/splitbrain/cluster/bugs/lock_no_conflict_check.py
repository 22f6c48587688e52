"""Bug: a store grants a pessimistic lock without checking for a newer write to the key.

With this bug, a transaction that locks a key can receive an outdated value instead of a write
conflict. The transaction then overwrites a newer value that it never read, so an update is lost
even though the key was locked.

The bug appears when pessimistic transactions use the same key concurrently. No fault is needed.

Probe: counts locks that were granted despite a newer commit.
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import MvccBug, Reproduction


class LockNoConflictCheck(MvccBug):
    id = "P24"
    name = "lock-no-conflict-check"
    anomalies = ("lost-update", "write-overlap", "wrong-total", "duplicate-value")
    finding = Reproduction(
        workload="monotonic",
        options={"txn-mode": "pessimistic"},
        spec={"time_limit_s": 5.0},
        share=20,
    )

    def _written_since(self, commit_ts: int, for_update_ts: int) -> bool:
        self._count(LockNoConflictCheck.name, super()._written_since(commit_ts, for_update_ts))
        return False
