"""Adapts the fault *families* of earlier releases to injectors, and injectors to families."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.test import RunContext
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, describe_origin
from splitbrain.harness.validate import check_awaitable, short_repr
from splitbrain.nemesis import targets as roles
from splitbrain.nemesis.base import FaultContext, FaultInjector, proofs_problems, value_problems
from splitbrain.nemesis.ledger import Ledger

PD_ROLES = ("pd-leader", "pd", "pds")
ROLES = (*roles.ROLES[:-1], *PD_ROLES, roles.ROLES[-1])


class Draft(msgspec.Struct, frozen=True, kw_only=True):
    """A planned fault.  ``lasting`` is False if it has no stop."""

    fault: str
    targets: tuple[str, ...] = ()
    parameters: Mapping[str, Any] = {}
    lasting: bool = True
    aimed: bool = False


class Act(msgspec.Struct, frozen=True, kw_only=True):
    """The start or the stop of a fault."""

    id: str
    fault: str
    start: bool
    targets: tuple[str, ...]
    parameters: Mapping[str, Any]


Outcome = tuple[tuple[str, ...], Mapping[str, Any], Sequence[Proof]]
"""The resolved targets, the resolved parameters and the proofs of effect."""


class Family(Protocol):
    """A set of related faults, bound to one running system.

    A family may also have the attribute ``one_shot``, a frozenset of the faults that have no stop.
    """

    faults: frozenset[str]

    def kinds(self, name: str) -> frozenset[Fault]: ...

    def draft(self, name: str, stream: Stream) -> Draft: ...

    async def start(self, act: Act) -> Outcome: ...

    async def stop(self, act: Act) -> Outcome: ...

    async def heal(self) -> Outcome: ...


MakeFamily = Callable[[RunContext], Family]


def _injection(act: Act) -> Injection:
    return Injection(act.fault, act.targets, dict(act.parameters), id=act.id)


def _act(injection: Injection, *, start: bool) -> Act:
    return Act(
        id=injection.id,
        fault=injection.fault,
        start=start,
        targets=injection.targets,
        parameters=injection.parameters,
    )


class HasInjector:
    def as_injector(self) -> type[FaultInjector]:
        raise NotImplementedError


def group_of_family(name: str, make: Any) -> type[FaultInjector]:
    """Build a fault group from a family factory, with one member for each of its faults."""
    if isinstance(make, HasInjector):
        return make.as_injector()
    key = name  # the body of Group defines its own ``name``
    promised_faults = make.faults

    def make_family(context: FaultContext) -> CheckedFamily:
        world = context.run
        family = check_family(make(world), world.spec.nodes, promised_faults)
        if key in world.spec.nemesis:
            family.kinds(key)
        return family

    class Member(FaultInjector):
        inner = staticmethod(make)

        def __init__(self, context: FaultContext) -> None:
            super().__init__(context)
            self._family = context.instance(make_family)
            self.one_shot = self.name in self._family.one_shot

        async def start(self, injection: Injection) -> Sequence[Proof]:
            return _update(injection, await self._family.start(_act(injection, start=True)))

        async def stop(self, injection: Injection) -> Sequence[Proof]:
            return _update(injection, await self._family.stop(_act(injection, start=False)))

        async def heal(self) -> None:
            if self.name == min(promised_faults):  # once for the whole family
                await self._family.heal()

    class Group(FaultInjector):
        __doc__ = getattr(make, "func", make).__doc__
        name = key
        members = tuple(
            type(fault, (Member,), {"name": fault}) for fault in sorted(promised_faults)
        )

        def draw(self, stream: Stream) -> Injection:
            draft = self.context.instance(make_family).draft(key, stream)
            return Injection(draft.fault, draft.targets, dict(draft.parameters), draft.aimed)

    return Group


def _update(injection: Injection, outcome: Outcome) -> Sequence[Proof]:
    targets, parameters, proofs = outcome
    injection.targets = tuple(targets)
    injection.parameters = dict(parameters)
    return proofs


class _InjectorFamily:
    """Adapts injectors to the family interface."""

    def __init__(self, context: FaultContext, classes: Iterable[type[FaultInjector]]) -> None:
        self._context = context
        self._classes = {kind.name: kind for kind in classes}
        self.faults = frozenset(
            name for name, kind in self._classes.items() if not kind.members
        )

    def _injector(self, name: str) -> FaultInjector:
        """Return the injector for ``name``, or the family's first one if the name is unknown."""
        return self._context.instance(
            self._classes.get(name) or next(iter(self._classes.values()))
        )

    def kinds(self, name: str) -> frozenset[Fault]:
        return self._injector(name).kinds & self._context.run.faults

    def draft(self, name: str, stream: Stream) -> Draft:
        drawn = self._injector(name).draw(stream)
        return Draft(
            fault=drawn.fault,
            targets=drawn.targets,
            parameters=drawn.parameters,
            lasting=not self._classes[drawn.fault].one_shot,
            aimed=drawn.aimed,
        )

    async def start(self, act: Act) -> Outcome:
        injection = _injection(act)
        proofs = await self._injector(act.fault).start(injection)
        return injection.targets, injection.parameters, proofs

    async def stop(self, act: Act) -> Outcome:
        injection = _injection(act)
        proofs = await self._injector(act.fault).stop(injection)
        return injection.targets, injection.parameters, proofs

    async def heal(self) -> Outcome:
        for name in sorted(self.faults):
            await self._injector(name).heal()
        return (), {}, ()


