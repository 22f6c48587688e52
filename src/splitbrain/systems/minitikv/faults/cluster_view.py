"""What the nodes of a cluster report about its regions and its placement driver.

Nodes are queried through their control sockets, never through the system's ``admin``, which some faults
use.  So an admin action without effect cannot look effective here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from splitbrain.contracts.test import World
from splitbrain.errors import Unsupported
from splitbrain.nemesis.base import Act

_PD_ROLES = frozenset({"pd-leader", "pd", "pds"})
"""The leader of the placement driver, one of its members, and all of them."""

_PD_SHAPES = {"isolate-pd-leader": "pd-leader", "isolate-pds": "pds"}
"""Partition shapes that isolate these nodes."""

PD_NAMES = _PD_ROLES | _PD_SHAPES.keys()
"""Targets and shapes that need a placement driver."""

_REPLY_TIMEOUT_S = 0.5

_BUSY_WAIT_T, _BUSY_POLLS = 2.4, 48
"""How many election timeouts to wait for a busy node, and how often to poll..."""
_CALM_SHARE = 0.5
"""... and for which share of that time, if every region has a leader."""

_CANDIDATE_ROLES = frozenset({"pre_candidate", "candidate"})


class Region(msgspec.Struct, frozen=True, kw_only=True):
    """One region as its leader reports it.

    Attributes:
        leader: the leader with the newest term.
        epoch: versions of the peers and of the range.
        start: the first key, as stored.
        end: the first key after the region; empty: there is none.
        peers: the nodes that have a voter.
    """

    id: int
    leader: str
    term: int
    epoch: tuple[int, int]
    start: bytes
    end: bytes
    peers: tuple[str, ...]


async def ask_all(world: World, verb: str) -> Mapping[str, Mapping[str, Any]]:
    """The replies of all running nodes that reply, by node."""

    async def ask(name: str) -> Mapping[str, Any]:
        node = world.testbed.node(name)
        if node.state().status != "running":
            return {}
        try:
            return await node.control(verb, {}, timeout_s=_REPLY_TIMEOUT_S)
        except (ConnectionError, TimeoutError, ValueError):
            return {}

    names = world.spec.nodes
    answers = await asyncio.gather(*map(ask, names))
    return {name: answer for name, answer in zip(names, answers, strict=True) if answer}


async def regions(world: World) -> Mapping[int, Region]:
    """All regions that have a leader, by id."""
    statuses, region_reports = await ask_all(world, "status"), await ask_all(world, "regions")
    newest_regions: dict[int, Region] = {}
    for name, report in region_reports.items():
        region_states = statuses.get(name, {}).get("regions", {})
        for region in report["regions"]:
            region_id = int(region["id"])
            term = int(region_states.get(str(region_id), {}).get("term", 0))
            newest_region = newest_regions.get(region_id)
            if region["role"] == "leader" and (
                newest_region is None or newest_region.term < term
            ):
                newest_regions[region_id] = _make_region(world, name, term, region)
    return dict(sorted(newest_regions.items()))


def _make_region(world: World, name: str, term: int, region: Mapping[str, Any]) -> Region:
    nodes = world.client_nodes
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


async def written_keys(world: World, region: Region) -> tuple[bytes, ...]:
    """The most recently written keys at which the region can be split, as stored, in order."""
    node = world.testbed.node(region.leader)
    try:
        answer = await node.control(
            "written", {"region": region.id}, timeout_s=_REPLY_TIMEOUT_S
        )
    except (ConnectionError, TimeoutError, ValueError):  # also where a system cannot tell
        return ()
    keys = map(bytes.fromhex, answer.get("keys", ()))
    return tuple(
        key for key in keys if region.start < key and (not region.end or key < region.end)
    )


async def members(world: World) -> Mapping[str, Mapping[str, Any]]:
    """The status of each member of the placement driver, by node."""
    statuses = await ask_all(world, "status")
    return {name: status["member"] for name, status in statuses.items() if "member" in status}


def pd_leader(statuses: Mapping[str, Mapping[str, Any]]) -> str | None:
    """The leader of the placement driver with the newest term; None: there is none.

    >>> pd_leader({"n1": {"role": "leader", "term": 2}, "n2": {"role": "leader", "term": 3}})
    'n2'
    """
    leaders = [(m.get("term", 0), n) for n, m in statuses.items() if m.get("role") == "leader"]
    return max(leaders)[1] if leaders else None


async def stores(world: World) -> Mapping[str, Mapping[str, Any]]:
    """What the leader of the placement driver reports about each store, by node."""
    statuses = await members(world)
    leader = statuses.get(pd_leader(statuses) or "", {})
    reports: Mapping[str, Mapping[str, Any]] = leader.get("cluster", {}).get("stores", {})
    return {report["node"]: report for report in reports.values()}


def is_in_transition(status: Mapping[str, Any]) -> bool:
    """Whether a node is in the middle of an election, a leader transfer, a merge or a change of peers.

    >>> is_in_transition({"regions": {"1": {"role": "leader", "transferee": "n2"}}})
    True
    >>> is_in_transition({"role": "leader"})
    False
    """
    states = [status, status.get("member", {}), *status.get("regions", {}).values()]
    return any(
        state.get("role") in _CANDIDATE_ROLES
        or any(state.get(name) for name in ("transferee", "merging", "outgoing"))
        for state in states
    )


def _all_regions_led(statuses: Iterable[Mapping[str, Any]]) -> bool:
    """Whether every region has a leader."""
    roles = [
        (number, region.get("role"))
        for status in statuses
        for number, region in status.get("regions", {}).items()
    ]
    return {number for number, _ in roles} == {n for n, role in roles if role == "leader"}


async def _wait_for_busy_node(world: World, act: Act) -> str | None:
    """Wait for a node for which ``is_in_transition`` is true; None: there was none in time."""
    for poll in range(_BUSY_POLLS):
        try:
            statuses = await ask_all(world, "status")
        except Unsupported:
            return None
        if poll > _CALM_SHARE * _BUSY_POLLS and _all_regions_led(statuses.values()):
            return None
        busy_nodes = [name for name, status in statuses.items() if is_in_transition(status)]
        if busy_nodes:
            return world.random.stream("busy", act.id).choice(busy_nodes)
        if not statuses:
            return None  # this system's nodes do not report their state
        await asyncio.sleep(_BUSY_WAIT_T * world.election_s / _BUSY_POLLS)
    return None


async def _leader_or_running_node(world: World, act: Act) -> str:
    """The leader if it runs, else a random running node, else any node."""
    running = [
        name
        for name in world.client_nodes
        if world.testbed.node(name).state().status == "running"
    ]
    leaders = [name for name in await world.running.primaries() if name in running]
    if leaders:
        return leaders[0]
    return world.random.stream("alive", act.id).choice(running or list(world.client_nodes))


async def resolve_cluster_roles(world: World, act: Act) -> Act:
    """The act with the roles ``busy``, ``pd-leader``, ``pd`` and ``pds`` replaced by nodes.

    If the placement driver has no leader, any of its members is chosen; if no node is busy, the leader.
    """
    if "busy" in act.targets:
        node = await _wait_for_busy_node(world, act) or await _leader_or_running_node(
            world, act
        )
        targets = tuple(node if name == "busy" else name for name in act.targets)
        act = msgspec.structs.replace(act, targets=targets)
    shape = str(act.parameters.get("shape", ""))
    targets = act.targets or ((_PD_SHAPES[shape],) if shape in _PD_SHAPES else ())
    if not act.start or _PD_ROLES.isdisjoint(targets):
        return act
    statuses = await members(world)
    pd_nodes = [name for name in world.spec.nodes if name not in world.client_nodes]
    # Members may also run on stores, which only their status shows.
    member_nodes = pd_nodes or sorted(statuses)
    stream = world.random.stream("pd-leader", act.id)
    # If no member replies, or there is none, a store is chosen.
    member = stream.choice(member_nodes or list(world.client_nodes))
    resolved_targets: list[str] = []
    for target in targets:
        if target == "pds":
            resolved_targets += member_nodes or [member]
        elif target == "pd":
            resolved_targets.append(member)
        else:
            resolved_targets.append(
                (pd_leader(statuses) or member) if target == "pd-leader" else target
            )
    return msgspec.structs.replace(act, targets=tuple(dict.fromkeys(resolved_targets)))
