"""The targets of faults: node names, and roles that are resolved when the fault starts.

The leader is not known in advance, so a schedule can name a role such as ``leader`` or
``minority``. Random targets depend only on the run's seed and the fault's id, so a replayed fault
affects the same nodes.

While no node reports being the leader, a role refers to the last known one, or else to a random node.
Either is recorded as a ``Fallback``. A simulation always takes a random node, so that its seed keeps
its history.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from typing import Any, ClassVar

from splitbrain.contracts.fault import Injection
from splitbrain.contracts.known_leaders import Fallback
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.test import RunContext
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, Unsupported

ROLES = (
    "leader",
    "follower",
    "one",
    "minority",
    "minority-third",
    "majority",
    "all",
    "store",
    "stores",
    "busy",
)
"""The roles that every system has.

``minority`` leaves a quorum intact. ``minority-third`` is fewer than a third of the nodes, like a
Byzantine minority. ``store`` is one node that serves clients, and ``stores`` is all such nodes.
``busy`` is a node in the middle of a change, such as an election. If no node becomes busy within a
short time, the leader is used.
"""

LEAST_NODES: Mapping[str, int] = {"follower": 2, "minority-third": 4}
"""The minimum number of nodes for each role that has one."""

REPLY_TIMEOUT_S = 0.5
"""How long a fault waits for a response from a node's control socket."""

LEADER_ROLES = frozenset({"leader", "follower", "busy"})
"""The roles that depend on which node is the leader."""

_STORE_ROLES = frozenset({"leader", "follower", "store", "stores", "busy"})
_BUSY_WAIT_T, _BUSY_POLLS = 2.4, 48
"""How many election timeouts to wait for a busy node, and how many times to poll."""
_CALM_FRACTION = 0.5
"""The fraction of that time after which the wait ends early if the cluster is calm."""


async def current_leaders(run: RunContext, injection: Injection) -> Sequence[str]:
    """Return the leaders, or nothing if a fault must strike at an event and does not need them.

    Finding the leader takes time, especially if it is being held at a disk call.
    """
    if "event" in injection.parameters and LEADER_ROLES.isdisjoint(injection.targets):
        return ()
    reported = await run.running.primaries()
    leaders_for_roles(run, reported)  # a later fault may need them
    return reported


def leaders_for_roles(
    run: RunContext, reported: Sequence[str], group: Hashable = None
) -> Sequence[str]:
    """Return the leaders to which roles refer, given the nodes that now report being one."""
    known = run.known_leaders.update(group or run.spec.nodes, reported, run.testbed)
    is_reported_enough = reported and run.running.has_leader_per_shard
    return reported if run.spec.is_simulated or is_reported_enough else known


def is_fallback(leaders: Sequence[str], reported: Sequence[str]) -> bool:
    """Whether the newest of ``leaders`` is unknown, or does not itself report being one."""
    return not leaders or leaders[0] not in reported


def record_fallback(
    run: RunContext,
    injection: Injection,
    role: str,
    nodes: Iterable[str],
    leaders: Sequence[str],
) -> None:
    """Record the nodes that got a role while ``is_fallback`` was true."""
    fallback = Fallback(role=role, nodes=tuple(nodes), last_leader="".join(leaders[:1]))
    run.known_leaders.fallbacks[injection.id] = fallback


