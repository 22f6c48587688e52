"""The state of a finding while it is confirmed and shrunk."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.findings import Failure
from splitbrain.campaigns.hunt.workers.tasks import Reply, Run, Task
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.results.findings.damage import damages_of
from splitbrain.results.findings.identity import Outcome, counts_of
from splitbrain.results.hunts import Finding, Shrunk
from splitbrain.runner.result import RunResult

Purpose = Literal["confirming", "shrinking", "repeating"]


class FollowUp(msgspec.Struct, frozen=True):
    """The next task for a finding.

    Attributes:
        purpose: ``repeating`` measures how often a finding fails.
        seconds: the expected duration of a confirmation, if it is not negligible.
    """

    task: Task
    purpose: Purpose
    seconds: float = 0.0


def outcome_of(
    finding: Finding, task: Task, reply: Reply, failures: Sequence[Failure]
) -> Outcome:
    """Decide what a run shows about a finding. ``failures`` omits those that are in doubt."""
    if any(failure.shows(finding) for failure in failures):
        return "failed"
    run = reply.value
    if not isinstance(run, RunResult) or run.interrupted:
        return "other" if failures else "unknown"
    damages = damages_of(run.result)
    is_cut_short = isinstance(task, Run) and task.stop_on_anomaly
    if len(damages) != len(failures) or (damages and is_cut_short):
        return "other"
    return finding.pattern.outcome(run.result, damages)


class OpenCase(msgspec.Struct, kw_only=True, eq=False):
    """A finding whose follow-up has not finished.

    Attributes:
        run: a run of this hunt that shows the finding, if there is one.
        needs_only_report: whether the finding is neither shrunk nor repeated to measure its rate.
        ends_early: whether the failed run was set to end at its first violation.
        reruns: the number of runs that have repeated it so far.
    """

    finding: Finding
    run: RunResult | None = None
    needs_only_report: bool = False
    ends_early: bool = False
    reruns: int = 0

    @property
    def repetitions(self) -> int:
        """The number of reruns, or else the runs in the rate that an earlier hunt has measured."""
        return max(self.reruns, self.finding.rate.tried)

    def update(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> None:
        """Take in the reply to the latest task. ``failures`` are those of the run in the reply."""
        if isinstance(reply.value, Shrunk):
            self.finding = replace(self.finding, small=reply.value)
        elif isinstance(reply.value, SmallRun):
            self._take_small_run(reply.value, failures)
        else:
            self._take_rerun(task, reply, failures)

    def _take_small_run(self, small: SmallRun, failures: Sequence[Failure]) -> None:
        finding = replace(
            self.finding, signature=self.finding.pattern + small.identity, small=small.shrunk
        )
        if not finding.spec.is_simulated:
            finding = replace(finding, rate=small.rate)
        shown = next((each.finding for each in failures if each.shows(finding)), None)
        text = shown or small.finished
        self.finding = replace(
            finding,
            sentence=text.sentence,
            details=text.details,
            steps=shown.steps if shown else (),
            suspect=shown.suspect if shown else None,
            directory=str(small.finished.directory),
            command=small.finished.repeat_command,
            test=str(small.test),
            diagnosis=small.diagnosis if small.diagnosis.statement else None,
        )

    def _take_rerun(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> None:
        self.reruns += 1
        finding, run = self.finding, reply.value
        if isinstance(run, RunResult) and not finding.directory:
            finding = replace(
                finding,
                directory=str(run.directory),
                command=finding.command or run.repeat_command,
            )
        shown = next((each.finding for each in failures if each.shows(finding)), None)
        self.finding = replace(
            finding,
            rate=finding.rate + counts_of([outcome_of(finding, task, reply, failures)]),
            # An abandoned run has no digest, because its history is incomplete.
            identical=shown is not None and finding.digest in ("", shown.digest),
        )
