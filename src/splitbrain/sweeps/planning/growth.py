"""Finds the calls that have made a plan outgrow its estimate. It does no I/O."""

from __future__ import annotations

from collections import Counter
from typing import Final

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.results.text import and_list, count, plural
from splitbrain.sweeps.calls import AttemptSchedule

_FACTOR: Final = 2
_NAMES_MAX: Final = 3


class PlanGrowth:
    """The attempts with faults that have been added since the plan was announced.

    Attributes:
        estimate: the number of attempts that were announced, or 0 before that.
        added: the further ones, each with the call that its last fault strikes.
    """

    def __init__(self) -> None:
        self.estimate = 0
        self.added: dict[AttemptSchedule, Name] = {}

    def add(self, schedule: AttemptSchedule) -> None:
        if self.estimate and schedule.steps:
            self.added[schedule] = schedule.steps[-1].point.name

    def responsible(self) -> dict[Name, int]:
        """Return the fewest calls without whose attempts the plan would not have doubled."""
        size = self.estimate + len(self.added)
        responsible = {}
        for name, attempts in Counter(self.added.values()).most_common():
            if size < _FACTOR * self.estimate:
                break
            responsible[name] = attempts
            size -= attempts
        return responsible

    def postponed(self) -> set[AttemptSchedule]:
        """Return the attempts that follow all others."""
        responsible = self.responsible()
        return {schedule for schedule, name in self.added.items() if name in responsible}

    def describe(self) -> str:
        """Name the responsible calls, or return "" if the plan has not doubled."""
        responsible = self.responsible()
        if not responsible:
            return ""
        calls = [f"{name} (+{count(attempts)})" for name, attempts in responsible.items()]
        if len(calls) > _NAMES_MAX:
            calls[_NAMES_MAX:] = [plural(len(calls) - _NAMES_MAX, "other call")]
        size = count(self.estimate + len(self.added))
        return (
            f"the plan grew from {count(self.estimate)} to {size} attempts, so those added at "
            f"{and_list(calls)} were moved to the end; the setting exclude skips a call"
        )
