"""Finds the options and parameters of faults that cannot have their effect in a stack.

They are rejected, because the run would otherwise inject a different fault from the requested one,
and might pass for that reason.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from splitbrain.contracts.services import ServiceView, service_of
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.nemesis.faults.partition import ONE_WAY_SHAPES
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.stacks.targets import calls_matching

_BETWEEN_SERVICES: Final = ("random-halves", *sorted(ONE_WAY_SHAPES))
"""The shapes that select a two-way or a one-way cut between two services."""


def why_unused_shapes(
    spec: TestSpec, services: Sequence[ServiceView], shapes: Collection[str]
) -> str | None:
    """Return why a test's random partitions cannot take these shapes, or None."""
    targets = RotationOptions.of(spec).targets or ()
    reasons = [_why_unused(services, shapes, [target]) for target in targets]  # they take turns
    if reasons:
        return reasons[0] if all(reasons) else None
    return _why_unused(services, shapes, ())


def unused_parameter(fault: ScheduledFault, services: Sequence[ServiceView]) -> str | None:
    """Return an error message if a scheduled fault has a parameter that it would ignore."""
    parameters = fault.parameters
    has_explicit_cut = "cut" in parameters or "grudge" in parameters
    if fault.f == "start-partition" and "shape" in parameters and not has_explicit_cut:
        why = _why_unused(services, [str(parameters["shape"])], fault.targets)
        return f"parameter shape has no effect, because {why}" if why else None
    if (
        fault.f in ("start-lost-reply", "start-late-request")
        and "share" in parameters
        and _affects_only_calls(fault.targets, services)
    ):
        return (
            "parameter share has no effect between services, where the fault catches one call "
            "at a time. Remove it"
        )
    return None


def _why_unused(
    services: Sequence[ServiceView], shapes: Collection[str], targets: Sequence[str]
) -> str | None:
    for target in targets:
        if service_of(target, services):
            return f"the target {target} determines which links are cut. Remove one of the two"
    if not services or any(
        service.is_replicated and not service.is_spared for service in services
    ):
        return None
    for shape in shapes:
        if shape not in _BETWEEN_SERVICES:
            return (
                f"{shape} splits a replicated service, and the stack has none that faults may "
                f"affect. Between services, use {', '.join(_BETWEEN_SERVICES)}"
            )
    return None


def _affects_only_calls(targets: Collection[str], services: Sequence[ServiceView]) -> bool:
    """Whether the targets select calls between services rather than those of the clients."""
    client_nodes = {node for service in services if service.is_entry for node in service.nodes}
    return not set(targets) <= client_nodes and bool(calls_matching(targets, services))
