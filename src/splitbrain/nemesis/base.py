"""``FaultInjector``: the base class of every fault, built in or from a plugin.

A module registers its faults by the names that ``--nemesis`` uses:

    NEMESES = {"my-fault": MyFault}

The modules of ``faults`` are written in this way, so each of them is an example for a plugin.
"""

from __future__ import annotations

import asyncio
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any, ClassVar, TypeVar

import msgspec

from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.option import Options
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
from splitbrain.contracts.test import RunContext
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, describe_origin
from splitbrain.harness.validate import check_awaitable, proof_problems, short_repr
from splitbrain.history.op import unwritable
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm, Ledger, Undo
from splitbrain.nemesis.targets import SystemFaults, ask_all, resolve_roles

T = TypeVar("T")

_DEFAULT_ROLES = ("leader", "leader", "one", "minority", "minority", "majority", "all")
_CAUSE_OF_STATUS = {"killed": "kill", "paused": "pause", "exited": "node-crash", "new": "kill"}


class FaultInjector:
    """Draws, injects, proves and undoes one fault.  A run has one instance of each subclass.

    A subclass needs a ``name`` and a ``start`` method.  All other members have defaults.

    Attributes:
        name: the operations of the fault are start-NAME and stop-NAME.
        description: its line in ``splitbrain list nemeses``.
        legend: its name in the legend of a report.
        one_shot: it is over when ``start`` returns, and has no stop.
        members: makes the class a group, which injects nothing itself and draws one of these faults.
        scheduled_only: a schedule can name it, but ``--nemesis`` cannot.
        kind: the kind of fault that the substrate must support.
        admin_action: the admin action that the system must have.  ``missing`` can require more.
        required_parameters: the numbers that a schedule must give.
        options_type: its options, which its module lists in ``OPTIONS``; ``options`` has their values.
        harm: how it hides the effects of other faults.
        first_alone: other faults hide its effect, so in waves it starts alone the first time.
        slowness: from 1 to 5 if ``start`` mostly waits for the effect, while other faults may start.
        is_instant: it needs no time to be injected, so a random fault may wait for a trigger point.
        preferred_moments: the trigger points for which it waits most often.
        caused_moments: the trigger points that it causes, at which other faults may strike.
    """

    name: ClassVar[str] = ""
    description: ClassVar[str] = ""
    legend: ClassVar[str] = ""
    one_shot: bool = False
    members: ClassVar[tuple[type[FaultInjector], ...]] = ()
    scheduled_only: ClassVar[bool] = False

    # Requirements and options
    kind: ClassVar[Fault | None] = None
    admin_action: ClassVar[str] = ""
    required_parameters: ClassVar[tuple[str, ...]] = ()
    options_type: ClassVar[type[Options]] = Options

    # Interaction with other faults
    harm: ClassVar[Harm] = Harm.NONE
    first_alone: ClassVar[bool] = False
    slowness: ClassVar[int] = 0
    is_instant: ClassVar[bool] = False
    preferred_moments: ClassVar[tuple[str, ...]] = ()
    caused_moments: ClassVar[tuple[str, ...]] = ()

    faults: ClassVar[frozenset[str]]
    """Derived: the names of its members, or else its own name."""
    kinds: ClassVar[frozenset[Fault]]
    """Derived: its kind and those of its members.  The substrate must support one of them, if any."""

    def __init_subclass__(cls) -> None:
        cls.faults = frozenset(fault.name for fault in cls.members or (cls,))
        cls.kinds = frozenset(fault.kind for fault in (cls, *cls.members) if fault.kind)

    def __init__(self, context: FaultContext) -> None:
        self.context = context
        self.world = context.world
        self.ledger = context.ledger
        self.options = self.options_type.of(context.world.spec)

    # -- methods to override ---------------------------------------------------------------------

    @classmethod
    def missing(cls, spec: TestSpec, system: System) -> str | None:
        """Why a test cannot have this fault, as text that follows the fault's name, or None."""
        if cls.admin_action and cls.admin_action not in system.admin_actions:
            return f"needs the admin action {cls.admin_action!r}, which {spec.system} does not have"
        return None

    def draw(self, stream: Stream) -> Injection:
        """Choose the targets and parameters of a random fault, with ``stream`` as the only randomness.

        By default the target is a random role, most often the leader.  A group draws a possible member.
        """
        if not self.members:
            return Injection(self.name, (stream.choice(_DEFAULT_ROLES),))
        members = [each for each in self.members if each.kind in (None, *self.world.faults)]
        return self.context.instance(stream.choice(members)).draw(stream)

    def aim(self, injection: Injection, node: str) -> None:
        """Prepare a fault to strike at once, because ``node`` has reached its trigger point."""
        injection.targets = injection.targets or (node,)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Inject the fault, and return independent observations of its effect.

        Call ``record`` before the first change.  Put the nodes that were hit, and all choices that are
        needed to repeat the fault, into ``injection``.
        """
        raise NotImplementedError(f"the fault {self.name} has no start method")

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Undo the fault, and return observations that it is gone, or of its effect while it lasted."""
        await self.undo(injection)
        return ()

    async def heal(self) -> None:
        """Undo what remains at the end of a run, after all recorded ``undo`` functions have run."""

    # -- helpers ---------------------------------------------------------------------------------

    async def resolve_targets(
        self, injection: Injection, *, record_leader: bool = False
    ) -> tuple[str, ...]:
        """Replace the roles in ``injection.targets`` by nodes, and return them.

        With ``record_leader`` the parameters get the current leader, for the option ``follow-leader``.
        """
        primaries = await self.world.running.primaries()
        injection.targets = resolve_roles(self.world, injection, primaries)
        if record_leader and primaries:
            injection.parameters["leader"] = primaries[0]
        return injection.targets

    def record(
        self,
        injection: Injection,
        *,
        nodes: Iterable[str] = (),
        links: Iterable[tuple[str, str]] = (),
        undo: Undo | None = None,
        start_data: Any = None,
    ) -> Entry:
        """Record what the fault is about to affect.  ``undo`` runs at its stop, or at the end."""
        return self.ledger.record_start(
            injection.id,
            self.name,
            self.harm,
            nodes=nodes,
            links=links,
            undo=undo,
            start_data=start_data,
        )

    def entry(self, injection: Injection) -> Entry | None:
        """The record of an active fault, if it has ``start_data``."""
        entries = reversed(self.ledger.active_entries(self.name, id=injection.id))
        return next((entry for entry in entries if entry.start_data is not None), None)

    async def undo(self, injection: Injection) -> None:
        """End the fault, and call its recorded ``undo`` function."""
        await self.ledger.end(self.name, injection.id)

    def down(self, node: str) -> str | None:
        """The fault that keeps a node dead or paused; None if it runs."""
        return down(self.world, node, self.ledger)

    def proof(
        self, target: str, effective: bool | None, observed: str, *, nodes: Collection[str] = ()
    ) -> Proof:
        """A proof; masked if another fault keeps the target or one of ``nodes`` dead or paused."""
        for node in nodes or (target,):
            if cause := self.down(node):
                return Proof(
                    target=target, masked=cause, observed=f"{node} was held by {cause}"
                )
        return Proof(target=target, effective=effective, observed=observed)

    async def ask_all(self, verb: str) -> Mapping[str, Mapping[str, Any]]:
        """The responses of the running nodes to a control request such as ``status``, by node."""
        return await ask_all(self.world, verb)

    async def restart_if_free(self, name: str) -> None:
        """Restart a node that has exited, unless another fault keeps it dead."""
        node = self.world.testbed.node(name)
        other_fault = self.ledger.disturbance((name,), HOLDS & ~Harm.PAUSED)
        if other_fault is None and node.state().status in ("exited", "killed"):
            await node.restart()


