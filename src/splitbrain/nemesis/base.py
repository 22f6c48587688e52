"""``FaultInjector``, the base class of all built-in and plugin faults.

A module registers its faults under the names that ``--nemesis`` accepts:

    NEMESES = {"my-fault": MyFault}

The modules in ``faults`` are written the same way, so each one can serve as an example of a plugin.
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
from functools import cached_property
from typing import Any, ClassVar, TypeVar

import msgspec

from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.option import Options
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.test import RunContext
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, describe_origin
from splitbrain.harness.validate import check_awaitable, proof_problems, short_repr
from splitbrain.history.op import unwritable
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm, Ledger, Undo
from splitbrain.nemesis.targets import (
    SystemFaults,
    ask_all,
    current_leaders,
    leaders_for_roles,
    resolve_roles,
)

T = TypeVar("T")

_DEFAULT_ROLES = ("leader", "leader", "one", "minority", "minority", "majority", "all")
_CAUSE_OF_STATUS = {"killed": "kill", "paused": "pause", "exited": "node-crash", "new": "kill"}


class FaultInjector:
    """The base class of faults. It picks targets, injects a fault, confirms it and heals it.

    A subclass must define the attribute ``name`` and the method ``start``. All other attributes and
    methods have defaults. Each test run creates one instance of each subclass.

    Attributes:
        name: the name of the fault. Its operations are called ``start-NAME`` and ``stop-NAME``.
        description: one sentence for ``splitbrain list faults``.
        legend: a short label for the legend of a report.
        wording: a ``FaultWording``, with which verdicts describe the fault. A subclass that has
            another name does not inherit it.
        one_shot: whether the fault is over when ``start`` returns, so that ``stop`` is not needed.
        members: a tuple of fault classes, which makes this class a group of faults. Each time the
            group is injected, one of its members is chosen at random and injected instead.
        scheduled_only: whether the fault can be used only in a schedule, and not in ``--nemesis``.
        kind: the kind of fault that the substrate must support.
        admin_action: the admin action that the system must support. Override ``missing`` to add
            other requirements.
        needs_client_proxy: whether the fault acts on the proxies between clients and servers.
        required_parameters: the numeric parameters that a schedule must specify.
        parameter_ranges: the smallest and largest value of numeric parameters, by name. A schedule
            with other values is rejected.
        options_type: the class that declares the fault's options. The fault's module must also list
            them in ``OPTIONS``.
        options: the values of those options in this run.
        run: the running test, with its ``spec``, its ``testbed`` and the ``running`` system.
        harm: what this fault does that can hide the effects of other faults, such as killing a
            node.
        first_alone: whether other faults tend to hide the effect of this one. If so, and faults are
            scheduled to overlap (``rotation=waves``), its first injection waits until no other
            fault is active.
        slowness: how long ``start`` waits for the fault to take effect, on a scale from 1 (briefly)
            to 5, or 0 if it does not wait. Other faults may start during that wait.
        runs_in_background: whether other faults always start and stop while ``start`` is running.
            Set it if ``start`` may have to wait until another fault has ended.
        is_instant: whether injection takes no time, which allows the fault to wait for a trigger
            point.
        preferred_moments: the trigger points that the fault waits for most often.
        caused_moments: the trigger points that nodes reach as a result of this fault. Other faults
            can wait for them.
    """

    name: ClassVar[str] = ""
    description: ClassVar[str] = ""
    legend: ClassVar[str] = ""
    wording: ClassVar[FaultWording | None] = None
    one_shot: bool = False
    members: ClassVar[tuple[type[FaultInjector], ...]] = ()
    scheduled_only: ClassVar[bool] = False

    # Requirements and options
    kind: ClassVar[Fault | None] = None
    admin_action: ClassVar[str] = ""
    needs_client_proxy: ClassVar[bool] = False
    required_parameters: ClassVar[tuple[str, ...]] = ()
    parameter_ranges: ClassVar[Mapping[str, tuple[float, float]]] = {}
    options_type: ClassVar[type[Options]] = Options

    # Read only from bundled faults; see ``parameters``
    optional_parameters: ClassVar[tuple[str, ...] | None] = None
    recorded_parameters: ClassVar[tuple[str, ...]] = ()
    parameter_choices: ClassVar[Mapping[str, tuple[str, ...]]] = {}

    # Interaction with other faults
    harm: ClassVar[Harm] = Harm.NONE
    first_alone: ClassVar[bool] = False
    slowness: ClassVar[int] = 0
    runs_in_background: ClassVar[bool] = False
    is_instant: ClassVar[bool] = False
    preferred_moments: ClassVar[tuple[str, ...]] = ()
    caused_moments: ClassVar[tuple[str, ...]] = ()

    faults: ClassVar[frozenset[str]]
    """Computed automatically: the names of the members, or the fault's own name."""
    kinds: ClassVar[frozenset[Fault]]
    """Computed automatically: the fault's and its members' kinds. At least one must be supported."""

    def __init_subclass__(cls) -> None:
        cls.faults = frozenset(fault.name for fault in cls.members or (cls,))
        cls.kinds = frozenset(fault.kind for fault in (cls, *cls.members) if fault.kind)

    def __init__(self, context: FaultContext) -> None:
        self.context = context
        self.ledger = context.ledger
        self.options = self.options_type.of(context.run.spec)

    # Plugins may define or assign their own ``run``, so this class never relies on it.
    @cached_property
    def run(self) -> RunContext:
        """The running test, with its ``spec``, its ``testbed`` and the ``running`` system."""
        return self.context.run

    # -- methods to override ---------------------------------------------------------------------

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        """Return why the test cannot use this fault, or None if it can.

        The reason follows the fault's name in the error message, as in "needs three nodes".
        """
        if cls.admin_action and cls.admin_action not in instruments_of(system).admin_actions:
            return (
                f"needs the admin action {cls.admin_action!r}, which {spec.system} does not "
                "support"
            )
        return None

    def draw(self, stream: Stream) -> Injection:
        """Choose the targets and parameters of a random injection, using only ``stream``.

        By default, the target is a randomly chosen role, most often the leader. A group of faults
        picks one of its supported members, and calls that member's ``draw``.
        """
        if not self.members:
            return Injection(self.name, (stream.choice(_DEFAULT_ROLES),))
        members = [
            each for each in self.members if each.kind in (None, *self.context.run.faults)
        ]
        return self.context.instance(stream.choice(members)).draw(stream)

    def aim(self, injection: Injection, node: str) -> None:
        """Prepare an injection to start immediately, because ``node`` reached its trigger point."""
        injection.targets = injection.targets or (node,)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Inject the fault, and return proofs of its effect from independent observations.

        Call ``record`` before changing anything. Store the affected nodes in ``injection``, along
        with every choice that is needed to repeat the fault.
        """
        raise NotImplementedError(f"fault {self.name} does not define a start method")

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Heal the fault, and return proofs that it is healed or that it had an effect."""
        await self.undo(injection)
        return ()

    async def heal(self) -> None:
        """Heal anything that remains at the end of the run, after all ``undo`` functions."""

    # -- helpers ---------------------------------------------------------------------------------

    async def resolve_targets(
        self, injection: Injection, *, record_leader: bool = False
    ) -> tuple[str, ...]:
        """Resolve the roles in ``injection.targets`` to nodes, and return those nodes.

        If ``record_leader`` is true, also store the current leader in the parameters, for the
        ``follow-leader`` option.
        """
        primaries = await self.context.query_leaders(injection)
        injection.targets = resolve_roles(self.context.run, injection, primaries)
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
        """Record the nodes or links that the fault is about to affect.

        ``undo`` is called when the fault is stopped, or otherwise at the end of the run.
        """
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
        """Return what ``record`` stored for an active injection with ``start_data``, or None."""
        entries = reversed(self.ledger.active_entries(self.name, id=injection.id))
        return next((entry for entry in entries if entry.start_data is not None), None)

    async def undo(self, injection: Injection) -> None:
        """Mark the injection as ended, and call the ``undo`` function that was recorded."""
        await self.ledger.end(self.name, injection.id)

    def down(self, node: str) -> str | None:
        """Return the name of the fault that has killed or paused a node, or None if it is up."""
        return down(self.context.run, node, self.ledger)

    def proof(
        self, target: str, effective: bool | None, observed: str, *, nodes: Collection[str] = ()
    ) -> Proof:
        """Return a ``Proof`` that records whether the fault was observed to affect ``target``.

        If another fault has killed or paused one of ``nodes`` (by default, the target), the
        observation is meaningless. The proof then names that fault in its ``masked`` field instead.
        """
        for node in nodes or (target,):
            if cause := self.down(node):
                return Proof(
                    target=target,
                    masked=cause,
                    observed=f"{node} was down because of the {cause} fault",
                )
        return Proof(target=target, effective=effective, observed=observed)

    async def ask_all(self, verb: str) -> Mapping[str, Mapping[str, Any]]:
        """Send a control request, such as ``status``, and return each running node's response."""
        return await ask_all(self.context.run, verb)

    async def restart_if_free(self, name: str) -> None:
        """Restart a node that has exited, unless another active fault is keeping it down."""
        node = self.context.run.testbed.node(name)
        other_fault = self.ledger.disturbance((name,), HOLDS & ~Harm.PAUSED)
        if other_fault is None and node.state().status in ("exited", "killed"):
            await node.restart()