class OwnFamily(_InjectorFamily):
    def __init__(
        self, world: RunContext, definition: Any, ledger: Ledger | None = None
    ) -> None:
        injector = (
            definition.as_injector() if isinstance(definition, HasInjector) else definition
        )
        super().__init__(FaultContext(world, roles.SystemFaults(), ledger), [injector])
        self.definition = definition


# --- validation of a family's results -------------------------------------------------------------

_METHODS = ("kinds", "draft", "start", "stop", "heal")
_MEMBERS = ("faults", *_METHODS)


def check_family(
    family: Any, nodes: Sequence[str], promised_faults: frozenset[str] | None = None
) -> CheckedFamily:
    """Wrap a family so that all of its results are validated.

    Args:
        promised_faults: the faults that its factory declares, or None to accept any.

    Raises:
        HarnessError: the object is not a family, or its faults differ from the declared ones. The
            wrapper's methods raise the same error for an invalid result.
    """
    problems = family_problems(family, promised_faults)
    if problems:
        raise HarnessError(
            f"{describe_family(family)} is not a valid fault family: {'; '.join(problems)}"
        )
    return CheckedFamily(family, nodes)


def describe_family(family: Any) -> str:
    """Name the family's class or inject function, with file and line if it is in a plugin."""
    family = family.family if isinstance(family, CheckedFamily) else family
    if isinstance(family, OwnFamily):
        return (
            f"fault {family.definition.name!r} defined by "
            f"{describe_origin(family.definition.hurt)}"
        )
    return describe_origin(family)


class CheckedFamily:
    """A wrapper that validates the results of a family."""

    def __init__(self, family: Family, nodes: Sequence[str]) -> None:
        self.family = family
        self.faults = family.faults
        self.one_shot: frozenset[str] = getattr(family, "one_shot", frozenset())
        self._nodes = tuple(nodes)

    def kinds(self, name: str) -> frozenset[Fault]:
        kinds = self.family.kinds(name)
        if not isinstance(kinds, frozenset) or not all(
            isinstance(kind, Fault) for kind in kinds
        ):
            problem = f"it must return a frozenset of Fault, but returned {short_repr(kinds)}"
            raise self._contract_error("kinds", [problem], repr(name), kinds)
        return kinds

    def draft(self, name: str, stream: Stream) -> Draft:
        draft = self.family.draft(name, stream)
        problems = draft_problems(draft, self.faults, self._nodes, self.one_shot)
        if problems:
            raise self._contract_error("draft", problems, repr(name), draft)
        return draft

    async def start(self, act: Act) -> Outcome:
        return await self._outcome("start", self.family.start(act), act)

    async def stop(self, act: Act) -> Outcome:
        return await self._outcome("stop", self.family.stop(act), act)

    async def heal(self) -> Outcome:
        return await self._outcome("heal", self.family.heal(), None)

    async def _outcome(
        self, method: str, answer: Awaitable[Outcome], act: Act | None
    ) -> Outcome:
        outcome = await check_awaitable(answer, self.family, method)
        problems = outcome_problems(outcome, self._nodes)
        if problems:
            raise self._contract_error(method, problems, _request_text(act), outcome)
        checked_outcome: Outcome = outcome
        return checked_outcome

    def _contract_error(
        self, method: str, problems: Iterable[str], request: str, answer: Any
    ) -> HarnessError:
        return HarnessError(
            f"fault family {describe_family(self)} violated its contract in {method}: "
            f"{'; '.join(problems)}. It was called with {request} and returned "
            f"{short_repr(answer)}"
        )


def _request_text(act: Act | None) -> str:
    if act is None:
        return "no arguments"
    value = {"id": act.id, "targets": act.targets, "parameters": dict(act.parameters)}
    return f"{'start' if act.start else 'stop'}-{act.fault} {short_repr(value)}"


# --- the checks -----------------------------------------------------------------------------------


