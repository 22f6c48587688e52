"""Checks everything that a plug-in family of faults returns, and reports all problems at once.

Without this a wrong result would fail much later: in the schedule, in the history, or in a report
without faults.  ``check_family`` wraps a family and checks each result of ``draft``, ``start``,
``stop`` and ``heal``, so that the error names the plug-in's class and file:

    family Rotten (my_fault.py:9) broke its contract in start: targets should be a list of names, was
    'n1'; proof {'target': 'n1', 'effective': 'yes'}: Expected `bool | null`, got `str` ...; asked
    start-rot {'id': 'rot-1', 'targets': ('one',), 'parameters': {}}, answered ('n1', {}, [...])

Only plug-ins are checked; splitbrain's own families are type-checked.
"""

from __future__ import annotations

from collections.abc import Awaitable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from splitbrain.contracts.fault import Fault
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, whose
from splitbrain.harness.validate import check_awaitable, proof_problems, short_repr
from splitbrain.history.op import unwritable
from splitbrain.nemesis.base import ROLES, Act, Draft, Family, Outcome
from splitbrain.nemesis.custom import CustomFamily

_MEMBERS = ("faults", "kinds", "draft", "start", "stop", "heal")


def check_family(
    family: Any, nodes: Sequence[str], promised_faults: frozenset[str] | None = None
) -> CheckedFamily:
    """The family, wrapped so that all its results are checked.

    Args:
        family: what a factory of ``NEMESES`` made.
        nodes: names of the testbed's nodes.
        promised_faults: the faults that its factory names; None: any.

    Raises:
        HarnessError: it is not a family, or has other faults; its methods raise it for wrong results.
    """
    problems = family_problems(family, promised_faults)
    if problems:
        raise HarnessError(
            f"{describe_family(family)} is no family of faults: {'; '.join(problems)}"
        )
    return CheckedFamily(family, nodes)


def describe_family(family: Any) -> str:
    """The family's class, or its ``hurt`` function, with file and line if it is a plug-in."""
    family = family.family if isinstance(family, CheckedFamily) else family
    if isinstance(family, CustomFamily):
        return f"fault {family.definition.name!r} of {whose(family.definition.hurt)}"
    return whose(family)


class CheckedFamily:
    """A family whose results are checked."""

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
            problem = f"a frozenset of Fault should be returned, was {short_repr(kinds)}"
            raise self._contract_error("kinds", [problem], repr(name), kinds)
        return kinds

    def draft(self, name: str, stream: Stream) -> Draft:
        """A checked draft of a fault."""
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
            f"family {describe_family(self)} broke its contract in {method}: {'; '.join(problems)}; "
            f"asked {request}, answered {short_repr(answer)}"
        )


def _request_text(act: Act | None) -> str:
    if act is None:
        return "to heal all"
    value = {"id": act.id, "targets": act.targets, "parameters": dict(act.parameters)}
    return f"{'start' if act.start else 'stop'}-{act.fault} {short_repr(value)}"


# --- the checks -----------------------------------------------------------------------------------


def family_problems(
    family: Any, promised_faults: frozenset[str] | None = None
) -> tuple[str, ...]:
    """Why an object is not a family.

    >>> class Rotten:
    ...     faults = {"rot"}
    ...     def draft(self, name, stream): ...
    >>> for problem in family_problems(Rotten(), frozenset({"rot"})):
    ...     print(problem)
    it lacks kinds, start, stop, heal
    faults should be a frozenset of names, was {'rot'}
    """
    return tuple(_family_problems(family, promised_faults))


def _family_problems(family: Any, promised_faults: frozenset[str] | None) -> Iterator[str]:
    missing_members = [name for name in _MEMBERS if not hasattr(family, name)]
    if missing_members:
        yield f"it lacks {', '.join(missing_members)}"
    not_callable = [
        m for m in _MEMBERS[1:] if m not in missing_members and not callable(getattr(family, m))
    ]
    if not_callable:
        yield f"{', '.join(not_callable)} should be callable"
    if "faults" in missing_members:
        return
    faults = family.faults
    if not isinstance(faults, frozenset) or not all(isinstance(f, str) and f for f in faults):
        yield f"faults should be a frozenset of names, was {short_repr(faults)}"
        return
    if promised_faults is not None and faults != promised_faults:
        yield (
            f"faults should be those of its factory, {_join_names(promised_faults)}, "
            f"was {_join_names(faults)}"
        )
    one_shot: Any = getattr(family, "one_shot", frozenset())
    if not isinstance(one_shot, frozenset) or not one_shot <= faults:
        yield f"one_shot should be a frozenset of some of its faults, was {short_repr(one_shot)}"