def resolve_roles(
    run: RunContext,
    injection: Injection,
    primaries: Sequence[str],
    *,
    exclude: Iterable[str] = (),
) -> tuple[str, ...]:
    """Resolve targets to node names, for example ("minority",) to ("n2", "n4").

    Raises:
        HarnessError: a target is neither a node nor a role, or no node has the role.
    """
    # A spare node that has never run cannot be a target.
    started_nodes = [n for n in run.spec.nodes if run.testbed.node(n).state().status != "new"]
    nodes = [name for name in started_nodes if name not in set(exclude)]
    stream = run.random.stream("nemesis-targets", injection.id)
    target_names: list[str] = []
    for target in injection.targets or ("one",):
        if target in run.spec.nodes:
            target_names.append(target)
        elif target in ROLES:
            stores = [name for name in nodes if name in run.client_nodes]
            candidates = stores if target in _STORE_ROLES else nodes
            leaders = leaders_for_roles(run, primaries) if target in LEADER_ROLES else ()
            if target == "follower" and run.running.has_leader_per_shard:
                candidates = [name for name in candidates if name not in leaders]
            chosen = _nodes_with_role(target, candidates, len(started_nodes), leaders, stream)
            if target in LEADER_ROLES and len(stores) > 1 and is_fallback(leaders, primaries):
                record_fallback(run, injection, target, chosen, leaders)
            target_names += chosen
        else:
            names = ", ".join([*run.spec.nodes, *ROLES])
            raise HarnessError(
                f"fault {injection.fault}: unknown target {target!r}. Valid targets: {names}"
            )
    if not target_names and injection.targets:
        raise HarnessError(
            f"fault {injection.fault}: no node has the role "
            f"{' or '.join(injection.targets)}. Use a node name or another role, or increase "
            "--nodes"
        )
    return tuple(dict.fromkeys(target_names))


