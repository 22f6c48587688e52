"""Rejects the parameters that a bundled fault would ignore, in schedules and in sequences.

An ignored parameter makes a run inject another fault than the one that the user asked for, and the
run may then pass. Each bundled fault therefore declares its parameters. A custom fault defines the
meaning of its own, so any name is accepted for it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from splitbrain.contracts.discovery import is_bundled
from splitbrain.errors import UnknownName
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.triggers.points import TRIGGER_PARAMETERS

_RECORDED_FOR_ALL: Final = ("leader", "service", "fallback")
_NEEDS_TRIGGER: Final = ("within_s", "delay_s")


def settable_parameters(fault: type[FaultInjector]) -> tuple[str, ...] | None:
    """Return the parameters that a user can give a fault, or None if it accepts any."""
    if not is_bundled(fault) or fault.optional_parameters is None:
        return None
    return (*fault.required_parameters, *fault.optional_parameters)


def parameter_problems(
    faults: Collection[type[FaultInjector]], parameters: Mapping[str, Any]
) -> Iterator[str]:
    """Yield an error message for each parameter that has no meaning for any of the faults."""
    settable: set[str] = set()
    accepted = {*TRIGGER_PARAMETERS, *_RECORDED_FOR_ALL}
    choices: dict[str, tuple[str, ...]] = {}
    for fault in faults:
        own = settable_parameters(fault)
        if own is None:
            return
        settable.update(own)
        accepted.update(own, fault.recorded_parameters)
        choices.update(fault.parameter_choices)
    for parameter, value in parameters.items():
        if parameter not in accepted:
            known = {*settable, "at", "node", *_NEEDS_TRIGGER}
            yield str(UnknownName("parameter", parameter, known))
        elif parameter in _NEEDS_TRIGGER and "at" not in parameters:
            yield f"parameter {parameter} has no effect without the parameter at"
        elif parameter in choices and value not in (None, *choices[parameter]):
            yield str(UnknownName(parameter, str(value), choices[parameter]))
