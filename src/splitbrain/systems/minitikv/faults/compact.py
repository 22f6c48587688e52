"""Nodes take snapshots of their regions and truncate their logs."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Draft, Outcome, resolve_targets
from splitbrain.nemesis.bundled import Description
from splitbrain.nemesis.needs import Needs
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.admin_actions import AdminActionFamily


class CompactFamily(AdminActionFamily):
    """start-compact, proven by newer snapshots, unless a region has applied nothing new."""

    described = (
        Description(
            "compact",
            "nodes take snapshots of their regions and truncate their logs",
            "log compacted",
            once=True,
            slowness=2,
            needs=Needs(action="compact"),
        ),
    )

    def draft(self, name: str, stream: Stream) -> Draft:
        return Draft(fault=name, targets=("stores",), lasting=False, aimed=True)

    async def _carry_out(self, act: Act, stream: Stream) -> Outcome:
        names = resolve_targets(self._world, act, await self._world.running.primaries())
        statuses = await cluster_view.ask_all(self._world, "status")
        proofs = []
        for name in names:
            old_snapshots = _snapshots(statuses.get(name, {}))
            for number in old_snapshots:
                await self._attempt(partial(self._admin, "compact", name, region=number))
            new_snapshots = _snapshots(
                (await cluster_view.ask_all(self._world, "status")).get(name, {})
            )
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
        return names, act.parameters, proofs


def _snapshots(status: Mapping[str, Any]) -> dict[int, tuple[int, int]]:
    """For each region the index of its last snapshot, and the last applied index."""
    return {
        int(number): (int(region["snapshot"]), int(region["applied"]))
        for number, region in status.get("regions", {}).items()
        if "snapshot" in region
    }
