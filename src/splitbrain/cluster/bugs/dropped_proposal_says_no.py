"""Bug: a leader that steps down fails all pending writes with "not leader", even those in its log.

A correct store responds "not leader" only if it never appended the write to its log, so the client
can safely report a failure or retry on the next leader. With this bug, the store also gives that
response for writes that are in its log, which the next leader may still commit. A write that was
reported as failed then becomes visible, or a retried write is applied twice and overwrites another
client's value.

The bug appears when a leader transfer, a partition or a pause changes the leader while writes are
in flight. A kill does not reveal the bug, because a killed leader sends no responses.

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
