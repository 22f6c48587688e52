"""The nodes' view of regions and the placement driver, and the roles that depend on it.

Nodes are queried through their control sockets, never through the system's ``admin`` method, which
some faults use. An admin action that had no effect therefore cannot appear to be effective.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, ClassVar

import msgspec

from splitbrain.contracts.fault import Injection
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.test import RunContext
from splitbrain.nemesis.targets import (
    REPLY_TIMEOUT_S,
    SystemFaults,
    ask_all,
    is_fallback,
    leaders_for_roles,
    record_fallback,
)
from splitbrain.systems.minitikv.node_roles import has_pd
from splitbrain.systems.minitikv.options import PdOptions, StoreOptions


class Region(msgspec.Struct, frozen=True, kw_only=True):
    """One region, as reported by its leader.

    Attributes:
        leader: the leader with the newest term.
        epoch: the versions of the peer set and of the key range.
        start: the first key, in its stored encoding.
        end: the first key after the region, or empty if the region is unbounded.
        peers: the nodes that have a voting peer.
    """

    id: int
    leader: str
    term: int
    epoch: tuple[int, int]
    start: bytes
    end: bytes
    peers: tuple[str, ...]

    def can_split_at(self, key: bytes) -> bool:
        """Whether the key is in the region and is not its first key."""
        return self.start < key and (not self.end or key < self.end)


async def regions(world: RunContext) -> Mapping[int, Region]:
    """Return all regions that have a leader, by id."""
    statuses, region_reports = await ask_all(world, "status"), await ask_all(world, "regions")
    newest_regions: dict[int, Region] = {}
    for name, report in region_reports.items():
        region_states = statuses.get(name, {}).get("regions", {})
        for region in report["regions"]:
            region_id = int(region["id"])
            term = int(region_states.get(str(region_id), {}).get("term", 0))
            newest = newest_regions.get(region_id)
            if region["role"] == "leader" and (newest is None or newest.term < term):
                newest_regions[region_id] = _make_region(world, name, term, region)
    return dict(sorted(newest_regions.items()))


def _make_region(run: RunContext, name: str, term: int, region: Mapping[str, Any]) -> Region:
    nodes = run.client_nodes
    stores = [store for _, store, role in region.get("peers", ()) if role == "voter"]
    return Region(
        id=int(region["id"]),
        leader=name,
        term=term,
        epoch=tuple(region.get("epoch", (0, 0))),
        start=bytes.fromhex(region.get("start", "")),
        end=bytes.fromhex(region.get("end", "")),
        peers=tuple(nodes[store - 1] for store in stores) or nodes,
    )


async def written_keys(run: RunContext, region: Region) -> tuple[bytes, ...]:
    """Return the recently written keys at which the region can be split, encoded and sorted."""
    node = run.testbed.node(region.leader)
    try:
        response = await node.control(
            "written", {"region": region.id}, timeout_s=REPLY_TIMEOUT_S
        )
    # Or the system does not track written keys
    except (ConnectionError, TimeoutError, ValueError):
        return ()
    return tuple(filter(region.can_split_at, map(bytes.fromhex, response.get("keys", ()))))


async def members(world: RunContext) -> Mapping[str, Mapping[str, Any]]:
    """Return the status of each placement driver member, by node."""
    statuses = await ask_all(world, "status")
    return {name: status["member"] for name, status in statuses.items() if "member" in status}


def pd_leader(statuses: Mapping[str, Mapping[str, Any]]) -> str | None:
    """Return the placement driver's leader with the newest term, or None if there is none.

    >>> pd_leader({"n1": {"role": "leader", "term": 2}, "n2": {"role": "leader", "term": 3}})
    'n2'
    """
    leaders = [(m.get("term", 0), n) for n, m in statuses.items() if m.get("role") == "leader"]
    return max(leaders)[1] if leaders else None


async def stores(run: RunContext) -> Mapping[str, Mapping[str, Any]]:
    """Return the placement driver leader's report on each store, by node."""
    statuses = await members(run)
    leader = statuses.get(pd_leader(statuses) or "", {})
    reports: Mapping[str, Mapping[str, Any]] = leader.get("cluster", {}).get("stores", {})
    return {report["node"]: report for report in reports.values()}


def missing_pd(spec: TestSpec) -> str | None:
    """Return an error text if the test has no placement driver, or None if it has one."""
    if has_pd(spec):
        return None
    return (
        f"needs a placement driver, which {spec.system} does not start by default for the "
        f"workload {spec.workload!r}. Add one with --option pd=beside"
    )


