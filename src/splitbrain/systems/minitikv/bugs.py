"""The seeded bugs of minitikv (``cluster/bugs``) and its directed schedules."""

from __future__ import annotations

import inspect
from collections.abc import Mapping, Sequence

import msgspec

from splitbrain.cluster.bugs import all_bugs
from splitbrain.cluster.bugs.base import (
    ReproductionStep,
    SeededBug,
    at,
    cut,
    heal,
    scenes,
    transfer,
)
from splitbrain.contracts.instrumented import Bug
from splitbrain.contracts.spec import ScheduledFault


def _bug_of(bug: type[SeededBug]) -> Bug:
    finding = msgspec.structs.asdict(bug.finding)
    return Bug(
        name=bug.name,
        id=bug.id,
        story=inspect.getdoc(inspect.getmodule(bug)) or "",
        anomalies=bug.anomalies,
        **{**finding, "schedule": bug.name if bug.finding.schedule else ""},
    )


def _clock_beyond_lease(begin_s: float) -> Sequence[ReproductionStep]:
    """Make the leader n1 serve stale reads by slowing its clock beyond the lease's drift bound.

    The clock of n1 runs at 0.4 times true speed, and the other clocks at 1.2 times. The followers
    wait (T - tick) / 1.2 = 0.8 s before they elect a new leader, but the lease of n1 lasts 2/3 s /
    0.4 = 1.7 s. n1 is partitioned from the followers but not from its clients, so it still serves
    lease reads of values that n2 has overwritten.
    """
    cut_s, tag = begin_s, f"{begin_s:g}"
    return (
        transfer(cut_s - 2.0, "n1"),
        at(cut_s - 1.5, "start-clock-drift", f"slow-{tag}", "n1", rate=-0.6),
        at(cut_s - 0.8, "start-clock-drift", f"fast-{tag}", "n2", "n3", rate=0.2),
        cut(cut_s, f"n1-{tag}", "n1-n2", "n1-n3"),
        heal(cut_s + 2.5, f"n1-{tag}"),
        at(cut_s + 2.5, "stop-clock-drift", f"slow-{tag}"),
        at(cut_s + 2.5, "stop-clock-drift", f"fast-{tag}"),
    )


_SEEDED = sorted(
    (first for first, *_ in all_bugs().values()), key=lambda bug: (bug.id, len(bug.name))
)

BUGS: dict[str, Bug] = {bug.name: _bug_of(bug) for bug in _SEEDED}
"""The seeded bugs by name, sorted by id and then by the length of the name."""


def add_bugs(*bugs: type[SeededBug]) -> None:
    """Register the seeded bugs of a plugin, which apply only to simulated nodes.

    Classes with the same name form one bug. The first of them describes it.
    """
    for name in dict.fromkeys(bug.name for bug in bugs):
        classes = [bug for bug in bugs if bug.name == name]
        all_bugs()[name] = classes
        BUGS[name] = _bug_of(classes[0])


_STEPS: Mapping[str, Sequence[ReproductionStep]] = {
    **{bug.name: bug.finding.schedule for bug in _SEEDED if bug.finding.schedule},
    "clock-beyond-lease": scenes(_clock_beyond_lease, 6.0, 12.0, 18.0, 24.0),
}

SCHEDULES: Mapping[str, Sequence[ScheduledFault]] = {
    name: tuple(ScheduledFault(**msgspec.structs.asdict(step)) for step in steps)
    for name, steps in _STEPS.items()
}
"""The directed schedules, by the name used in ``--faults NAME``."""