def declared_wording(fault: type[FaultInjector]) -> FaultWording | None:
    """Return the wording that was declared for a fault under its current name.

    A plugin's unrelated attribute ``wording`` is ignored.
    """
    for owner in fault.__mro__:
        wording = vars(owner).get("wording")
        if isinstance(wording, FaultWording) and getattr(owner, "name", "") in ("", fault.name):
            return wording
    return None


class FaultSet(msgspec.Struct, frozen=True):
    """The faults that are available to one test.

    Attributes:
        nemeses: faults and groups, by the names that ``--nemesis`` accepts.
        injectors: faults, including the members of groups, by the names in their operations.
    """

    nemeses: Mapping[str, type[FaultInjector]]
    injectors: Mapping[str, type[FaultInjector]]
    system: SystemFaults


class Urgent(msgspec.Struct, frozen=True, kw_only=True):
    """What a fault sequence has observed in advance, so that its fault can strike at once.

    Attributes:
        leaders: the current leaders, or None if they must be queried.
        reached: whether a probe arrived over each link when the sequence began.
        delay_s: the longest delay that the sequence has added to a link.
        struck: an injector may resolve this once the fault is active. The sequence then continues
            while the injector collects its proofs.
    """

    leaders: Sequence[str] | None
    reached: Mapping[tuple[str, str], bool | None]
    delay_s: float
    struck: asyncio.Future[None]


