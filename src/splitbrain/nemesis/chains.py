"""The random schedule in which each fault strikes during the recovery from the previous one.

Recovery code runs rarely, and is interrupted even more rarely. Below, I is the nemesis interval.

A chain has four faults, which do not overlap. Each lasts between 0.05 I and I, and the next one
starts 0.02 I to I after its end. Short times are as likely as long ones on a logarithmic scale,
because a recovery can take milliseconds or seconds. A later fault usually targets either the nodes
that are recovering, or the leader, which may be new. A quiet period follows each chain.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from splitbrain.contracts.generator import Context, Generator
from splitbrain.env.random import Random, Stream
from splitbrain.harness.generator.lift import DONE
from splitbrain.history.op import Op
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.rotation import (
    Overrides,
    Rotation,
    RotationFault,
    TurnPlan,
    can_retarget,
)

CHAIN_SIZE = 4
_DURATION_I, _GAP_I, _QUIET_I = (0.05, 1.0), (0.02, 1.0), (0.7, 1.5)
_RECOVERING = "recovering"
"""A placeholder for the targets of the previous fault."""
_LATER_TARGETS = (_RECOVERING, _RECOVERING, _RECOVERING, "leader", "leader", "")


def _log_uniform(stream: Stream, least: float, most: float) -> float:
    return float(least * (most / least) ** stream.random())


class _ChainPlan(TurnPlan):
    def _draw(self, number: int) -> RotationFault:
        round_number, package = self._package_at(number)
        stream = self._random.stream("fault", number)
        draft, injector = self._draw_from(package, stream)
        position, target = number % CHAIN_SIZE, stream.choice(_LATER_TARGETS)
        has_targets = draft.targets or (
            draft.fault == "partition" and not self._overrides.shapes
        )
        is_free = has_targets and can_retarget(draft, injector) and not self._overrides.targets
        if target == _RECOVERING and self._overrides.limits(injector):
            target = ""
        if position and target and is_free:
            parameters = {k: v for k, v in draft.parameters.items() if k != "shape"}
            draft = replace(draft, targets=(target,), parameters=parameters)
        quiet = _QUIET_I if position == CHAIN_SIZE - 1 else _GAP_I
        fault = RotationFault(
            package=package,
            draft=draft,
            duration_ns=int(self._interval_ns * _log_uniform(stream, *_DURATION_I)),
            quiet_ns=int(self._interval_ns * _log_uniform(stream, *quiet)),
            overlaps_next=False,
        )
        return self._with_overrides(fault, injector, round_number)


class Chains(Rotation, frozen=True, kw_only=True):
    """The schedule for chains.

    Attributes:
        nodes: the test's nodes. Some faults have other targets, such as clients.
        recovering: the targets of the latest fault that had any. A partition has none, and
            contributes the node that was the leader.
    """

    nodes: tuple[str, ...]
    recovering: tuple[str, ...] = ("leader",)

    def _next_fault(self) -> RotationFault:
        fault = super()._next_fault()
        if fault.draft.targets != (_RECOVERING,):
            return fault
        is_partition = fault.draft.fault == "partition"  # isolating every node cuts no link
        targets = self.recovering[:1] if is_partition else self.recovering
        return replace(fault, draft=replace(fault.draft, targets=targets))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        after = super().update(test, ctx, event)
        assert isinstance(after, Chains)
        value = event.value if isinstance(event.value, Mapping) else {}
        if not (event.f.startswith("start-") and "proof" in value):
            return after
        names = value["targets"] or [value["parameters"].get("leader")]
        nodes = tuple(name for name in names if name in self.nodes)
        return replace(after, recovering=nodes or self.recovering)


def chain_schedule(
    nemeses: Mapping[str, FaultInjector],
    interval_ns: int,
    now_ns: int,
    random: Random,
    *,
    overrides: Overrides,
    nodes: tuple[str, ...],
) -> Generator:
    """Return a generator of chains of these faults and groups, from ``now_ns``."""
    if not nemeses:
        return DONE
    plan = _ChainPlan(nemeses, interval_ns, random, overrides)
    return Chains(plan=plan, due_ns=plan.first_ns(now_ns), nodes=nodes)
