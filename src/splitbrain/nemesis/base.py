"""What all families of faults share: the values of their operations, targets and proofs.

A family of your own needs no base class.  It can be any object that has the members of :class:`Family`
and is made from a ``World``; see :mod:`splitbrain.nemesis.packages`.

Each operation carries {"id", "fault", "targets", "parameters"}.  A generator does not know which
node is the leader, so it may name a *role* (``leader``, ``one``, ``minority`` ...).  The family
resolves the role when the fault starts, and the completion carries the node names.  Random targets
depend only on the run's seed and the operation's id, so a replayed fault hits the same nodes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from splitbrain.contracts.fault import Cut, Fault, Proof
from splitbrain.contracts.test import World
from splitbrain.contracts.testbed import Net
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError
from splitbrain.history.op import Op
from splitbrain.nemesis.ledger import HOLDS, Harm, Ledger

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
    "pd-leader",
    "pd",
    "pds",
    "busy",
)
"""Targets that are resolved when the fault starts.

``minority`` leaves a quorum; ``minority-third`` is less than a third, like a Byzantine minority.
``store`` is a node that serves clients, ``stores`` are all of them.  ``pd-leader`` is the leader of
the placement driver, ``pd`` one of its members, ``pds`` are all of them.  ``busy`` is a node in the
middle of an election, a leader transfer, a merge or a change of peers; if none appears within a
short time, it is the leader (see ``cluster_view.resolve_cluster_roles``).
"""

_STORE_ROLES = frozenset({"leader", "follower", "store", "stores", "busy"})

LEAST_NODES: Mapping[str, int] = {"follower": 2, "minority-third": 4}
"""Roles that need at least this many nodes."""


class Draft(msgspec.Struct, frozen=True, kw_only=True):
    """A planned fault, drawn by a family for the schedule.

    Attributes:
        fault: such as ``partition`` or ``clock-jump``; the operations are start-/stop-<fault>.
        targets: node names or roles.
        parameters: what else the fault needs.
        lasting: False for a one-shot fault, which is over as soon as it has happened and has no stop.
        aimed: ``--option targets`` does not replace the targets, because they are part of the fault.
    """

    fault: str
    targets: tuple[str, ...] = ()
    parameters: Mapping[str, Any] = {}
    lasting: bool = True
    aimed: bool = False


class Act(msgspec.Struct, frozen=True, kw_only=True):
    """One nemesis operation, unpacked from its Op.

    Attributes:
        id: joins a start and its stop.
        start: True for start-<fault>.
        targets: for a start, node names or roles; for a stop, the nodes that the start hit.
    """

    id: str
    fault: str
    start: bool
    targets: tuple[str, ...]
    parameters: Mapping[str, Any]


Outcome = tuple[tuple[str, ...], Mapping[str, Any], Sequence[Proof]]
"""Resolved targets, resolved parameters, proofs."""


class Family(Protocol):
    """One family of faults acting on one running system.

    A family with one-shot faults names them in ``one_shot``, another frozenset.

    ``start`` and ``stop`` return the nodes that were hit, the parameters by which the fault can be
    repeated, and its proofs: observations that do not come from the code that injected the fault.
    """

    faults: frozenset[str]
    """Its faults, by name: it handles start-<fault> and, unless the fault is one-shot, stop-<fault>."""

    def kinds(self, name: str) -> frozenset[Fault]:
        """The kinds of faults that the package ``name`` injects; each must be proven to take effect."""

    def draft(self, name: str, stream: Stream) -> Draft:
        """Draw the next fault of the package ``name``."""

    async def start(self, act: Act) -> Outcome:
        """Apply the fault and observe it."""

    async def stop(self, act: Act) -> Outcome:
        """Undo the fault and observe that it is gone."""

    async def heal(self) -> Outcome:
        """Undo every fault of this family that may still be in force."""


MakeFamily = Callable[[World], Family]
"""Makes a family once the system runs; usually its class."""


def resolve_targets(
    world: World, act: Act, primaries: Sequence[str], *, exclude: Iterable[str] = ()
) -> tuple[str, ...]:
    """Node names for an act's targets, drawn by the act's id where a role leaves a choice.

    A role in targets, such as ("minority",), becomes names such as ("n2", "n4").

    Raises:
        HarnessError: a target is neither a node nor a role, or no node has that role.
    """
    # A spare node that has never run cannot be a target.
    started_nodes = [
        n for n in world.spec.nodes if world.testbed.node(n).state().status != "new"
    ]
    nodes = [name for name in started_nodes if name not in set(exclude)]
    stream = world.random.stream("nemesis-targets", act.id)
    target_names: list[str] = []
    for target in act.targets or ("one",):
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
            raise HarnessError(f"fault {act.fault}: unknown target {target!r}; known: {names}")
    if not target_names and act.targets:
        raise HarnessError(
            f"fault {act.fault}: no node is {' or '.join(act.targets)} here; "
            "name a node, another role, or raise --nodes"
        )
    return tuple(dict.fromkeys(target_names))


def _nodes_with_role(
    role: str, nodes: list[str], total: int, primaries: Sequence[str], stream: Stream
) -> list[str]:
    """Those of ``nodes`` that have the role, in a testbed of ``total`` nodes."""
    if role in ("all", "stores"):
        return nodes
    if role in ("pd-leader", "pd", "pds"):  # no member of the placement driver answered
        return []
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


def down(world: World, node: str, ledger: Ledger | None = None) -> str | None:
    """The fault that keeps ``node`` dead or paused, so that it cannot be observed; None if it runs.

    ``node-crash`` if the node exited by itself, unless a disk fault made it exit.
    """
    status = world.testbed.node(node).state().status
    cause = {"killed": "kill", "paused": "pause", "exited": "node-crash", "new": "kill"}.get(
        status
    )
    if cause == "kill" and ledger is not None:
        return ledger.disturbance((node,), HOLDS & ~Harm.PAUSED) or cause
    if cause == "node-crash" and ledger is not None:
        return ledger.disturbance((node,), Harm.FAILING) or cause
    return cause


def mask(
    world: World,
    target: str,
    nodes: Iterable[str],
    effective: bool | None,
    observed: str = "",
    ledger: Ledger | None = None,
    *,
    seen: str = "",
) -> Proof:
    """A proof, which is ``masked`` if another fault keeps one of ``nodes`` dead or paused.

    ``seen`` is the former name of ``observed``.
    """
    for node in nodes:
        cause = down(world, node, ledger)
        if cause is not None:
            return Proof(target=target, masked=cause, observed=f"{node} was held by {cause}")
    return Proof(target=target, effective=effective, observed=observed or seen)


UNDIALLED = "neither end ever dialled the other by its `links`"
"""Why a fault of a link has no effect."""


async def undialled(net: Net, links: Cut) -> Collection[tuple[str, str]]:
    """The links that no program uses; only substrates with proxies report any."""
    find_undialled = getattr(net, "undialled", None)
    return () if find_undialled is None else await find_undialled(links)


def unpack(op: Op) -> Act:
    """The act that a nemesis operation requests.

    Raises:
        HarnessError: the operation is neither a start nor a stop.
    """
    value = op.value if isinstance(op.value, Mapping) else {}
    verb, _, fault = op.f.partition("-")
    if verb not in ("start", "stop") or not fault:
        raise HarnessError(
            f"nemesis operation {op.f!r} is neither start-<fault> nor stop-<fault>"
        )
    return Act(
        id=str(value.get("id", op.f)),
        fault=fault,
        start=verb == "start",
        targets=tuple(value.get("targets") or ()),
        parameters=dict(value.get("parameters") or {}),
    )


def completion(op: Op, act: Act, outcome: Outcome) -> Op:
    """The nemesis operation's completion, with what was resolved and observed."""
    targets, parameters, proofs = outcome
    value = {
        "id": act.id,
        "fault": act.fault,
        "targets": list(targets),
        "parameters": dict(parameters),
        "proof": [msgspec.to_builtins(proof) for proof in proofs],
    }
    return Op(process=op.process, type="info", f=op.f, key=None, value=value)


async def gather_in_order(calls: Sequence[Awaitable[Any]]) -> list[Any]:
    """Await all concurrently and return the results in order; at the end raise the first exception."""
    import asyncio

    results = await asyncio.gather(*calls, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return list(results)