class FaultContext:
    """The state that all injectors of one run share."""

    def __init__(
        self, run: RunContext, system: SystemFaults, ledger: Ledger | None = None
    ) -> None:
        self.run = run
        self.system = system
        self.ledger = ledger or Ledger()
        self._instances: dict[Callable[[FaultContext], Any], Any] = {}
        self.leaders: dict[str, Sequence[str]] = {}
        """The leaders just before each injection that is starting, by its id."""
        self.urgent: dict[str, Urgent] = {}
        """The injections of fault sequences that are starting, by id."""

    async def query_leaders(self, injection: Injection) -> Sequence[str]:
        """Return ``current_leaders``, and remember them for the verdict."""
        urgent = self.urgent.get(injection.id)
        if urgent is not None and urgent.leaders is not None:
            leaders = urgent.leaders
            leaders_for_roles(self.run, leaders)  # a later fault may need them
        else:
            leaders = await current_leaders(self.run, injection)
        self.leaders[injection.id] = leaders
        return leaders

    def instance(self, make: Callable[[FaultContext], T]) -> T:
        """Return the run's single instance of an injector or a shared-state class."""
        if make not in self._instances:
            self._instances[make] = make(self)
        instance: T = self._instances[make]
        return instance


def down(world: RunContext, node: str, ledger: Ledger | None = None) -> str | None:
    """Return the name of the fault that has killed or paused ``node``, or None if it is up.

    If the node exited on its own, and not because of a disk fault, the result is ``node-crash``.
    """
    if ledger is not None and (replacement := ledger.disturbance((node,), Harm.REPLACED)):
        return replacement
    cause = _CAUSE_OF_STATUS.get(world.testbed.node(node).state().status)
    if cause == "kill" and ledger is not None:
        return ledger.disturbance((node,), HOLDS & ~Harm.PAUSED) or cause
    if cause == "node-crash" and ledger is not None:
        return ledger.disturbance((node,), Harm.FAILING) or cause
    return cause


