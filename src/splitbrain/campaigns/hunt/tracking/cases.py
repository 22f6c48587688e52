"""The state of a finding while it is confirmed and shrunk."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.findings import Failure
from splitbrain.campaigns.hunt.workers.tasks import Reply, Task
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.campaigns.shrink.plays import RepeatRun
from splitbrain.contracts.spec import TestSpec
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


class OpenCase(msgspec.Struct, kw_only=True, eq=False):
    """A finding whose follow-up has not finished.

    Attributes:
        run: a run of this hunt that shows the finding, if there is one.
        repeats: the confirmations that have not been tried, until one reproduces the finding.
        needs_only_report: whether the finding is neither shrunk nor repeated to measure its rate.
        ends_early: whether the failed run was set to end at its first violation.
        reruns: the specs of the runs that have repeated it so far.
    """

    finding: Finding
    run: RunResult | None = None
    repeats: Sequence[RepeatRun] = ()
    needs_only_report: bool = False
    ends_early: bool = False
    reruns: list[TestSpec] = msgspec.field(default_factory=list)

    def update(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> None:
        """Take in the reply to the latest task. ``failures`` are those of the run in the reply."""
        failure = next(
            (candidate for candidate in failures if candidate.shows(self.finding)), None
        )
        if isinstance(reply.value, Shrunk):
            self.finding = replace(self.finding, small=reply.value)
        elif isinstance(reply.value, SmallRun):
            self._take_small_run(reply.value, failure)
        else:
            self.reruns.append(task.spec)
            repeat = self.repeats[0] if self.repeats else None
            self.repeats = () if failure else self.repeats[1:]
            if repeat is not None and repeat.part:
                self._take_partial_rerun(repeat, reply, failure)
            else:
                self._take_rerun(reply, failure)

    def _take_small_run(self, small: SmallRun, failure: Failure | None) -> None:
        finding = self.finding
        if not finding.spec.is_simulated:
            rate = small if small.tried else finding  # there may have been no time to measure
            finding = replace(finding, small=small.shrunk, failed=rate.failed, tried=rate.tried)
        text = small.finished if failure is None else failure.finding
        self.finding = replace(
            finding,
            sentence=text.sentence,
            details=text.details,
            suspect=None if failure is None else failure.finding.suspect,
            directory=str(small.finished.directory),
            command=small.finished.again,
            test=str(small.test),
        )

    def _take_partial_rerun(
        self, repeat: RepeatRun, reply: Reply, failure: Failure | None
    ) -> None:
        """A shorter run that fails replaces the first one. One that passes is not counted."""
        if failure is None:
            text = f"not reproduced by repeating only {repeat.part} of the first run"
            self.finding = replace(self.finding, confirmation=text)
            return
        assert isinstance(reply.value, RunResult)
        self.run = reply.value
        shown = failure.finding
        self.finding = replace(
            self.finding,
            spec=shown.spec,
            kinds=shown.kinds,
            sentence=shown.sentence,
            details=shown.details,
            suspect=shown.suspect,
            digest=shown.digest,
            directory=shown.directory,
            command=shown.command,
            failed=2,
            tried=1 + self.reruns.count(repeat.spec),
            confirmation=f"reproduced by repeating only {repeat.part} of the first run",
        )

    def _take_rerun(self, reply: Reply, failure: Failure | None) -> None:
        finding, run = self.finding, reply.value
        if isinstance(run, RunResult) and not finding.directory:
            finding = replace(
                finding, directory=str(run.directory), command=finding.command or run.again
            )
        self.finding = replace(
            finding,
            tried=finding.tried + 1,
            failed=finding.failed if failure is None else finding.failed + 1,
            # An abandoned run has no digest, because its history is incomplete.
            identical=failure is not None and finding.digest in ("", failure.finding.digest),
        )
