"""A fault of your own in ten lines: ``splitbrain.fault`` makes it from three small functions.

    import splitbrain

    async def hurt(world, node):
        await world.testbed.clock.jump(node, -86_400_000)

    async def mend(world, node):
        await world.testbed.clock.reset(node)

    async def seen(world, node):
        look = await world.testbed.node(node).observe()
        return look.wall_ns is not None and look.base_wall_ns - look.wall_ns > 3_600_000_000_000

    NEMESES = {"yesterday": splitbrain.fault("yesterday", hurt, mend, seen)}

This module does the rest, in the same way for all such faults.  Targets are drawn and resolved.
``seen`` is called *before* and after, so an effect that was already there proves nothing.  Nodes that
another fault keeps dead or paused are skipped, and all remaining faults are mended at the end.

A node stays *harmed* from ``hurt`` until ``seen`` returns False.  Two applications of the fault may
overlap on one node; then it is mended when the last of them stops.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from splitbrain.contracts.fault import Fault, Proof
from splitbrain.contracts.test import World
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, whose
from splitbrain.harness.validate import is_permanent, short_repr
from splitbrain.nemesis import schedulable
from splitbrain.nemesis.base import (
    Act,
    Draft,
    Outcome,
    down,
    gather_in_order,
    mask,
    resolve_targets,
)
from splitbrain.nemesis.ledger import Ledger

Action = Callable[[World, str], Awaitable[Any]]
Observe = Callable[[World, str], Awaitable[bool]]

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_ROLES = ("leader", "leader", "one", "minority", "minority", "majority", "all")


def fault(name: str, hurt: Action, mend: Action, seen: Observe) -> CustomFault:
    """A fault of nodes that lasts until it is mended, for ``NEMESES`` in a ``--load`` file.

    Args:
        name: the operations are start-<name> and stop-<name>.
        hurt: async function of (world, node) that injects the fault; node is a name such as "n1".
        mend: async function of (world, node) that undoes it, and does nothing if there is none.
        seen: async function of (world, node): whether the fault can be observed on that node, by
            something other than ``hurt`` itself.  The fault is *effective* if this was False
            before and is True after.

    Raises:
        ValueError: the name is malformed, or a bundled fault has it.
        TypeError: a function cannot be called with (world, node).
    """
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not a valid name for a fault; write it like my-fault")
    if name in {*Fault, *schedulable()}:
        raise ValueError(f"{name!r} is the name of a bundled fault; choose another")
    for function_name, function in (("hurt", hurt), ("mend", mend), ("seen", seen)):
        if not _takes_world_and_node(function):
            raise TypeError(
                f"fault {name!r}: {function_name} must be an async function of (world, node), "
                f"was {short_repr(function)}"
            )
    return CustomFault(name, hurt, mend, seen)


def _takes_world_and_node(function: Any) -> bool:
    if not callable(function):
        return False
    try:
        signature = inspect.signature(function)
    except ValueError:  # functions in C may have none
        return True
    try:
        signature.bind(None, "n1")
    except TypeError:
        return False
    return True


class CustomFault(msgspec.Struct, frozen=True):
    """The result of ``fault``; call it with a ``World`` to make the fault's family."""

    name: str
    hurt: Action
    mend: Action
    seen: Observe

    @property
    def faults(self) -> frozenset[str]:
        return frozenset({self.name})

    def __call__(self, world: World, ledger: Ledger | None = None) -> CustomFamily:
        """The family, on a running system; ``ledger`` records all faults of the run."""
        return CustomFamily(world, self, ledger)


