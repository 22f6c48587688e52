"""The log compaction fault."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.env.random import Stream
from splitbrain.systems.minitikv.faults.base import AdminActionFault


class Compact(AdminActionFault):
    """Makes the target stores snapshot each of their regions and truncate the region's Raft log.

    To confirm that the fault took effect, splitbrain checks that at least one region on the store
    has a newer snapshot than before. No new snapshot is expected if the store's regions have
    applied no log entries since their last snapshots.
    """

    name = "compact"
    description = "Makes stores take snapshots of their regions and truncate their Raft logs."
    legend = "log compacted"
    admin_action = "compact"
    slowness = 2

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, targets=("stores",), aimed=True)

    async def _execute(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        names = await self.resolve_targets(injection)
        statuses = await self.ask_all("status")
        proofs = []
        for name in names:
            old_snapshots = _snapshots(statuses.get(name, {}))
            for number in old_snapshots:
                await self._attempt(partial(self._admin, "compact", name, region=number))
            new_snapshots = _snapshots((await self.ask_all("status")).get(name, {}))
            advanced_regions = [
                n
                for n, (index, _) in new_snapshots.items()
                if n in old_snapshots and index > old_snapshots[n][0]
            ]
            is_idle = all(index == applied for index, applied in old_snapshots.values())
            observed = (
                f"{len(advanced_regions)} of {len(old_snapshots)} regions have a newer snapshot"
            )
            proofs.append(
                self._proof(name, None if is_idle else bool(advanced_regions), observed)
            )
        return proofs


def _snapshots(status: Mapping[str, Any]) -> dict[int, tuple[int, int]]:
    """Return each region's last snapshot index and last applied index."""
    return {
        int(number): (int(region["snapshot"]), int(region["applied"]))
        for number, region in status.get("regions", {}).items()
        if "snapshot" in region
    }


NEMESES = {"compact": Compact}