def _nodes_with_role(
    role: str, nodes: list[str], total: int, primaries: Sequence[str], stream: Stream
) -> list[str]:
    """Choose the ``nodes`` that fill a role, in a testbed of ``total`` nodes."""
    if role in ("all", "stores"):
        return nodes
    if role in ("leader", "busy"):  # no node became busy in time
        return [primaries[0] if primaries else stream.choice(nodes)]
    if role in ("one", "store", "follower"):
        candidates = [name for name in nodes if role != "follower" or name not in primaries[:1]]
        return [stream.choice(candidates)] if candidates else []
    if role == "majority":
        count = total // 2 + 1
    elif role == "minority":
        count = stream.randint(1, max(1, (total - 1) // 2))
    else:
        count = stream.randint(1, (total - 1) // 3) if total >= LEAST_NODES[role] else 0
    return sorted(stream.sample(nodes, min(count, len(nodes))), key=nodes.index)


async def ask_all(world: RunContext, verb: str) -> Mapping[str, Mapping[str, Any]]:
    """Send a control request to all running nodes, and return the responses by node."""

    async def query(name: str) -> Mapping[str, Any]:
        node = world.testbed.node(name)
        if node.state().status != "running":
            return {}
        try:
            return await node.control(verb, {}, timeout_s=REPLY_TIMEOUT_S)
        except (ConnectionError, TimeoutError, ValueError):
            return {}

    names = world.spec.nodes
    responses = await asyncio.gather(*map(query, names))
    return {name: response for name, response in zip(names, responses, strict=True) if response}


class SystemFaults:
    """System-specific roles, partition shapes and fault preferences.

    A bundled system can register a subclass in a ``SYSTEM_FAULTS`` table next to its faults.

    Attributes:
        roles: additional roles, which ``resolve`` replaces with nodes.
        shapes: additional partition shapes, each mapped to the role that it isolates.
        wave_faults: the faults that ``--nemesis all`` adds when it uses waves.
        sampled_faults: further faults for waves, of which the seed selects a few.
        hunt_weights: the relative weights with which a hunt draws system-specific faults.
        election_moment: the trigger point that a node reaches when it wins an election.
    """

    roles: ClassVar[tuple[str, ...]] = ()
    shapes: ClassVar[Mapping[str, str]] = {}
    wave_faults: ClassVar[tuple[str, ...]] = ()
    sampled_faults: ClassVar[tuple[str, ...]] = ("client-net",)
    hunt_weights: ClassVar[Mapping[str, int]] = {}
    election_moment: ClassVar[str] = ""

    def missing(self, spec: TestSpec, system: SystemUnderTest) -> str | None:
        """Return why the test cannot use ``roles`` and ``shapes``, to follow their name, or None."""
        return None

    def unsuitable(self, spec: TestSpec) -> Collection[str]:
        """Return the faults that a hunt excludes even though the test supports them."""
        return ()

    def hunt_shapes(self, spec: TestSpec) -> Sequence[str]:
        """Return additional values of the ``shapes`` option for a hunt to draw from."""
        return ()

    def must_recover(self, spec: TestSpec) -> bool:
        """Whether a hunt may require all replicas to catch up after the last fault."""
        return True

    def is_busy(self, status: Mapping[str, Any]) -> bool:
        """Whether the node that reports this status has the role ``busy``."""
        return status.get("role") in ("pre_candidate", "candidate")

    def is_calm(self, statuses: Iterable[Mapping[str, Any]]) -> bool:
        """Whether no node is about to become busy."""
        return True

    def named_nodes(self, spec: TestSpec, name: str) -> Sequence[str]:
        """Return the nodes for which a name stands in a sequence."""
        return (name,)

    def services_by_node(self, spec: TestSpec) -> Mapping[str, str]:
        """Return the service of each node, if the system is a stack."""
        return {}

    def spared_nodes(self, spec: TestSpec) -> Collection[str]:
        """Return the nodes that no fault may target."""
        return ()

    def trigger_nodes(self, spec: TestSpec, injection: Injection) -> Sequence[str]:
        """Return the nodes whose events may trigger a fault."""
        return spec.nodes

    async def nodes_in_use(self, run: RunContext) -> Sequence[str]:
        """Return the nodes that clients are currently using, or nothing if that is unknown."""
        return ()

    async def resolve(self, run: RunContext, injection: Injection) -> None:
        """Resolve the roles that depend on the status of the nodes."""
        if "busy" in injection.targets:
            node = await self._wait_for_busy_node(run, injection.id)
            node = node or await _leader_or_running_node(run, injection)
            injection.targets = tuple(
                node if name == "busy" else name for name in injection.targets
            )

    async def _wait_for_busy_node(self, run: RunContext, id_: str) -> str | None:
        for poll in range(_BUSY_POLLS):
            try:
                statuses = await ask_all(run, "status")
            except Unsupported:
                return None
            if poll > _CALM_FRACTION * _BUSY_POLLS and self.is_calm(statuses.values()):
                return None
            busy_nodes = [name for name, status in statuses.items() if self.is_busy(status)]
            if busy_nodes:
                return run.random.stream("busy", id_).choice(busy_nodes)
            if not statuses:
                return None  # this system's nodes do not report their state
            await asyncio.sleep(_BUSY_WAIT_T * run.election_s / _BUSY_POLLS)
        return None


async def _leader_or_running_node(run: RunContext, injection: Injection) -> str:
    """Return the leader if it is running, or else a random node, preferably a running one."""
    running = [
        name for name in run.client_nodes if run.testbed.node(name).state().status == "running"
    ]
    leaders = [name for name in await run.running.primaries() if name in running]
    if leaders:
        return leaders[0]
    node = run.random.stream("alive", injection.id).choice(running or list(run.client_nodes))
    if len(run.client_nodes) > 1:
        record_fallback(run, injection, "busy", [node], ())
    return node


async def follow_leader(run: RunContext, injection: Injection) -> None:
    """Swap the leader recorded in a replayed fault with the current leader.

    Otherwise a partition that isolated the leader in the original run could isolate a follower in
    the replay.
    """
    recorded_leader = injection.parameters.get("leader")
    if recorded_leader in run.spec.nodes:
        leaders = leaders_for_roles(run, await run.running.primaries())
        leader = next(iter(leaders), recorded_leader)
        injection.targets = tuple(exchange_names(injection.targets, recorded_leader, leader))
        injection.parameters = exchange_names(injection.parameters, recorded_leader, leader)


def exchange_names(value: Any, name: str, other: str) -> Any:
    """Swap two names everywhere in ``value``, including in mapping keys.

    >>> exchange_names({"cut": [["n1", "n2"]], "leader": "n1"}, "n1", "n3")
    {'cut': [['n3', 'n2']], 'leader': 'n3'}
    """
    if isinstance(value, str):
        return {name: other, other: name}.get(value, value)
    if isinstance(value, Mapping):
        return {
            exchange_names(k, name, other): exchange_names(v, name, other)
            for k, v in value.items()
        }
    if isinstance(value, list | tuple):
        return [exchange_names(item, name, other) for item in value]
    return value
