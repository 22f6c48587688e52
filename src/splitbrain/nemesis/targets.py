"""The targets of faults: node names, and roles that are resolved when the fault starts.

A schedule does not know which node will lead, so it may name a role such as ``leader`` or ``minority``.
Random targets depend only on the run's seed and the fault's id, so a replayed fault hits the same
nodes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, ClassVar

from splitbrain.contracts.fault import Injection
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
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
"""The roles of every system.

``minority`` leaves a quorum; ``minority-third`` is less than a third, like a Byzantine minority.
``store`` is a node that serves clients, and ``stores`` are all of them.  ``busy`` is a node in the
middle of a change such as an election; if none appears within a short time, it is the leader.
"""

LEAST_NODES: Mapping[str, int] = {"follower": 2, "minority-third": 4}
"""Roles that need at least this many nodes."""

REPLY_TIMEOUT_S = 0.5
"""How long a fault waits for a response from a node's control socket."""

_STORE_ROLES = frozenset({"leader", "follower", "store", "stores", "busy"})
_BUSY_WAIT_T, _BUSY_POLLS = 2.4, 48
"""How many election timeouts to wait for a busy node, and how often to poll."""
_CALM_SHARE = 0.5
"""The share of that time after which the wait ends if the cluster is calm."""


def resolve_roles(
    world: RunContext,
    injection: Injection,
    primaries: Sequence[str],
    *,
    exclude: Iterable[str] = (),
) -> tuple[str, ...]:
    """The nodes that the targets stand for, such as ("n2", "n4") for ("minority",).

    Raises:
        HarnessError: a target is neither a node nor a role, or no node has that role.
    """
    # A spare node that has never run cannot be a target.
    started_nodes = [
        n for n in world.spec.nodes if world.testbed.node(n).state().status != "new"
    ]
    nodes = [name for name in started_nodes if name not in set(exclude)]
    stream = world.random.stream("nemesis-targets", injection.id)
    target_names: list[str] = []
    for target in injection.targets or ("one",):
        if target in world.spec.nodes:
            target_names.append(target)
        elif target in ROLES:
            stores = [name for name in nodes if name in world.client_nodes]
            candidates = stores if target in _STORE_ROLES else nodes
            target_names += _nodes_with_role(
                target, candidates, len(started_nodes), primaries, stream
            )
        else:
            names = ", ".join([*world.spec.nodes, *ROLES])
            raise HarnessError(
                f"fault {injection.fault}: unknown target {target!r}; known: {names}"
            )
    if not target_names and injection.targets:
        raise HarnessError(
            f"fault {injection.fault}: no node is {' or '.join(injection.targets)} here; "
            "name a node, another role, or raise --nodes"
        )
    return tuple(dict.fromkeys(target_names))


def _nodes_with_role(
    role: str, nodes: list[str], total: int, primaries: Sequence[str], stream: Stream
) -> list[str]:
    """Those of ``nodes`` that have the role, in a testbed of ``total`` nodes."""
    if role in ("all", "stores"):
        return nodes
    if role in ("leader", "busy"):  # no busy node appeared in time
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
    """The responses of the running nodes to a control request, by node."""

    async def ask(name: str) -> Mapping[str, Any]:
        node = world.testbed.node(name)
        if node.state().status != "running":
            return {}
        try:
            return await node.control(verb, {}, timeout_s=REPLY_TIMEOUT_S)
        except (ConnectionError, TimeoutError, ValueError):
            return {}

    names = world.spec.nodes
    answers = await asyncio.gather(*map(ask, names))
    return {name: answer for name, answer in zip(names, answers, strict=True) if answer}


class SystemFaults:
    """What the nemesis knows about the system under test, apart from its faults.

    A bundled system with more to offer lists a subclass in a table ``SYSTEM_FAULTS``, beside its
    faults.

    Attributes:
        roles: additional roles, which ``resolve`` replaces by nodes.
        shapes: additional shapes of partitions, each with the role that it isolates.
        wave_faults: the faults that ``--nemesis all`` adds when faults come in waves.
        sampled_faults: the faults of which it then adds a few, chosen by the seed.
        hunt_weights: how much more often than others a hunt draws some of the system's own faults.
        election_moment: the trigger point that a node reaches when it has won an election.
    """

    roles: ClassVar[tuple[str, ...]] = ()
    shapes: ClassVar[Mapping[str, str]] = {}
    wave_faults: ClassVar[tuple[str, ...]] = ()
    sampled_faults: ClassVar[tuple[str, ...]] = ("client-net",)
    hunt_weights: ClassVar[Mapping[str, int]] = {}
    election_moment: ClassVar[str] = ""

    def missing(self, spec: TestSpec, system: System) -> str | None:
        """Why a test cannot use ``roles`` and ``shapes``, as text that follows their name, or None."""
        return None

    def unsuitable(self, spec: TestSpec) -> Collection[str]:
        """The faults that a hunt leaves out, although the test could have them."""
        return ()

    def hunt_shapes(self, spec: TestSpec) -> Sequence[str]:
        """Additional values of the option ``shapes`` from which a hunt draws."""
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

    async def nodes_in_use(self, world: RunContext) -> Sequence[str]:
        """The nodes to which clients currently send their requests; empty if that is unknown."""
        return ()

    async def resolve(self, world: RunContext, injection: Injection) -> None:
        """Replace the roles that depend on the status of the nodes."""
        if "busy" in injection.targets:
            node = await self._wait_for_busy_node(world, injection.id)
            node = node or await _leader_or_running_node(world, injection.id)
            injection.targets = tuple(
                node if name == "busy" else name for name in injection.targets
            )

    async def _wait_for_busy_node(self, world: RunContext, id_: str) -> str | None:
        for poll in range(_BUSY_POLLS):
            try:
                statuses = await ask_all(world, "status")
            except Unsupported:
                return None
            if poll > _CALM_SHARE * _BUSY_POLLS and self.is_calm(statuses.values()):
                return None
            busy_nodes = [name for name, status in statuses.items() if self.is_busy(status)]
            if busy_nodes:
                return world.random.stream("busy", id_).choice(busy_nodes)
            if not statuses:
                return None  # this system's nodes do not report their state
            await asyncio.sleep(_BUSY_WAIT_T * world.election_s / _BUSY_POLLS)
        return None


async def _leader_or_running_node(world: RunContext, id_: str) -> str:
    """The leader if it runs, else a random running node, else any node."""
    running = [
        name
        for name in world.client_nodes
        if world.testbed.node(name).state().status == "running"
    ]
    leaders = [name for name in await world.running.primaries() if name in running]
    if leaders:
        return leaders[0]
    return world.random.stream("alive", id_).choice(running or list(world.client_nodes))


async def follow_leader(world: RunContext, injection: Injection) -> None:
    """Swap the leader that a replayed fault has recorded with the current one.

    Otherwise a partition that isolated the leader could isolate a follower in a later run.
    """
    recorded_leader = injection.parameters.get("leader")
    if recorded_leader in world.spec.nodes:
        leader = next(iter(await world.running.primaries()), recorded_leader)
        injection.targets = tuple(exchange_names(injection.targets, recorded_leader, leader))
        injection.parameters = exchange_names(injection.parameters, recorded_leader, leader)


def exchange_names(value: Any, name: str, other: str) -> Any:
    """``value`` with two names exchanged wherever they occur, also as keys.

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
