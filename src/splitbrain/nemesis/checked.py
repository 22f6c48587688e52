"""Checks what injectors return, so that the error names the plugin's class and file.

Without these checks a wrong result would fail much later: in the schedule, in the history, or in a
report without faults.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, whose
from splitbrain.harness.validate import check_awaitable, proof_problems, short_repr
from splitbrain.history.op import unwritable
from splitbrain.nemesis.base import FaultInjector


def checked_draw(injector: FaultInjector, stream: Stream) -> Injection:
    """The result of ``draw``; raises HarnessError if it cannot become an operation."""
    injection: Any = injector.draw(stream)
    if not isinstance(injection, Injection):
        problems = [f"an Injection should be returned, was {short_repr(injection)}"]
    else:
        problems = list(value_problems(injection.targets, injection.parameters))
        if injection.fault not in injector.faults:
            names = ", ".join(sorted(injector.faults))
            problems.append(f"fault should be one of {names}, was {injection.fault!r}")
    if problems:
        raise _contract_error(injector, "draw", problems)
    checked: Injection = injection
    return checked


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
        raise _contract_error(
            injector, method, [*problems, f"the operation has the id {injection.id}"]
        )
    return proofs


def _contract_error(
    injector: FaultInjector, method: str, problems: Sequence[str]
) -> HarnessError:
    return HarnessError(
        f"fault {whose(injector)} broke its contract in {method}: {'; '.join(problems)}"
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
