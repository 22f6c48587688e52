"""Bug: a leader proposes a membership change before the previous one has been applied.

A correct leader makes one membership change at a time, which ensures that every old majority
overlaps every new majority. With this bug, two changes can be pending at once. If nodes 4 and 5
join nodes 1, 2 and 3, then the old majority {2, 3} and the new majority {1, 4, 5} have no node in
common. Both groups can elect a leader, commit entries and serve requests.

Exposing the bug takes a scripted sequence of faults in which two voters are added in a row. One
of the original voters lags behind. Another receives both membership changes, but is partitioned
from the leader before it learns that they are committed.

Probe: counts membership changes that were proposed while another was pending.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.cluster.bugs.base import (
    RaftBug,
    Reproduction,
    ReproductionStep,
    SeededBug,
    at,
    campaign,
    cut,
    heal,
    scenes,
    transfer,
)
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.store.changes import Changes, ConfChangeContext


def _add(time_s: float, node: str, peer_id: int) -> ReproductionStep:
    changes = [["add", node, peer_id]]
    return at(time_s, "start-admin", "", "n1", action="peers", changes=changes)


def _two_additions(begin_s: float) -> Sequence[ReproductionStep]:
    """n1 adds n4 and n5 together, and n2 receives both entries but never learns of their commit.

    n3 is partitioned from n1, and messages from n1 to n2 take 300 ms. n2 acknowledges both changes
    at the same time, which commits them with two of the three old voters. n2 is partitioned from n1
    before it learns of the commit. n1 then leads n4 and n5, a majority of five voters. n2 still has
    the configuration with three voters, and is elected by n3.
    """
    t = begin_s
    return (
        transfer(t - 2.0, "n1"),
        cut(t, "apart", "n1-n3", "n2-n4", "n2-n5", "n3-n4", "n3-n5"),
        at(t, "start-delay", "slow", links=[["n1", "n2"]], delay_ms=300.0),
        _add(t + 0.5, "n4", 4),
        _add(t + 0.5, "n5", 5),
        cut(t + 0.98, "split", "n1-n2"),
        at(t + 1.0, "stop-delay", "slow"),
        campaign(t + 2.6, "n2"),
        heal(t + 6.0, "split"),
        heal(t + 6.0, "apart"),
    )


class ConfOverlap(RaftBug):
    id = "R18"
    name = "conf-overlap"
    anomalies = ("lost-write", "stale-read", "not-linearizable", "node-crash")
    finding = Reproduction(
        harmless=("clock",),
        schedule=scenes(_two_additions, 6.0),
        needs_fault=True,
        options={
            "first-stores": "n1,n2,n3",
            "election-timeouts": "n1=2,n2=4,n3=5,n4=4,n5=5",
            "entries-per-append": 64,
            "inflight": 256,
            "slow-apply-ms": 600,
            "slow-commit-ms": 0,
            "op-timeout": 3,
        },
        spec={"concurrency": 30, "rate_hz": 100.0, "time_limit_s": 30.0},
        share=20,
    )

    def _conf_overlaps(self) -> bool:
        if super()._conf_overlaps():
            self.probe += 1
        return False


class PeersOverlap(SeededBug, Changes):
    """Disables the store's checks for overlapping changes, both when proposing and applying."""

    name = ConfOverlap.name

    def _overlaps(self) -> bool:
        return False

    def _is_outdated(self, change: ConfChangeContext, region: Region) -> bool:
        return False
