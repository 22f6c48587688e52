"""``splitbrain.fault``: a shorthand that builds a ``FaultInjector`` from three functions.

    import splitbrain

    async def inject(run, node):
        await run.testbed.clock.jump(node, -86_400_000)

    async def heal(run, node):
        await run.testbed.clock.reset(node)

    async def probe(run, node):
        state = await run.testbed.node(node).observe()
        return state.wall_ns is not None and state.base_wall_ns - state.wall_ns > 3600 * 10**9

    NEMESES = {"yesterday": splitbrain.fault("yesterday", inject, heal, probe)}

This module draws and resolves the targets, skips nodes that another fault has killed or paused, and
heals any remaining faults at the end of the run. ``probe`` is called both before and after
``inject``, so a condition that already existed does not count as proof.

A node counts as *affected* from the call to ``inject`` until ``probe`` returns False. If two
injections overlap on one node, the node is healed when the last of them stops.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar

from splitbrain.contracts.fault import RESERVED_NAMES, Fault, Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.test import RunContext
from splitbrain.errors import HarnessError, describe_origin
from splitbrain.harness.validate import is_permanent, short_repr
from splitbrain.nemesis.base import FaultContext, FaultInjector, gather_in_order

Action = Callable[[RunContext, str], Awaitable[Any]]
Observe = Callable[[RunContext, str], Awaitable[bool]]

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def fault(
    name: str,
    inject: Action,
    heal: Action,
    probe: Observe,
    *,
    kind: Fault | None = None,
    wording: FaultWording | None = None,
) -> type[FaultInjector]:
    """Define a custom node fault from three async functions.

    To make the fault available, add the result of ``fault()`` to the ``NEMESES`` dictionary of a
    plugin file that you pass to ``--load``. The functions ``inject``, ``heal`` and ``probe`` are
    each called with the arguments ``(run, node)``. ``run`` is the running test, which provides
    ``run.testbed`` and ``run.spec``, and ``node`` is a node name such as ``"n1"``.

    Args:
        name: the name of the fault. Its operations are called ``start-NAME`` and ``stop-NAME``.
        inject: injects the fault on the node. The fault lasts until ``heal`` is called.
        heal: removes the fault. It must do nothing if the fault is not present.
        probe: returns whether the fault is present on the node, based on an observation that is
            independent of ``inject``. The fault is proven effective if ``probe`` returns False
            before ``inject`` and True after it.
        kind: the kind of fault that the substrate must support and prepare for. For example, use
            ``Fault.CLOCK_JUMP`` to change the clocks of real programs.
        wording: how verdicts describe the fault.

    Raises:
        ValueError: the name is malformed, or is reserved for a built-in fault.
        TypeError: a function cannot be called with ``(run, node)``.
    """
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise ValueError(
            f"invalid fault name {name!r}: use only letters, digits, '.', '_' and '-', "
            "starting with a letter or digit, as in my-fault"
        )
    if name in RESERVED_NAMES:
        raise ValueError(f"{name!r} is the name of a built-in fault. Choose a different name")
    functions = {"inject": inject, "heal": heal, "probe": probe}
    for function_name, function in functions.items():
        if not _takes_run_and_node(function):
            raise TypeError(
                f"fault {name!r}: {function_name} must be an async function that takes (run, "
                f"node), not {short_repr(function)}"
            )
    attributes = {
        "name": name,
        "description": "A custom fault that is defined by a plugin.",
        "wording": wording,
        "kind": kind,
        "functions": functions,
        "inner": staticmethod(inject),
    }
    return type(name, (FunctionFault,), attributes)


def _takes_run_and_node(function: Any) -> bool:
    if not callable(function):
        return False
    try:
        signature = inspect.signature(function)
    except ValueError:  # C functions may have no signature
        return True
    try:
        signature.bind(None, "n1")
    except TypeError:
        return False
    return True


class FunctionFault(FaultInjector):
    """The base class of the faults that ``fault`` returns."""

    functions: ClassVar[Mapping[str, Action]]
    """The ``inject``, ``heal`` and ``probe`` functions, by name."""
    inner: Action
    """The function whose file and line identify the fault in error messages."""

    def __init__(self, context: FaultContext) -> None:
        super().__init__(context)
        self._affected: dict[str, bool] = {}
        """For each affected node, whether ``probe`` ever detected the fault. A stop needs that."""

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Probe the targets, inject the fault on those that are up, and probe them again."""
        names = await self.resolve_targets(injection, record_leader=True)
        first_checks = await gather_in_order(
            [self._check_before(name, injection.id) for name in names]
        )
        proof_by_node: dict[str, Proof] = {}
        live_nodes = []
        for name, (is_free, proof) in zip(names, first_checks, strict=True):
            if proof is not None:
                proof_by_node[name] = proof
            if is_free:
                live_nodes.append(name)
                self._affected.setdefault(name, False)
        affected_nodes = [name for name in names if name in self._affected]
        self.record(injection, nodes=affected_nodes)
        await gather_in_order([self._call("inject", name) for name in live_nodes])
        unproven_nodes = [name for name in names if name not in proof_by_node]
        proofs = await gather_in_order([self._check_after(name) for name in unproven_nodes])
        proof_by_node.update(zip(unproven_nodes, proofs, strict=True))
        return [proof_by_node[name] for name in names]

    async def _check_before(self, node: str, id_: str) -> tuple[bool, Proof | None]:
        """Return whether to inject the fault on the node, and its proof if already known."""
        other_id = self._other_injection(node, id_)
        if other_id is not None:
            text = f"already affected by {other_id}"
            return False, Proof(target=node, masked=self.name, observed=text)
        proof = self.proof(node, None, "")
        if proof.masked:
            return False, proof
        visible, observed_text = await self._observe(node)
        if visible is False:
            return True, None
        text = (
            "the probe detected the fault before it was injected"
            if visible
            else f"before the injection, {observed_text}"
        )
        return True, self.proof(node, None, text)

    async def _check_after(self, node: str) -> Proof:
        visible, observed_text = await self._observe(node)
        if visible:
            self._affected[node] = True
        observed_text = observed_text or (
            "the probe detected the fault"
            if visible
            else "the probe did not detect the fault after it was injected"
        )
        # The node was up before, and faults start one at a time. If it is now dead or paused, this
        # fault is the cause and the proof is not masked, unless the node crashed on its own.
        if self.down(node) == "node-crash":
            return self.proof(node, visible, observed_text)
        return Proof(target=node, effective=visible, observed=observed_text)

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Heal the nodes that no other injection of this fault affects, and probe them."""
        entries = self.ledger.active_entries(self.name, id=injection.id)
        affected_nodes = tuple(dict.fromkeys(node for entry in entries for node in entry.nodes))
        await self.undo(injection)
        proofs = await gather_in_order(
            [self._stop_on_node(name, injection.id) for name in affected_nodes]
        )
        # If the start failed, the targets may still be roles.
        target_nodes = [name for name in injection.targets if name in self.run.spec.nodes]
        injection.targets = tuple(target_nodes) or affected_nodes
        return proofs

    async def _stop_on_node(self, node: str, id_: str) -> Proof:
        other_id = self._other_injection(node, id_)
        if other_id is not None:
            text = f"still affected by {other_id}"
            return Proof(target=node, masked=self.name, observed=text)
        was_detected = self._affected.get(node, False)
        try:
            visible, observed_text = await self._heal_and_probe(node)
        except HarnessError:
            raise
        except Exception as exc:
            proof = self.proof(node, None, _error_text("heal failed", exc))
            if proof.masked is None:
                raise
            self.ledger.heal_later(node, partial(self._heal_resumed, node))
            return proof
        if visible is False and not was_detected:
            return self.proof(
                node,
                None,
                "the probe function never detected the fault, so healing cannot be confirmed",
            )
        observed_text = observed_text or (
            "the probe still detects the fault after healing"
            if visible
            else "the probe no longer detects the fault"
        )
        return self.proof(node, None if visible is None else not visible, observed_text)

    async def _heal_resumed(self, node: str) -> None:
        """Heal a node that was down, now that it is up. ``heal`` retries if this fails."""
        if self._other_injection(node, "") is None and node in self._affected:
            with suppress(Exception):
                await self._heal_and_probe(node)

    async def heal(self) -> None:
        """Heal every affected node, even if some fail, and then raise the first error."""
        await gather_in_order([self._heal_node(name) for name in tuple(self._affected)])

    async def _heal_node(self, node: str) -> None:
        visible, _ = await self._heal_and_probe(node)
        if visible:
            raise RuntimeError(
                f"fault {self.name} is still present on {node} after it was healed"
            )

    async def _heal_and_probe(self, node: str) -> tuple[bool | None, str]:
        """Heal and probe the node. It remains affected if healing fails or the fault persists."""
        await self._call("heal", node)
        visible, observed_text = await self._observe(node)
        if not visible:
            self._affected.pop(node, None)
        return visible, observed_text

    def _other_injection(self, node: str, id_: str) -> str | None:
        """Return the id of another injection of this fault that affects the node, or None."""
        entries = self.ledger.active_entries(self.name)
        return next(
            (each.id for each in entries if node in each.nodes and each.id != id_), None
        )

    async def _observe(self, node: str) -> tuple[bool | None, str]:
        """Return the result of ``probe``, or None and the reason if it failed."""
        try:
            response = await self._call("probe", node)
        except HarnessError:
            raise
        except Exception as exc:  # a dead node cannot respond, which proves nothing
            if is_permanent(exc):
                raise
            return None, _error_text("the probe failed", exc)
        if not isinstance(response, bool):
            raise self._contract_error("probe", response, node, "True or False")
        return response, ""

    async def _call(self, function_name: str, node: str) -> Any:
        function = self.functions[function_name]
        response: Any = function(self.run, node)
        if not hasattr(response, "__await__"):
            expected = "a coroutine (define the function with async def)"
            raise self._contract_error(function_name, response, node, expected)
        return await response

    def _contract_error(
        self, function_name: str, response: Any, node: str, expected: str
    ) -> HarnessError:
        function = self.functions[function_name]
        return HarnessError(
            f"fault {self.name!r} violated its contract: "
            f"{function_name}={describe_origin(function)} returned {short_repr(response)} for "
            f"{node} instead of {expected}"
        )


def _error_text(description: str, exc: Exception) -> str:
    return " ".join(f"{description}: {type(exc).__name__}: {exc}".split()).removesuffix(":")
