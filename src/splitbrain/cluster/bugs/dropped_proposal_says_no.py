"""A leader that steps down answers all waiting writes with "not leader", even appended ones.

"Not leader" means that the write was never appended, so the client reports it as failed or sends
it to the next leader.  But the entry is in this store's log, and perhaps in other logs, and may
commit under the next leader.  Then a failed write becomes visible, or a write is applied twice,
and the second time overwrites another client's value.  The answer is right for a write that was
dropped BEFORE the append.

Needs a change of leader with writes in flight: a transfer, a partition or a pause.  A kill does
not reveal the bug, as a killed leader answers nobody.

Probe: appended writes that were answered with "not leader".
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
            waiter.refuse(self.view.not_leader_error(), self.emit)