async def gather_in_order(calls: Sequence[Awaitable[Any]]) -> list[Any]:
    """Await all calls concurrently, and return their results or raise the first exception."""
    results = await asyncio.gather(*calls, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return list(results)


# --- validation of injector results ---------------------------------------------------------------
# These errors name the plugin's class and file. Without them, an invalid result would cause a
# failure much later: in the schedule, in the history, or as a report without faults.


def checked_draw(injector: FaultInjector, stream: Stream) -> Injection:
    """Call ``draw``, and raise HarnessError if the result is not a valid injection."""
    injection: object = injector.draw(stream)
    if not isinstance(injection, Injection):
        problem = f"it must return an Injection, but returned {short_repr(injection)}"
        raise _contract_error(injector, "draw", [problem])
    problems = list(value_problems(injection.targets, injection.parameters))
    if injection.fault not in injector.faults:
        names = ", ".join(sorted(injector.faults))
        problems.append(f"fault must be one of {names}, not {injection.fault!r}")
    if problems:
        raise _contract_error(injector, "draw", problems)
    return injection


async def checked_call(
    injector: FaultInjector, method: str, injection: Injection
) -> Sequence[Proof]:
    """Call ``start`` or ``stop``, and raise HarnessError if the result cannot be recorded."""
    call = getattr(injector, method)(injection)
    proofs: Sequence[Proof] = await check_awaitable(call, injector, method)
    problems = [
        *value_problems(injection.targets, injection.parameters),
        *proofs_problems(proofs),
    ]
    if problems:
        problems.append(f"the injection's id is {injection.id}")
        raise _contract_error(injector, method, problems)
    return proofs


def _contract_error(
    injector: FaultInjector, method: str, problems: Sequence[str]
) -> HarnessError:
    return HarnessError(
        f"fault {describe_origin(injector)} violated its contract in {method}: "
        f"{'; '.join(problems)}"
    )


def value_problems(targets: Any, parameters: Any) -> Iterator[str]:
    """Yield the reasons why targets and parameters cannot be written to the history.

    >>> list(value_problems("n1", {1: 2}))
    ["targets must be a list of names, not 'n1'", 'parameters must have string keys, not 1']
    """
    if not isinstance(targets, tuple | list) or not all(isinstance(t, str) for t in targets):
        yield f"targets must be a list of names, not {short_repr(targets)}"
    if not isinstance(parameters, Mapping):
        yield f"parameters must be a mapping, not {short_repr(parameters)}"
        return
    if invalid_names := [name for name in parameters if not isinstance(name, str)]:
        yield f"parameters must have string keys, not {', '.join(map(repr, invalid_names))}"
    if problem := unwritable("parameters", dict(parameters)):
        yield problem


def proofs_problems(proofs: Any) -> list[str]:
    if not isinstance(proofs, tuple | list):
        return [f"proofs must be a list, not {short_repr(proofs)}"]
    return [problem for proof in proofs for problem in proof_problems(proof)]