def family_problems(
    family: Any, promised_faults: frozenset[str] | None = None
) -> tuple[str, ...]:
    """List the reasons why an object is not a valid family.

    >>> class Rotten:
    ...     faults = {"rot"}
    ...     def draft(self, name, stream): ...
    >>> for problem in family_problems(Rotten(), frozenset({"rot"})):
    ...     print(problem)
    it is missing kinds, start, stop, heal
    faults must be a frozenset of names, not {'rot'}
    """
    return tuple(_family_problems(family, promised_faults))


def _family_problems(family: Any, promised_faults: frozenset[str] | None) -> Iterator[str]:
    missing_members = [name for name in _MEMBERS if not hasattr(family, name)]
    if missing_members:
        yield f"it is missing {', '.join(missing_members)}"
    not_callable = [
        name
        for name in _METHODS
        if name not in missing_members and not callable(getattr(family, name))
    ]
    if not_callable:
        yield f"{', '.join(not_callable)} must be callable"
    if "faults" in missing_members:
        return
    faults = family.faults
    if not isinstance(faults, frozenset) or not all(isinstance(f, str) and f for f in faults):
        yield f"faults must be a frozenset of names, not {short_repr(faults)}"
        return
    if promised_faults is not None and faults != promised_faults:
        yield (
            f"faults must match its factory ({_join_names(promised_faults)}), not "
            f"{_join_names(faults)}"
        )
    one_shot: Any = getattr(family, "one_shot", frozenset())
    if not isinstance(one_shot, frozenset) or not one_shot <= faults:
        yield f"one_shot must be a frozenset and a subset of faults, not {short_repr(one_shot)}"


def draft_problems(
    draft: Any,
    faults: Iterable[str],
    nodes: Sequence[str] = (),
    one_shot: frozenset[str] = frozenset(),
) -> tuple[str, ...]:
    """List the reasons why a draft cannot be turned into an operation.

    >>> draft_problems(Draft(fault="rot", targets=("leader", "n1")), {"rot"}, ["n1"])
    ()
    >>> for problem in draft_problems(Draft(fault="mold", targets="n1"), {"rot"}, ["n1"]):
    ...     print(problem)
    fault must be one of rot, not 'mold'
    targets must be a list of names, not 'n1'
    """
    if not isinstance(draft, Draft):
        return (f"it must return a Draft, but returned {short_repr(draft)}",)
    return tuple(_draft_problems(draft, frozenset(faults), nodes, one_shot))


def _draft_problems(
    draft: Draft, faults: frozenset[str], nodes: Sequence[str], one_shot: frozenset[str]
) -> Iterator[str]:
    if draft.fault not in faults:
        yield f"fault must be one of {_join_names(faults)}, not {draft.fault!r}"
    yield from value_problems(draft.targets, {})
    if _are_names(draft.targets):
        unknown_targets = [target for target in draft.targets if target not in (*nodes, *ROLES)]
        if unknown_targets:
            names = ", ".join((*nodes, *ROLES))
            yield f"targets must be nodes or roles ({names}), not {', '.join(unknown_targets)}"
    yield from value_problems((), draft.parameters)
    for name in ("lasting", "aimed"):
        if not isinstance(getattr(draft, name), bool):
            yield f"{name} must be True or False, not {short_repr(getattr(draft, name))}"
    is_one_shot = draft.fault in one_shot
    if draft.lasting is is_one_shot:  # they must be opposites
        yield f"lasting must be {not draft.lasting}, because one_shot is {_join_names(one_shot)}"


def outcome_problems(outcome: Any, nodes: Sequence[str] = ()) -> tuple[str, ...]:
    """List the reasons why an outcome cannot be turned into a completion.

    >>> outcome_problems((("n1",), {}, ()), ["n1"])
    ()
    >>> for problem in outcome_problems((("leader",), {1: 2}, [{"effective": True}]), ["n1"]):
    ...     print(problem)
    targets must name the affected nodes, not the role leader
    parameters must have string keys, not 1
    proof {'effective': True}: Object missing required field `target`
    >>> outcome_problems(None)
    ('it must return (targets, parameters, proofs), but returned None',)
    """
    if not isinstance(outcome, tuple | list) or len(outcome) != 3:
        return (
            f"it must return (targets, parameters, proofs), but returned {short_repr(outcome)}",
        )
    return tuple(_outcome_problems(outcome, nodes))


def _outcome_problems(outcome: Sequence[Any], nodes: Sequence[str]) -> Iterator[str]:
    targets, parameters, proofs = outcome
    yield from value_problems(targets, {})
    if _are_names(targets):
        roles = [target for target in targets if target in ROLES and target not in nodes]
        if roles:
            named = ", ".join(roles)
            yield f"targets must name the affected nodes, not the role {named}"
    yield from value_problems((), parameters)
    yield from proofs_problems(proofs)


def _are_names(targets: Any) -> bool:
    return not any(value_problems(targets, {}))


def _join_names(names: Iterable[str]) -> str:
    return ", ".join(sorted(names)) or "none"