class MinitikvFaults(SystemFaults):
    """Adds the placement driver roles: ``pd-leader``, ``pd`` (any member) and ``pds`` (all)."""

    roles = ("pd-leader", "pd", "pds")
    shapes: ClassVar[Mapping[str, str]] = {
        "isolate-pd-leader": "pd-leader",
        "isolate-pds": "pds",
    }
    wave_faults = ("transfer", "split", "merge", "move-peer")
    sampled_faults = (
        *SystemFaults.sampled_faults,
        "client-pause",
        "client-drop",
        "gc",
        "pd-transfer",
    )
    hunt_weights: ClassVar[Mapping[str, int]] = {
        "transfer": 2,
        "merge": 8,
        "split": 6,
        "move-peer": 6,
        "change-members": 8,
        "unplanned-change": 8,
        "resize": 24,  # few runs have the spare store that it needs
        "add-store": 4,
        "remove-store": 2,
        "replace-store": 2,
    }
    election_moment = "raft-elected"

    def missing(self, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if "pd-transfer-leader" not in instruments_of(system).admin_actions:
            return f"needs a placement driver, which {spec.system} does not have"
        return missing_pd(spec)

    def unsuitable(self, spec: TestSpec) -> Collection[str]:
        """Exclude store replacement with under three replicas, and leader transfers with one."""
        replicas = PdOptions.given(spec).replicas
        if replicas == 1:
            return ("replace-store", "transfer", "shuffle-leaders", "evict-leader")
        return ("replace-store",) if replicas == 2 else ()

    def hunt_shapes(self, spec: TestSpec) -> Sequence[str]:
        with_pd = ("isolate-pd-leader,isolate-pds,isolate-leader",) if has_pd(spec) else ()
        return (*with_pd, "next-leader") if spec.is_simulated else with_pd

    def must_recover(self, spec: TestSpec) -> bool:
        """Return False if regions merge up to their split size: a slow store may never catch up."""
        split_keys = StoreOptions.given(spec).split_keys
        return split_keys is None or (PdOptions.given(spec).merge_keys or 0) < split_keys

    def is_busy(self, status: Mapping[str, Any]) -> bool:
        """Whether a node is in an election, a leader transfer, a merge or a membership change.

        >>> MinitikvFaults().is_busy({"regions": {"1": {"role": "leader", "transferee": "n2"}}})
        True
        >>> MinitikvFaults().is_busy({"role": "leader"})
        False
        """
        states = [status, status.get("member", {}), *status.get("regions", {}).values()]
        return any(map(super().is_busy, states)) or any(
            state.get(key) for state in states for key in ("transferee", "merging", "outgoing")
        )

    def is_calm(self, statuses: Iterable[Mapping[str, Any]]) -> bool:
        """Whether every region has a leader."""
        roles = [
            (number, region.get("role"))
            for status in statuses
            for number, region in status.get("regions", {}).items()
        ]
        return {number for number, _ in roles} == {n for n, role in roles if role == "leader"}

    async def nodes_in_use(self, run: RunContext) -> Sequence[str]:
        return sorted({region.leader for region in (await regions(run)).values()})

    async def resolve(self, run: RunContext, injection: Injection) -> None:
        """Resolve the placement driver roles. If no leader is known, use any of its members."""
        await super().resolve(run, injection)
        shape = str(injection.parameters.get("shape", ""))
        targets = injection.targets or ((self.shapes[shape],) if shape in self.shapes else ())
        if not any(target in self.roles for target in targets):
            return
        statuses = await members(run)
        pd_nodes = [name for name in run.spec.nodes if name not in run.client_nodes]
        # Members may also run on store nodes, which can be detected only from their status.
        member_nodes = pd_nodes or sorted(statuses)
        # Fall back to a store if there is no member or none responds.
        stream = run.random.stream("pd-leader", injection.id)
        member = stream.choice(member_nodes or list(run.client_nodes))
        reported = [leader] if (leader := pd_leader(statuses)) else []
        leaders = leaders_for_roles(run, reported, "pd")
        nodes = {
            "pd-leader": list(leaders[:1]) or [member],
            "pd": [member],
            "pds": member_nodes or [member],
        }
        if "pd-leader" in targets and is_fallback(leaders, reported):
            record_fallback(run, injection, "pd-leader", nodes["pd-leader"], leaders)
        injection.targets = tuple(
            dict.fromkeys(node for target in targets for node in nodes.get(target, [target]))
        )


SYSTEM_FAULTS = {"minitikv": MinitikvFaults()}
