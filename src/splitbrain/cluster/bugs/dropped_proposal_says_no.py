"""A leader that steps down fails all pending writes with "not leader", even those in its log.

"Not leader" guarantees that the write was never appended, so the client either reports a failure or
retries on the next leader. But the entry is in this store's log, and perhaps in others, and may
commit under the next leader. A failed write then becomes visible, or a write is applied twice and
overwrites another client's value. The response is only correct for a write that was dropped before
it was appended.

Requires a leader change while writes are in flight: a leader transfer, a partition or a pause. A
kill does not reveal the bug, because a killed leader sends no responses.

Probe: counts appended writes that were rejected with "not leader".
"""

from __future__ import annotations

from splitbrain.cluster.bugs.base import PeerBug, Reproduction


class DroppedProposalSaysNo(PeerBug):
    id = "R27"
    name = "dropped-proposal-says-no"
    anomalies = ("failed-write-visible", "write-applied-twice", "not-linearizable")
    finding = Reproduction(
        nemesis=("transfer",),
        harmless=("clock",),
        needs_fault=True,
        options={
            "op-timeout": 4,
            "quiet": 0.5,
            "sim-fsync-ms": 80,
            "sim-jitter-ms": 30,
            "slow-commit-ms": 200,
        },
        spec={
            "concurrency": 30,
            "rate_hz": 200.0,
            "time_limit_s": 40.0,
            "nemesis_interval_s": 1.0,
        },
        share=12,
    )

    def _on_step_down(self) -> None:
        for waiter in self.proposals.drop_all():
            self._count()
            waiter.reject(self.view.not_leader_error(), self.emit)