class FaultSet(msgspec.Struct, frozen=True):
    """The faults of one test.

    Attributes:
        nemeses: faults and groups by the names that ``--nemesis`` uses.
        injectors: faults by the names that their operations use, including the members of groups.
    """

    nemeses: Mapping[str, type[FaultInjector]]
    injectors: Mapping[str, type[FaultInjector]]
    system: SystemFaults


class FaultContext:
    """What the injectors of one run share."""

    def __init__(
        self, world: RunContext, system: SystemFaults, ledger: Ledger | None = None
    ) -> None:
        self.world = world
        self.system = system
        self.ledger = ledger or Ledger()
        self._instances: dict[Callable[[FaultContext], Any], Any] = {}

    def instance(self, make: Callable[[FaultContext], T]) -> T:
        """The run's only instance of an injector, or of a class with state that injectors share."""
        if make not in self._instances:
            self._instances[make] = make(self)
        instance: T = self._instances[make]
        return instance


def down(world: RunContext, node: str, ledger: Ledger | None = None) -> str | None:
    """The fault that keeps ``node`` dead or paused, so that it cannot be observed; None if it runs.

    ``node-crash`` if the node exited by itself, unless a disk fault made it exit.
    """
    cause = _CAUSE_OF_STATUS.get(world.testbed.node(node).state().status)
    if cause == "kill" and ledger is not None:
        return ledger.disturbance((node,), HOLDS & ~Harm.PAUSED) or cause
    if cause == "node-crash" and ledger is not None:
        return ledger.disturbance((node,), Harm.FAILING) or cause
    return cause


