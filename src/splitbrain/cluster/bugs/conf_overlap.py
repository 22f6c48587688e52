"""A leader proposes a change of members before the previous one is applied.

After one change, any old majority and any new majority share a node.  After two they need not:
{2, 3} of three voters and {1, 4, 5} of five are disjoint.  Then both groups can elect a leader,
commit and serve.

Needs two additions in a row, one old voter that lags, and another that has the entries, does not
know that they are committed, and is then cut off: a directed schedule.

Probe: changes proposed while another was pending.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.cluster.bugs.base import (
    RaftBug,
    Reproduction,
    SeededBug,
    Step,
    at,
    campaign,
    cut,
    heal,
    scenes,
    transfer,
)
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.store.changes import Changes, ConfChangeContext


def _add(time_s: float, node: str, peer_id: int) -> Step:
    changes = [["add", node, peer_id]]
    return at(time_s, "start-admin", "", "n1", action="peers", changes=changes)


def _two_additions(begin_s: float) -> Sequence[Step]:
    """n1 adds n4 and n5 at once; n2 has both entries, but does not know that they are committed.

    n3 is cut off from n1.  Messages from n1 to n2 take 300 ms.  n2 acknowledges both changes together,
    which makes a majority of the three, and is cut off before it learns that.  n1 then leads n4 and n5,
    three of five; n2, which still knows three members only, is elected by n3.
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
    """Switches off the store's checks of the second change, on its request and when it is applied."""

    name = ConfOverlap.name

    def _overlaps(self) -> bool:
        return False

    def _is_outdated(self, change: ConfChangeContext, region: Region) -> bool:
        return False
