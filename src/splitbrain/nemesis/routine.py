"""The base class of faults that call a system's routine operations."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, ClassVar, Final

import msgspec

from splitbrain.contracts.capabilities import client_nodes_of
from splitbrain.contracts.fault import Proof
from splitbrain.contracts.routine import Routine
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.errors import Definite, Unsupported
from splitbrain.harness.workers import one_line
from splitbrain.nemesis.base import FaultInjector

GUIDE: Final = "docs/reference/routine-operations.md"
_CALL_T: Final = 5.0
"""The time limit of one call, in election timeouts."""
_POLL_S: Final = 0.1


class Reply(msgspec.Struct, frozen=True):
    """The outcome of one call of a system's method.

    Attributes:
        error: a description of the exception or timeout, or "" if the method returned.
        rejected: whether the call certainly had no effect.
    """

    value: Any = None
    error: str = ""
    rejected: bool = False


class RoutineFault(FaultInjector):
    """A fault that calls routine operations of the system. Calls that fail are not errors.

    Attributes:
        methods: the names of the methods that the system must declare.
        routines: the system's routine operations. Each test gets a subclass that sets them.
    """

    one_shot = True
    slowness = 2
    methods: ClassVar[tuple[str, ...]] = ()
    min_nodes: ClassVar[int] = 1
    routines: ClassVar[Mapping[str, Routine]] = {}

    @classmethod
    def undeclared_methods(cls) -> list[str]:
        return [name for name in cls.methods if name not in cls.routines]

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if undeclared := cls.undeclared_methods():
            noun = "operations" if len(undeclared) > 1 else "operation"
            return (
                f"is not supported for {spec.system}, which does not declare the "
                f"{noun} {', '.join(undeclared)}. Remove "
                f"the fault, or see {GUIDE}"
            )
        for name in cls.methods:
            if reason := cls.routines[name].unavailable(spec):
                return reason
        if (count := len(client_nodes_of(system, spec))) < cls.min_nodes:
            return (
                f"needs at least {cls.min_nodes} nodes, but this test has {count}. "
                "Increase --nodes"
            )
        return None

    async def _call(self, name: str, *arguments: Any, probe: bool = False) -> Reply:
        """Call a routine operation, or its probe, with the run and the arguments.

        Raises:
            Unsupported: the method used something that a simulation does not provide.
        """
        limit = asyncio.timeout(_CALL_T * self.run.election_s)
        try:
            async with limit:
                return Reply(
                    await self.run.running.run_routine(self.run, name, probe, arguments)
                )
        except Exception as error:  # drivers raise anything under faults
            if self.run.spec.is_simulated and isinstance(error, Unsupported):
                raise
            text = "the call timed out" if limit.expired() else one_line(error)
            return Reply(error=text, rejected=isinstance(error, Definite))

    async def _perform(self, name: str, node: str, *arguments: str) -> Reply:
        """Call an operation that changes the cluster, and record it in the journal."""
        journal = self.run.journal
        act = journal.intent(name, target=node, arguments=list(arguments), undo="")
        reply = await self._call(name, node, *arguments)
        journal.done(act, error=reply.error)
        return reply

    def _other_fault(
        self, since_event: int | None = None, *, except_id: str = ""
    ) -> str | None:
        return self.ledger.any_disturbance(
            self.run.spec.nodes, since_event=since_event, except_id=except_id
        )

    def _failure(self, target: str, observed: str, since_event: int) -> Proof:
        """Return the proof of a missing effect, masked by any fault since the ledger's event."""
        if cause := self._other_fault(since_event):
            return Proof(target=target, masked=cause, observed=observed)
        return self.proof(target, False, observed)

    def _deadline(self, election_timeouts: float) -> float:
        return asyncio.get_running_loop().time() + election_timeouts * self.run.election_s

    async def _wait_before(self, deadline: float) -> bool:
        """Wait for the next poll, and return whether the deadline is still in the future."""
        await asyncio.sleep(_POLL_S)
        return asyncio.get_running_loop().time() < deadline


def in_existing_containers(spec: TestSpec) -> bool:
    """Whether the test attaches to running servers, whose commands it cannot change."""
    is_selected = any(spec.options.get(name) for name in spec.traits.node_settings)
    return spec.traits.attaches_to_servers and is_selected