def draft_problems(
    draft: Any,
    faults: Iterable[str],
    nodes: Sequence[str] = (),
    one_shot: frozenset[str] = frozenset(),
) -> tuple[str, ...]:
    """Why a draft cannot become an operation.

    >>> draft_problems(Draft(fault="rot", targets=("leader", "n1")), {"rot"}, ["n1"])
    ()
    >>> for problem in draft_problems(Draft(fault="mould", targets="n1"), {"rot"}, ["n1"]):
    ...     print(problem)
    fault should be one of rot, was 'mould'
    targets should be a list of names, was 'n1'
    """
    if not isinstance(draft, Draft):
        return (f"a Draft should be returned, was {short_repr(draft)}",)
    return tuple(_draft_problems(draft, frozenset(faults), nodes, one_shot))


def _draft_problems(
    draft: Draft, faults: frozenset[str], nodes: Sequence[str], one_shot: frozenset[str]
) -> Iterator[str]:
    if draft.fault not in faults:
        yield f"fault should be one of {_join_names(faults)}, was {draft.fault!r}"
    yield from _names_problems(draft.targets)
    if _are_names(draft.targets):
        unknown_targets = [target for target in draft.targets if target not in (*nodes, *ROLES)]
        if unknown_targets:
            names = ", ".join((*nodes, *ROLES))
            yield f"targets should be nodes or roles ({names}), not {', '.join(unknown_targets)}"
    yield from _parameter_problems(draft.parameters)
    for name in ("lasting", "aimed"):
        if not isinstance(getattr(draft, name), bool):
            yield f"{name} should be True or False, was {short_repr(getattr(draft, name))}"
    if draft.lasting is (draft.fault in one_shot):
        yield f"lasting should be {not draft.lasting}: one_shot is {_join_names(one_shot)}"


def outcome_problems(outcome: Any, nodes: Sequence[str] = ()) -> tuple[str, ...]:
    """Why an outcome cannot become a completion.

    >>> outcome_problems((("n1",), {}, ()), ["n1"])
    ()
    >>> for problem in outcome_problems((("leader",), {1: 2}, [{"effective": True}]), ["n1"]):
    ...     print(problem)
    targets should name the nodes that were hit, not the role leader
    parameters should have names, not 1
    proof {'effective': True}: Object missing required field `target`
    >>> outcome_problems(None)
    ('(targets, parameters, proofs) should be returned, was None',)
    """
    if not isinstance(outcome, tuple | list) or len(outcome) != 3:
        return (f"(targets, parameters, proofs) should be returned, was {short_repr(outcome)}",)
    return tuple(_outcome_problems(outcome, nodes))


def _outcome_problems(outcome: Sequence[Any], nodes: Sequence[str]) -> Iterator[str]:
    targets, parameters, proofs = outcome
    yield from _names_problems(targets)
    if _are_names(targets):
        roles = [target for target in targets if target in ROLES and target not in nodes]
        if roles:
            named = ", ".join(roles)
            yield f"targets should name the nodes that were hit, not the role {named}"
    yield from _parameter_problems(parameters)
    if not isinstance(proofs, tuple | list):
        yield f"proofs should be a list, was {short_repr(proofs)}"
        return
    for proof in proofs:
        yield from proof_problems(proof)


def _are_names(targets: Any) -> bool:
    return isinstance(targets, tuple | list) and all(
        isinstance(target, str) for target in targets
    )


def _names_problems(targets: Any) -> Iterator[str]:
    if not _are_names(targets):
        yield f"targets should be a list of names, was {short_repr(targets)}"


def _parameter_problems(parameters: Any) -> Iterator[str]:
    if not isinstance(parameters, Mapping):
        yield f"parameters should be a mapping, was {short_repr(parameters)}"
        return
    invalid_names = [name for name in parameters if not isinstance(name, str)]
    if invalid_names:
        yield f"parameters should have names, not {', '.join(map(repr, invalid_names))}"
    problem = unwritable("parameters", dict(parameters))
    if problem is not None:
        yield problem


def _join_names(names: Iterable[str]) -> str:
    return ", ".join(sorted(names)) or "none"