class CustomFamily:
    """start-<name> hurts the targets, stop-<name> mends them; each checks the effect by ``seen``."""

    faults: frozenset[str]

    def __init__(
        self, world: World, definition: CustomFault, ledger: Ledger | None = None
    ) -> None:
        self.faults = definition.faults
        self.definition = definition
        self._world = world
        self._ledger = ledger or Ledger()
        self._harmed: dict[str, bool] = {}
        """Harmed nodes, and whether ``seen`` was ever true on them; if not, a stop proves nothing."""

    def kinds(self, name: str) -> frozenset[Fault]:
        """None of the bundled kinds: the package itself must be proven to take effect."""
        return frozenset()

    def draft(self, name: str, stream: Stream) -> Draft:
        """A random role, most often the leader."""
        return Draft(fault=self.definition.name, targets=(stream.choice(_ROLES),))

    async def start(self, act: Act) -> Outcome:
        """Check the targets, hurt those that no other fault keeps dead or paused, and check again."""
        primaries = await self._world.running.primaries()
        names = resolve_targets(self._world, act, primaries)
        first_checks = await gather_in_order(
            [self._check_before(name, act.id) for name in names]
        )
        proof_by_node: dict[str, Proof] = {
            name: proof
            for name, (_, proof) in zip(names, first_checks, strict=True)
            if proof is not None
        }
        unheld_nodes = [
            name for name, (free, _) in zip(names, first_checks, strict=True) if free
        ]
        for name in unheld_nodes:
            self._harmed.setdefault(name, False)
        harmed_nodes = [name for name in names if name in self._harmed]
        self._ledger.record_start(act.id, self.definition.name, nodes=harmed_nodes)
        await gather_in_order([self._call("hurt", name) for name in unheld_nodes])
        unproven_nodes = [name for name in names if name not in proof_by_node]
        proofs = await gather_in_order([self._check_after(name) for name in unproven_nodes])
        proof_by_node.update(zip(unproven_nodes, proofs, strict=True))
        parameters = dict(act.parameters)
        if primaries:
            parameters["leader"] = primaries[0]
        return names, parameters, [proof_by_node[name] for name in names]

    async def _check_before(self, node: str, id_: str) -> tuple[bool, Proof | None]:
        """Whether to hurt the node, and its proof, if that is already known."""
        other_id = self._other_application(node, id_)
        if other_id is not None:
            text = f"{other_id} holds it already"
            return False, Proof(target=node, masked=self.definition.name, observed=text)
        proof = self._masked(node, None, "")
        if proof.masked:
            return False, proof
        visible, words = await self._observe(node)
        if visible is False:
            return True, None
        text = "seen already before it was done" if visible else f"before it was done {words}"
        return True, self._masked(node, None, text)

    async def _check_after(self, node: str) -> Proof:
        visible, words = await self._observe(node)
        if visible:
            self._harmed[node] = True
        words = words or ("seen, and not before" if visible else "not seen after it was done")
        # The node ran before, and faults start one at a time.  So if it is dead or paused now, this
        # fault did that, and nothing masks it, unless the node crashed by itself.
        if down(self._world, node, self._ledger) == "node-crash":
            return self._masked(node, visible, words)
        return Proof(target=node, effective=visible, observed=words)

    async def stop(self, act: Act) -> Outcome:
        """Mend the nodes that no other application of this fault affects, and check the effect."""
        entries = self._ledger.active_entries(self.definition.name, id=act.id)
        affected_nodes = tuple(dict.fromkeys(node for entry in entries for node in entry.nodes))
        await self._ledger.end(act.fault, act.id)
        proofs = await gather_in_order(
            [self._stop_on_node(name, act.id) for name in affected_nodes]
        )
        # After a start that failed the targets may still be roles.
        target_nodes = [name for name in act.targets if name in self._world.spec.nodes]
        return tuple(target_nodes) or affected_nodes, act.parameters, proofs

    async def _stop_on_node(self, node: str, id_: str) -> Proof:
        other_id = self._other_application(node, id_)
        if other_id is not None:
            text = f"{other_id} still holds it"
            return Proof(target=node, masked=self.definition.name, observed=text)
        was_seen = self._harmed.get(node, False)
        try:
            visible, words = await self._mend(node)
        except HarnessError:
            raise
        except Exception as exc:
            proof = self._masked(node, None, _error_text("mend failed", exc))
            if proof.masked is None:
                raise
            self._ledger.heal_later(node, partial(self._mend_resumed, node))
            return proof
        if visible is False and not was_seen:
            return self._masked(
                node, None, "not seen after its mend, nor known to be before it"
            )
        words = words or ("still seen after its mend" if visible else "seen no more")
        return self._masked(node, None if visible is None else not visible, words)

    async def _mend_resumed(self, node: str) -> None:
        """Mend a node that was dead or paused, once it runs again; ``heal`` retries failures."""
        if self._other_application(node, "") is None and node in self._harmed:
            with suppress(Exception):
                await self._mend(node)

    async def heal(self) -> Outcome:
        """Mend every harmed node, even if one fails; then raise the first failure."""
        await gather_in_order([self._heal_node(name) for name in tuple(self._harmed)])
        return (), {}, ()

    async def _heal_node(self, node: str) -> None:
        visible, _ = await self._mend(node)
        if visible:
            raise RuntimeError(f"{self.definition.name} is still seen on {node} after its mend")

    async def _mend(self, node: str) -> tuple[bool | None, str]:
        """Mend the node; it stays harmed if that fails, or if the fault can still be observed."""
        await self._call("mend", node)
        visible, words = await self._observe(node)
        if not visible:
            self._harmed.pop(node, None)
        return visible, words

    def _other_application(self, node: str, id_: str) -> str | None:
        """The id of another application of this fault that affects the node, or None."""
        active_entries = self._ledger.active_entries(self.definition.name)
        return next(
            (entry.id for entry in active_entries if node in entry.nodes and entry.id != id_),
            None,
        )

    def _masked(self, node: str, effective: bool | None, observed: str) -> Proof:
        return mask(self._world, node, (node,), effective, observed, self._ledger)

    async def _observe(self, node: str) -> tuple[bool | None, str]:
        """The result of ``seen``; None, and why, if it failed."""
        try:
            answer = await self._call("seen", node)
        except HarnessError:
            raise
        except Exception as exc:  # a dead node does not answer, which proves nothing
            if is_permanent(exc):
                raise
            return None, _error_text("could not look", exc)
        if not isinstance(answer, bool):
            raise self._contract_error("seen", answer, node, "True or False is needed")
        return answer, ""

    async def _call(self, function_name: str, node: str) -> Any:
        function: Action = getattr(self.definition, function_name)
        answer: Any = function(self._world, node)
        if not hasattr(answer, "__await__"):
            expected = "a coroutine is needed; write it as async def"
            raise self._contract_error(function_name, answer, node, expected)
        return await answer

    def _contract_error(
        self, function_name: str, answer: Any, node: str, expected: str
    ) -> HarnessError:
        function = getattr(self.definition, function_name)
        return HarnessError(
            f"fault {self.definition.name!r} broke its contract: {function_name}={whose(function)} "
            f"gave {short_repr(answer)} for {node} where {expected}"
        )


def _error_text(description: str, exc: Exception) -> str:
    return " ".join(f"{description}: {type(exc).__name__}: {exc}".split()).removesuffix(":")
