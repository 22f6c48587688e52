"""Programs that a fault has left unable to start. In a sweep without a check, they are leads."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from splitbrain.checkers.runs.attempts import DURING_STARTUP
from splitbrain.nemesis.triggers.call_points import BEFORE
from splitbrain.results.attempts import failed_start_text, faults_text, when_text
from splitbrain.results.sweeps import Lead
from splitbrain.sweeps.calls import AttemptSchedule, FaultStep


class FailedStart(NamedTuple):
    """A program that was down at the end of an attempt.

    Attributes:
        exit_code: that of its last exit, or None if it stays alive without becoming ready.
        waited_s: how much time it has had.
        log_line: the line of its log that most likely explains this, or "".
    """

    node: str
    exit_code: int | None
    waited_s: float
    log_line: str

    @property
    def service(self) -> str:
        return self.node.rpartition("-")[0]

    @property
    def identity(self) -> tuple[str, int | None, str]:
        """Starts that differ only in words with digits, such as times and IDs, are one lead."""
        return self.service, self.exit_code, re.sub(r"\w*\d\w*", "", self.log_line)


@dataclass
class FailedStartLead:
    """A failed start that has recurred, or whose repetition was cut short by the time limit.

    Attributes:
        run: the directory of the attempt with ``schedule``.
        others: the further schedules that have had the same result.
    """

    start: FailedStart
    schedule: AttemptSchedule
    run: str
    others: set[AttemptSchedule] = field(default_factory=set)
    is_repeated: bool = True

    def record(self, repeat: Callable[[Sequence[str]], str]) -> Lead:
        """``repeat`` returns the command for the texts of a schedule."""
        start = self.start
        logged = f' (it logged "{start.log_line}")' if start.log_line else ""
        evidence = failed_start_text(start.node, start.exit_code, start.waited_s)
        return Lead(
            harm="down",
            subject=start.service,
            text=f"{start.node} cannot start{logged}",
            cause=faults_cause(self.schedule.steps),
            others=(f"{evidence}; if it is only slow, raise ready_s (--ready-s)",),
            attempts=len({self.schedule, *self.others}),
            run=self.run,
            repeat_command=repeat(self.schedule.texts),
            is_repeated=self.is_repeated,
            check_usage="add --check true, because a program that stays down fails every check",
        )


def faults_cause(steps: Sequence[FaultStep]) -> str:
    """Describe faults as the cause of a lead."""
    return f"after {', and then '.join(map(_fault_text, steps))}"


def _fault_text(step: FaultStep) -> str:
    point, name = step.point, step.point.name
    if step.is_between_actions:
        return f"{faults_text([step.fault])} of {name.callee} {when_text(point.occurrence)}"
    where = "at"
    if step.fault in ("kill", "power"):
        where = "preceding" if point.side == BEFORE else "following"
    text = (
        f"{faults_text([step.fault])} {where} {name.caller} -> {name.callee} {name.signature}"
    )
    return text + DURING_STARTUP if point.is_startup else text
