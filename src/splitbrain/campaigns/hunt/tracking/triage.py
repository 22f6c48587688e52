"""Turns the failures of a hunt's runs into findings, and reports each finding once.

A finding from an earlier hunt is gone only after ``HuntPolicy.attempts`` retries have not shown it,
because an intermittent failure may pass by chance. A stuck cluster becomes a finding only with the
full recovery limit, since it may just have been slow.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from datetime import UTC, datetime

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.drawing.distributions import RECOVERY_LIMIT_S
from splitbrain.campaigns.hunt.outcomes.findings import (
    STUCK,
    Failure,
    HuntTotals,
    harm_of,
    is_violation,
)
from splitbrain.campaigns.hunt.request import HuntReporter
from splitbrain.campaigns.hunt.tracking.cases import OpenCase
from splitbrain.campaigns.hunt.tracking.follow_ups import FollowUps
from splitbrain.campaigns.hunt.tracking.policies import HuntPolicy
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.campaigns.hunt.workers.tasks import Reply, Run, Task, command_of
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.contracts.shared_options import OutsideOptions, RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import node_settings
from splitbrain.results.hunts import Finding, Shrunk
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun


class Triage:
    """Decides which failures are new, and passes those to ``follow_ups``.

    Attributes:
        reported: the keys of the findings that the reporter has received.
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
        self._example = example
        self._follow_ups = follow_ups
        self._reporter = reporter
        self._catalogs = catalogs
        self._show_progress = show_progress
        self._pass_counts: Counter[str] = Counter()
        """The number of retries that passed, by finding key."""
        self.reported: set[str] = set()

    def retry_earlier_findings(self) -> None:
        """Queue a retry of each earlier finding that has the same target."""
        target = _target_of(self._example)
        for finding in self._state.total.findings.values():
            has_same_target = _target_of(finding.spec) == target
            if has_same_target and not finding.gone and self._may_repeat(finding.spec):
                small = finding.small
                self._state.retry(finding, finding.spec if small is None else small.spec)

    def _may_repeat(self, spec: TestSpec) -> bool:
        """A hunt must not touch servers that only an earlier hunt was given."""
        has_same_servers = _servers_of(spec) == _servers_of(self._example)
        return has_same_servers and self._policy.may_repeat(spec)

    def handle_follow_up(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> None:
        """Update the cases of a task. A rerun may also reveal new findings."""
        self._state.add(HuntTotals(processor_s=reply.processor_s))
        cases = self._follow_ups.end(task.number)
        for case in cases:
            if isinstance(task, Run) or isinstance(reply.value, Shrunk | SmallRun):
                case.update(task, reply, failures)
                continue
            if isinstance(reply.value, BrokenRun):
                self._reporter.complain(f"{case.finding.title}: {reply.value.sentence}")
            self._follow_ups.cases.remove(case)
            self._report_finding(case.finding)
        if isinstance(task, Run):
            unknown = [
                failure
                for failure in failures
                if failure.finding.key not in self._state.own.findings
                and (not task.spec.is_simulated or is_violation(failure.finding.cause))
            ]
            self.record_failures(task, reply, unknown)

    def handle_retry(
        self, finding: Finding, spec: TestSpec, failures: Sequence[Failure]
    ) -> Sequence[Failure]:
        """Update the finding of an earlier hunt, and return the run's other failures."""
        # An error or a stuck cluster does not show that the finding is gone.
        same = None
        for failure in failures:
            if failure.shows(finding) or not is_violation(failure.finding.cause):
                same = failure
                break
        if same is None:
            self._pass_counts[finding.key] += 1
            if self._pass_counts[finding.key] < self._policy.attempts:
                self._state.retry(finding, spec)
                return failures
        if same is not None and is_violation(finding.cause) and not finding.kind_id:
            has_same_name = same.finding.cause.kind == finding.cause.kind
            kind_id = same.finding.kind_id if has_same_name else finding.identity
            finding = msgspec.structs.replace(finding, kind_id=kind_id)
        finding = msgspec.structs.replace(
            finding, runs=1, last_seen=_today(), gone=_today() if same is None else ""
        )
        self._state.add(HuntTotals(findings={finding.key: finding}))
        if finding.gone:
            self._report_finding(finding)
        elif not self._is_handled(finding):
            self._begin_case(OpenCase(finding=finding))
        return [failure for failure in failures if failure is not same]

    def record_failures(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> None:
        """Record the failures of a run, and follow up on each that is the first with its cause."""
        spec = task.spec
        options = {**spec.options, **RunOptions.named(recovery_seconds=RECOVERY_LIMIT_S)}
        for position, failure in enumerate(failures):
            if failure.finding.cause.kind in STUCK and spec.options != options:
                patient_spec = msgspec.structs.replace(spec, options=options)
                self._state.queue.append(self._state.make_run(patient_spec))
                continue
            # A finding keeps the run that the user has already been shown.
            earlier = self._state.own.findings.get(failure.finding.key)
            finding = msgspec.structs.replace(
                failure.finding if earlier is None or earlier.gone else earlier,
                runs=1,
                examples=failure.finding.examples,
                after_s=self._state.total.processor_s,
                first_seen=_today(),
                last_seen=_today(),
            )
            self._state.add(HuntTotals(findings={finding.key: finding}))
            if self._is_handled(finding):
                continue
            known = self._state.total.findings[finding.key]
            if known.spec.substrate == spec.substrate and self._may_repeat(known.spec):
                finding = known
            case = OpenCase(
                finding=finding,
                run=reply.value if isinstance(reply.value, RunResult) else None,
                repeats=failure.repeats,
                needs_only_report=self._state.request.first and position > 0,
                ends_early=isinstance(task, Run) and task.stop_on_anomaly,
            )
            self._begin_case(case)

    def _is_handled(self, finding: Finding) -> bool:
        """Whether a finding has been reported, or is being followed up or retried."""
        followed = (case.finding for case in self._follow_ups.cases)
        open_keys = {other.key for other in (*followed, *self._state.retries.values())}
        return finding.key in self.reported or finding.key in open_keys

    def _begin_case(self, case: OpenCase) -> None:
        self._policy.begin(case)
        self._follow_ups.cases.append(case)
        self.report_finished_cases()
        self._show_progress()  # this announces it before any less harmful finding is reported

    def report_finished_cases(self) -> None:
        for case in self._follow_ups.take_finished():
            self._report_finding(case.finding)

    def report_open_cases(self) -> None:
        """Report the findings whose follow-up the end of the hunt has cut off."""
        for finding in sorted((case.finding for case in self._follow_ups.cases), key=harm_of):
            self._report_finding(finding)

    def _report_finding(self, finding: Finding) -> None:
        """Record a finding and pass it to the reporter."""
        if not finding.command:
            command = command_of(finding.spec, self._catalogs)
            finding = msgspec.structs.replace(finding, command=command)
        self.reported.add(finding.key)
        self._state.add(
            HuntTotals(findings={finding.key: msgspec.structs.replace(finding, runs=0)})
        )
        self._reporter.finding(self._state.own.findings[finding.key])


def _target_of(spec: TestSpec) -> tuple[object, ...]:
    return spec.system, spec.substrate, spec.bugs, spec.load, OutsideOptions.of(spec).outside


def _servers_of(spec: TestSpec) -> list[object]:
    return [spec.builtin_options.get(name) for name in ("endpoints", *node_settings())]


def _today() -> str:
    return f"{datetime.now(UTC):%Y-%m-%d}"
