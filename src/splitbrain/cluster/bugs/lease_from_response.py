"""Bug: the leader starts its lease when heartbeat responses arrive, not when it sends heartbeats.

Followers restart their election timers when they receive a heartbeat, so a correct leader measures
its lease from the time at which it sent the heartbeat. With this bug, slow responses extend the
lease, which can then outlast the followers' election timeout. If no later heartbeat gets through,
the followers elect a new leader while the old one still serves reads under its lease.

The bug appears when lease reads are enabled, heartbeat responses are slow, and the leader is then
partitioned from the other nodes but not from its clients. The responses must be delayed by more
than the difference between the election timeout and the lease duration.

Probe: counts reads that were served after the lease should have expired.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.cluster.bugs.base import (
    RaftBug,
    Reproduction,
    ReproductionStep,
    at,
    heal,
    scenes,
    transfer,
)


def _slow_responses(begin_s: float) -> Sequence[ReproductionStep]:
    """Delay the followers' responses to n1 by 950 ms, and then cut the links from n1 to them.

    The last heartbeat that reaches the followers is sent less than T/3 before the cut, and they
    elect n2 one T after that heartbeat. The responses arrive 950 ms after the heartbeat was sent,
    and extend the lease to 1.6 T. For at least T/4, n1 therefore serves values that n2 is
    overwriting.
    """
    t, tag = begin_s, f"{begin_s:g}"
    slow_links = [["n2", "n1"], ["n3", "n1"]]
    cut_links = [["n1", "n2"], ["n1", "n3"]]
    return (
        transfer(t - 1.5, "n1"),
        at(t - 1.0, "start-delay", f"slow-{tag}", links=slow_links, delay_ms=950.0),
        at(t, "start-partition", f"away-{tag}", cut=cut_links, proof=False),
        at(t + 2.5, "stop-delay", f"slow-{tag}"),
        heal(t + 2.6, f"away-{tag}"),
    )


class LeaseFromResponse(RaftBug):
    id = "R14"
    name = "lease-from-response"
    anomalies = ("stale-read", "lost-write", "not-linearizable", "write-applied-twice")
    finding = Reproduction(
        harmless=("clock",),
        schedule=scenes(_slow_responses, 6.0, 12.0, 18.0),
        needs_fault=True,
        options={
            "lease-reads": True,
            "election-timeouts": "n1=1,n2=1.1,n3=3",
            "op-timeout": 0.5,
            "read-share": 0.6,
        },
        spec={
            "nodes": ("n1", "n2", "n3"),
            "concurrency": 20,
            "rate_hz": 150.0,
            "time_limit_s": 22.0,
        },
        share=20,
    )

    _safe_until_ns = 0

    def _renew_lease(self, confirmed_round: int) -> None:
        wrong_until_ns, self._lease_until_ns = self._lease_until_ns, self._safe_until_ns
        super()._renew_lease(confirmed_round)
        self._safe_until_ns = self._lease_until_ns
        responded_ns = 0 if self._lease_over else self._now + self.config.lease_ns
        self._lease_until_ns = max(wrong_until_ns, responded_ns)

    def lease_valid(self, now_ns: int) -> bool:
        """Return whether the leader considers its lease valid, and count it if that is wrong."""
        valid = super().lease_valid(now_ns)
        if valid and now_ns >= self._safe_until_ns:
            self.probe += 1
        return valid
