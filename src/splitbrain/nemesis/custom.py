"""``splitbrain.fault``: shorthand that makes a ``FaultInjector`` from three small functions.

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
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any

from splitbrain.checkers.bands import ONE_SHOT
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.test import RunContext
from splitbrain.errors import HarnessError, describe_origin
from splitbrain.harness.validate import is_permanent, short_repr
from splitbrain.nemesis.base import FaultContext, FaultInjector, gather_in_order

Action = Callable[[RunContext, str], Awaitable[Any]]
Observe = Callable[[RunContext, str], Awaitable[bool]]

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def fault(name: str, hurt: Action, mend: Action, seen: Observe) -> type[FaultInjector]:
    """A fault of nodes that lasts until it is mended, for ``NEMESES`` in a ``--load`` file.

    Args:
        name: the operations are start-<name> and stop-<name>.
        hurt: async function of (world, node) that injects the fault; node is a name such as "n1".
        mend: async function of (world, node) that undoes it, and does nothing if there is none.
        seen: async function of (world, node): whether the fault can be observed on that node, by
            something other than ``hurt`` itself.  The fault is *effective* if this was False
            before and is True after.

    Raises:
        ValueError: the name is malformed, or checkers recognize it as that of a bundled fault.
        TypeError: a function cannot be called with (world, node).
    """
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise ValueError(f"{name!r} is not a valid name for a fault; write it like my-fault")
    if name in {*Fault, *ONE_SHOT}:
        raise ValueError(f"{name!r} is the name of a bundled fault; choose another")
    functions = {"hurt": hurt, "mend": mend, "seen": seen}
    for function_name, function in functions.items():
        if not _takes_world_and_node(function):
            raise TypeError(
                f"fault {name!r}: {function_name} must be an async function of (world, node), "
                f"was {short_repr(function)}"
            )
    methods = {key: staticmethod(function) for key, function in functions.items()}
    attributes = {"name": name, "description": "a custom fault", "inner": methods["hurt"]}
    return type(name, (FunctionFault,), attributes | methods)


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


class FunctionFault(FaultInjector):
    """The base of the classes that ``fault`` returns."""

    hurt: Action
    mend: Action
    seen: Observe
    inner: Action
    """The function whose file and line identify the fault in error messages."""

    def __new__(cls, context: Any = None, *arguments: Any, **keywords: Any) -> Any:
        """Old programs call the class with a ``RunContext``; ``_compat`` then makes a family of it."""
        if isinstance(context, FaultContext):
            return super().__new__(cls)
        family_type = import_module("splitbrain._compat.faults").OwnFamily
        return family_type(keywords.pop("world", context), cls, *arguments, **keywords)

    def __init__(self, context: FaultContext) -> None:
        super().__init__(context)
        self._harmed: dict[str, bool] = {}
        """Harmed nodes, and whether ``seen`` was ever true on them; if not, a stop proves nothing."""

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Check the targets, hurt those that no other fault keeps dead or paused, and check again."""
        names = await self.resolve_targets(injection, record_leader=True)
        first_checks = await gather_in_order(
            [self._check_before(name, injection.id) for name in names]
        )
        proof_by_node: dict[str, Proof] = {}
        unheld_nodes = []
        for name, (is_free, proof) in zip(names, first_checks, strict=True):
            if proof is not None:
                proof_by_node[name] = proof
            if is_free:
                unheld_nodes.append(name)
                self._harmed.setdefault(name, False)
        harmed_nodes = [name for name in names if name in self._harmed]
        self.record(injection, nodes=harmed_nodes)
        await gather_in_order([self._call("hurt", name) for name in unheld_nodes])
        unproven_nodes = [name for name in names if name not in proof_by_node]
        proofs = await gather_in_order([self._check_after(name) for name in unproven_nodes])
        proof_by_node.update(zip(unproven_nodes, proofs, strict=True))
        return [proof_by_node[name] for name in names]

    async def _check_before(self, node: str, id_: str) -> tuple[bool, Proof | None]:
        """Whether to hurt the node, and its proof, if that is already known."""
        other_id = self._other_application(node, id_)
        if other_id is not None:
            text = f"{other_id} holds it already"
            return False, Proof(target=node, masked=self.name, observed=text)
        proof = self.proof(node, None, "")
        if proof.masked:
            return False, proof
        visible, words = await self._observe(node)
        if visible is False:
            return True, None
        text = "seen already before it was done" if visible else f"before it was done {words}"
        return True, self.proof(node, None, text)

    async def _check_after(self, node: str) -> Proof:
        visible, words = await self._observe(node)
        if visible:
            self._harmed[node] = True
        words = words or ("seen, and not before" if visible else "not seen after it was done")
        # The node ran before, and faults start one at a time.  So if it is dead or paused now, this
        # fault did that, and nothing masks it, unless the node crashed by itself.
        if self.down(node) == "node-crash":
            return self.proof(node, visible, words)
        return Proof(target=node, effective=visible, observed=words)

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Mend the nodes that no other application of this fault affects, and check the effect."""
        entries = self.ledger.active_entries(self.name, id=injection.id)
        affected_nodes = tuple(dict.fromkeys(node for entry in entries for node in entry.nodes))
        await self.undo(injection)
        proofs = await gather_in_order(
            [self._stop_on_node(name, injection.id) for name in affected_nodes]
        )
        # After a start that failed the targets may still be roles.
        target_nodes = [name for name in injection.targets if name in self.world.spec.nodes]
        injection.targets = tuple(target_nodes) or affected_nodes
        return proofs

    async def _stop_on_node(self, node: str, id_: str) -> Proof:
        other_id = self._other_application(node, id_)
        if other_id is not None:
            text = f"{other_id} still holds it"
            return Proof(target=node, masked=self.name, observed=text)
        was_seen = self._harmed.get(node, False)
        try:
            visible, words = await self._mend(node)
        except HarnessError:
            raise
        except Exception as exc:
            proof = self.proof(node, None, _error_text("mend failed", exc))
            if proof.masked is None:
                raise
            self.ledger.heal_later(node, partial(self._mend_resumed, node))
            return proof
        if visible is False and not was_seen:
            return self.proof(node, None, "not seen after its mend, nor known to be before it")
        words = words or ("still seen after its mend" if visible else "seen no more")
        return self.proof(node, None if visible is None else not visible, words)

    async def _mend_resumed(self, node: str) -> None:
        """Mend a node that was dead or paused, once it runs again; ``heal`` retries failures."""
        if self._other_application(node, "") is None and node in self._harmed:
            with suppress(Exception):
                await self._mend(node)

    async def heal(self) -> None:
        """Mend every harmed node, even if one fails; then raise the first failure."""
        await gather_in_order([self._heal_node(name) for name in tuple(self._harmed)])

    async def _heal_node(self, node: str) -> None:
        visible, _ = await self._mend(node)
        if visible:
            raise RuntimeError(f"{self.name} is still seen on {node} after its mend")

    async def _mend(self, node: str) -> tuple[bool | None, str]:
        """Mend the node; it stays harmed if that fails, or if the fault can still be observed."""
        await self._call("mend", node)
        visible, words = await self._observe(node)
        if not visible:
            self._harmed.pop(node, None)
        return visible, words

    def _other_application(self, node: str, id_: str) -> str | None:
        """The id of another application of this fault that affects the node, or None."""
        entries = self.ledger.active_entries(self.name)
        return next(
            (each.id for each in entries if node in each.nodes and each.id != id_), None
        )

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
        function: Action = getattr(self, function_name)
        answer: Any = function(self.world, node)
        if not hasattr(answer, "__await__"):
            expected = "a coroutine is needed; write it as async def"
            raise self._contract_error(function_name, answer, node, expected)
        return await answer

    def _contract_error(
        self, function_name: str, answer: Any, node: str, expected: str
    ) -> HarnessError:
        function = getattr(self, function_name)
        return HarnessError(
            f"fault {self.name!r} broke its contract: {function_name}={describe_origin(function)} "
            f"gave {short_repr(answer)} for {node} where {expected}"
        )


def _error_text(description: str, exc: Exception) -> str:
    return " ".join(f"{description}: {type(exc).__name__}: {exc}".split()).removesuffix(":")
