"""Turns the failures of a hunt's runs into findings, and reports each finding once.

A stuck cluster becomes a finding only with the full recovery limit, since it may just have been
slow.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path

from msgspec.structs import replace

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.drawing.distributions import RECOVERY_LIMIT_S
from splitbrain.campaigns.hunt.outcomes.findings import (
    Failure,
    HuntTotals,
    harm_of,
    is_violation,
)
from splitbrain.campaigns.hunt.outcomes.matching import (
    have_different_causes,
    have_same_cause,
    matching,
    new_id,
    with_known_id,
)
from splitbrain.campaigns.hunt.request import HuntReporter
from splitbrain.campaigns.hunt.tracking.cases import OpenCase, outcome_of
from splitbrain.campaigns.hunt.tracking.follow_ups import FollowUps
from splitbrain.campaigns.hunt.tracking.policies import HuntPolicy
from splitbrain.campaigns.hunt.tracking.rechecks import Rechecks, repeated_spec
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.campaigns.hunt.workers.tasks import Reply, Run, Task, command_of
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.campaigns.shrink.merged_tests import add_merged_tests
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import SplitbrainError
from splitbrain.results.findings.damage import STUCK
from splitbrain.results.findings.known import KnownFinding, covers, related
from splitbrain.results.findings.lookup import merged_findings
from splitbrain.results.hunts import Finding, Shrunk
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun


class Triage:
    """Decides which failures are new, and passes those to ``follow_ups``.

    Attributes:
        reported: the keys of the findings that the reporter has received.
        new: the keys of the findings with a failure that the file of known findings does not cover.
    """

    def __init__(
        self,
        state: HuntState,
        policy: HuntPolicy,
        follow_ups: FollowUps,
        *,
        example: TestSpec,
        reporter: HuntReporter,
        catalogs: Catalogs,
        show_progress: Callable[[], None],
    ) -> None:
        self._state = state
        self._policy = policy
        self._follow_ups = follow_ups
        self._reporter = reporter
        self._catalogs = catalogs
        self._show_progress = show_progress
        self._rechecks = Rechecks(state, policy, example)
        self._postponed: dict[str, OpenCase] = {}
        """New failures of earlier findings, which are needed only if the earlier test passes."""
        self.reported: set[str] = set()
        self.new: set[str] = set()

    # --- earlier findings -------------------------------------------------------------------------

    def retry_earlier_findings(self) -> None:
        for finding in self._state.total.findings.values():
            entries = [
                known
                for known in self._state.request.known
                if known.system == finding.spec.system
            ]
            if not covers(entries, finding.pattern):
                self._rechecks.start(finding)

    def handle_retry(
        self, finding: Finding, task: Task, reply: Reply, failures: Sequence[Failure]
    ) -> Sequence[Failure]:
        """Update the finding of an earlier hunt, and return the run's other failures."""
        if finding.key not in self._rechecks:  # it has been merged into another one
            return failures
        tested = self._rechecks.tested(finding.key)
        outcome = outcome_of(tested, task, reply, failures)
        answer = self._rechecks.add(finding, task.spec, outcome)
        postponed = self._postponed.get(finding.key)
        is_replaceable = postponed and postponed.finding.pattern.overlaps(tested.pattern)
        if answer == "unknown" and task.spec.is_simulated and is_replaceable:
            answer = "gone"  # its seed no longer fails, so the new failure is the better test
        if answer == "unknown":
            passes = self._rechecks.passes(finding.key)
            self._state.add_earlier(replace(finding, runs=0, last_seen=_today(), passes=passes))
            return failures
        self._rechecks.end(finding.key)
        self._postponed.pop(finding.key, None)
        finding = replace(finding, runs=1, last_seen=_today(), passes=0)
        if answer == "gone" and postponed is not None:
            self._reopen(postponed, finding)
        elif answer == "gone":
            self._record(replace(finding, gone=_today()))
            self._report_finding(replace(finding, gone=_today()))
        elif tested.key != finding.key or (
            task.spec.is_simulated and task.spec.seed != repeated_spec(finding).seed
        ):
            # Its own test no longer fails, so this failure reopens it with a new test.
            self._record(replace(finding, runs=0, gone=_today()))
        else:
            same = next(failure for failure in failures if failure.shows(tested))
            self._record(replace(finding, signature=same.finding.signature))
            self._note_if_new(finding.key, same)
            self._begin_case(OpenCase(finding=finding))
            return [failure for failure in failures if failure is not same]
        return failures

    @property
    def unsettled(self) -> tuple[Finding, ...]:
        """The earlier findings that have not occurred in this hunt, but are not gone either."""
        own = self._state.own.findings
        return tuple(each for each in self._rechecks.undecided if each.key not in own)

    def _reopen(self, case: OpenCase, earlier: Finding) -> None:
        """Replace the test of an earlier finding, which no longer fails, with a new failure."""
        case.finding = replace(case.finding, recurrences=earlier.recurrences + 1)
        self._record(replace(case.finding, runs=0))
        self._begin_case(case)

    # --- new failures -----------------------------------------------------------------------------

    def record_failures(
        self, task: Task, reply: Reply, failures: Sequence[Failure], *, is_rerun: bool = False
    ) -> None:
        """Record the failures of a run, and follow up on each that is the first of its finding."""
        spec = task.spec
        options = {**spec.options, **RunOptions.named(recovery_seconds=RECOVERY_LIMIT_S)}
        for position, failure in enumerate(failures):
            matches = matching(failure, self._state.total.findings.values())
            is_own = bool(matches) and matches[0].key in self._state.own.findings
            if failure.finding.cause.kind in STUCK and spec.options != options:
                if not (is_rerun and is_own):
                    patient_spec = replace(spec, options=options)
                    self._state.queue.append(self._state.make_run(patient_spec))
                continue
            finding = replace(
                failure.finding,
                after_s=self._state.total.processor_s,
                first_seen=_today(),
                last_seen=_today(),
            )
            if is_rerun and is_own:
                finding = replace(finding, runs=0, examples=())
            case = OpenCase(
                finding=finding,
                run=reply.value if isinstance(reply.value, RunResult) else None,
                needs_only_report=self._state.request.first and position > 0,
                ends_early=isinstance(task, Run) and task.stop_on_anomaly,
            )
            self._record_failure(failure, case, matches)

    def _record_failure(
        self, failure: Failure, case: OpenCase, matches: Sequence[Finding]
    ) -> None:
        findings, entries = self._state.total.findings, self._known_entries(failure)
        earlier = matches[0] if matches else with_known_id(case.finding, findings, entries)
        if earlier is None:
            case.finding = replace(case.finding, id=new_id(case.finding, findings, entries))
            self._record(case.finding)
        else:
            case.finding = replace(case.finding, id=earlier.id)
            self._add_failure(earlier, case.finding)
        key = case.finding.key
        self._note_if_new(key, failure)
        for other in matches:
            finding = self._state.total.findings[key]
            is_linked = finding.pattern.overlaps(other.pattern)
            if is_linked and not have_different_causes(finding, other):
                self._merge(other, into=finding)
        if key in self._rechecks:
            self._postponed.setdefault(key, case)
        elif key not in self.new and not case.finding.spec.is_simulated:
            return  # a known finding needs no follow-up
        elif earlier is not None and earlier.gone:
            self._reopen(case, earlier)
        elif not self._is_handled(key):
            case.needs_only_report |= key not in self.new
            known = self._state.total.findings[key]
            is_same_substrate = known.spec.substrate == case.finding.spec.substrate
            if known.test and is_same_substrate and self._rechecks.may_repeat(known.spec):
                case.finding = known
            self._begin_case(case)

    def _add_failure(self, earlier: Finding, new: Finding) -> None:
        """A finding keeps the run that the user has already been shown."""
        shown = self._state.own.findings.get(earlier.key)
        if shown is None or shown.gone:
            self._record(new)
            return
        self._record(
            replace(
                shown,
                runs=new.runs,
                examples=new.examples,
                own_signature=earlier.own_signature and shown.own_part.pattern,
                signature=new.signature,
                workloads=new.workloads,
                last_seen=new.last_seen,
            )
        )

    def _known_entries(self, failure: Failure) -> list[KnownFinding]:
        finding = failure.finding
        entries = self._state.request.known
        return related(entries, finding.spec.system, finding.pattern, failure.faults)

    def _note_if_new(self, key: str, failure: Failure) -> None:
        if not covers(self._known_entries(failure), failure.finding.pattern):
            self.new.add(key)

    def _merge(self, finding: Finding, *, into: Finding) -> None:
        """Make one finding a part of another. Each keeps its own test."""
        if finding.key == into.key or finding.gone:
            return
        own = self._state.own.findings.get(finding.key)
        self._record(
            replace(
                into,
                runs=own.runs if own else 0,
                own_signature=into.own_part.pattern,
                signature=into.pattern + finding.pattern,
                examples=finding.examples,
                workloads=finding.workloads,
                after_s=finding.after_s,
                first_seen=finding.first_seen,
            )
        )
        merged = replace(finding, runs=0, merged_into=into.id)
        self._record(merged)
        if finding.key in self.new:
            self.new.add(into.key)
        if finding.key in self._rechecks:
            self._rechecks.end(finding.key)
            self._postponed.pop(finding.key, None)
        for case in self._follow_ups.cases:
            if case.finding.key == finding.key:
                case.needs_only_report = True
        if own is not None:
            self._reporter.finding(merged)

    def _record(self, finding: Finding) -> None:
        self._state.add(HuntTotals(findings={finding.key: finding}))

    # --- follow-ups -------------------------------------------------------------------------------

    def handle_follow_up(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> None:
        """Update the cases of a task. A rerun may also reveal new findings."""
        self._state.add(HuntTotals(processor_s=reply.processor_s))
        for case in self._follow_ups.end(task.number):
            if isinstance(task, Run) or isinstance(reply.value, Shrunk | SmallRun):
                signature = self._state.total.findings[case.finding.key].own_part.signature
                case.finding = replace(case.finding, signature=signature)
                case.update(task, reply, failures)
                continue
            if isinstance(reply.value, BrokenRun):
                self._reporter.complain(f"{case.finding.key}: {reply.value.sentence}")
            self._follow_ups.cases.remove(case)
            self._report_finding(case.finding)
        if isinstance(task, Run):
            if task.spec.is_simulated:
                failures = [each for each in failures if is_violation(each.finding.cause)]
            self.record_failures(task, reply, failures, is_rerun=True)

    def _is_handled(self, key: str) -> bool:
        """Whether a finding has been reported, or is being followed up."""
        followed = (case.finding.key for case in self._follow_ups.cases)
        return key in self.reported or key in followed

    def _begin_case(self, case: OpenCase) -> None:
        case.finding = case.finding.own_part  # shrinking must not switch to a merged finding
        self._follow_ups.cases.append(case)
        self._show_progress()  # this announces it before any less harmful finding
        self.report_finished_cases()

    def report_finished_cases(self) -> None:
        for case in self._follow_ups.take_finished():
            self._report_finding(case.finding)

    def report_open_cases(self) -> None:
        """Report the findings whose follow-up the end of the hunt has cut off."""
        cases = (*self._follow_ups.cases, *self._postponed.values())
        for finding in sorted((case.finding for case in cases), key=harm_of):
            self._report_finding(finding)

    def _report_finding(self, finding: Finding) -> None:
        """Record a finding, merge it with any that has the same cause, and report it."""
        if not finding.command:
            finding = replace(finding, command=command_of(finding.spec, self._catalogs))
        self.reported.add(finding.key)
        self._record(replace(finding, runs=0))
        finding = self._state.own.findings[finding.key]
        if finding.merged_into:
            return
        self._reporter.finding(finding)
        if finding.key not in self.new:
            return  # a known finding must not share its symptoms with a new one
        for other in tuple(self._state.own.findings.values()):
            is_candidate = other.is_open and other.key in self.new and other.key != finding.key
            if is_candidate and have_same_cause(finding, other):
                self._merge(finding, into=other)
                break

    def complete_test_files(self) -> None:
        """Add the tests of merged findings to the pytest files of this hunt's findings."""
        findings = self._state.total.findings
        for key in self._state.own.findings:
            finding, merged = findings[key], merged_findings(findings[key], findings.values())
            if not (finding.is_open and finding.test and merged):
                continue
            try:
                add_merged_tests(Path(finding.test), merged, self._catalogs.of)
            except SplitbrainError as error:
                self._reporter.complain(f"the test of {key} is incomplete: {error}")


def _today() -> str:
    return f"{datetime.now(UTC):%Y-%m-%d}"