async def gather_in_order(calls: Sequence[Awaitable[Any]]) -> list[Any]:
    """Await all concurrently and return the results in order; at the end raise the first exception."""
    results = await asyncio.gather(*calls, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return list(results)


# --- checks of what injectors return --------------------------------------------------------------
# Their errors name the plugin's class and file.  Without them a wrong result would fail much later: in
# the schedule, in the history, or in a report without faults.


def checked_draw(injector: FaultInjector, stream: Stream) -> Injection:
    """The result of ``draw``; raises HarnessError if it cannot become an operation."""
    injection: object = injector.draw(stream)
    if not isinstance(injection, Injection):
        problem = f"an Injection should be returned, was {short_repr(injection)}"
        raise _contract_error(injector, "draw", [problem])
    problems = list(value_problems(injection.targets, injection.parameters))
    if injection.fault not in injector.faults:
        names = ", ".join(sorted(injector.faults))
        problems.append(f"fault should be one of {names}, was {injection.fault!r}")
    if problems:
        raise _contract_error(injector, "draw", problems)
    return injection


async def checked_call(
    injector: FaultInjector, method: str, injection: Injection
) -> Sequence[Proof]:
    """The result of ``start`` or ``stop``; raises HarnessError if it cannot be recorded."""
    call = getattr(injector, method)(injection)
    proofs: Sequence[Proof] = await check_awaitable(call, injector, method)
    problems = [
        *value_problems(injection.targets, injection.parameters),
        *proofs_problems(proofs),
    ]
    if problems:
        problems.append(f"the operation has the id {injection.id}")
        raise _contract_error(injector, method, problems)
    return proofs


def _contract_error(
    injector: FaultInjector, method: str, problems: Sequence[str]
) -> HarnessError:
    return HarnessError(
        f"fault {describe_origin(injector)} broke its contract in {method}: {'; '.join(problems)}"
    )


def value_problems(targets: Any, parameters: Any) -> Iterator[str]:
    """Why targets and parameters cannot be written to the history.

    >>> list(value_problems("n1", {1: 2}))
    ["targets should be a list of names, was 'n1'", 'parameters should have names, not 1']
    """
    if not isinstance(targets, tuple | list) or not all(isinstance(t, str) for t in targets):
        yield f"targets should be a list of names, was {short_repr(targets)}"
    if not isinstance(parameters, Mapping):
        yield f"parameters should be a mapping, was {short_repr(parameters)}"
        return
    if invalid_names := [name for name in parameters if not isinstance(name, str)]:
        yield f"parameters should have names, not {', '.join(map(repr, invalid_names))}"
    if problem := unwritable("parameters", dict(parameters)):
        yield problem


def proofs_problems(proofs: Any) -> list[str]:
    if not isinstance(proofs, tuple | list):
        return [f"proofs should be a list, was {short_repr(proofs)}"]
    return [problem for proof in proofs for problem in proof_problems(proof)]
