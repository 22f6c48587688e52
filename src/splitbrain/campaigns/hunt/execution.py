"""The main loop of a hunt: assigns runs to workers and follows up on failures.

The first failure with a given cause is rerun with a report, and shrunk. These follow-up tasks take
priority over new runs. After the time limit no new run starts, and follow-ups and runs on real nodes
get a short grace period. Findings from earlier hunts are retried first.
``policies`` holds what depends on the kind of target.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import count

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.chooser import Choice, Chooser, Steering
from splitbrain.campaigns.hunt.cluster_workers import ClusterWorkers, clusters_here
from splitbrain.campaigns.hunt.configurations import Target
from splitbrain.campaigns.hunt.counting import totals_of, warnings_of
from splitbrain.campaigns.hunt.dask_clusters import DaskClusters
from splitbrain.campaigns.hunt.dask_workers import DaskWorkers
from splitbrain.campaigns.hunt.distributions import RECOVERY_LIMIT_S
from splitbrain.campaigns.hunt.findings import HARNESS, STUCK, HuntTotals, by_cause, finding_of
from splitbrain.campaigns.hunt.policies import (
    Policy,
    RealPolicy,
    SimulatedProgramPolicy,
    SimulationPolicy,
)
from splitbrain.campaigns.hunt.records import Records, write_page
from splitbrain.campaigns.hunt.request import Figures, HuntResult, Reporter, Request
from splitbrain.campaigns.hunt.state import HuntState
from splitbrain.campaigns.hunt.tasks import (
    LocalWorkers,
    Reply,
    Run,
    RunTwice,
    Task,
    Workers,
    command_of,
)
from splitbrain.campaigns.hunt.untried import untried
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, SplitbrainError
from splitbrain.results.hunts import Finding, Shrunk
from splitbrain.runner.pool import jobs_here
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

_POLL_S = 0.2
_SAVE_S = 10.0
_GRACE_S = 20.0
"""How long follow-ups and runs on real nodes may continue after the hunt's time limit."""


def run_hunt(
    target: Target,
    request: Request,
    catalogs: Catalogs,
    reporter: Reporter,
    *,
    jobs: int | None = None,
    dask: str | None = None,
) -> HuntResult:
    """Run a hunt on workers that suit the target, and write the hunt directory's HTML page.

    Args:
        jobs: the largest number of runs at once. The default is as many as this machine allows.
        dask: the address of a Dask scheduler.
    """
    chooser = target.chooser(request.seed)
    with ExitStack() as stack:
        signals = stack.enter_context(Signals(own_process=True).campaign())
        workers: Workers
        cluster: DaskClusters | DaskWorkers | None = None
        if target.real is not None and dask:
            cluster = DaskClusters(
                dask, target.load, catalogs, jobs=jobs, complain=reporter.complain
            )
            workers = stack.enter_context(cluster)
        elif target.real is not None:
            jobs = 1 if target.real.has_existing_nodes else jobs or clusters_here()
            workers = stack.enter_context(ClusterWorkers(jobs, complain=reporter.complain))
        else:
            workers = pool = stack.enter_context(LocalWorkers(jobs or jobs_here()))
            if dask:
                cluster = DaskWorkers(
                    dask, target.load, pool, simulates_program=target.simulates_program
                )
                workers = stack.enter_context(cluster)

        def is_scheduler_lost() -> bool:
            return cluster is not None and cluster.lost

        result = Hunt(
            request,
            configuration=target.configuration,
            chooser=chooser,
            workers=workers,
            reporter=reporter,
            catalogs=catalogs,
            fixed=target.given_options,
            simulates_program=target.simulates_program,
            step_of=workers.step_of
            if isinstance(workers, ClusterWorkers | DaskClusters)
            else lambda _: "",
            stopped=lambda: signals.count > 0 or is_scheduler_lost(),
        ).run()
        result = msgspec.structs.replace(result, lost_scheduler=is_scheduler_lost())
    records, catalog = Records(request.directory), catalogs.of(target.load)
    try:
        left_out = untried(target, result.own, chooser.skipped, catalog)
        result = msgspec.structs.replace(result, left_out=left_out)
    except SplitbrainError as error:  # for example, from a plugin's workload that was not used
        reporter.complain(f"cannot list what the hunt left out: {error}")
    try:
        write_page(records, result.total, catalog, catalogs, result.left_out)
    except HostError as error:  # the result is still valid without the page
        reporter.complain(str(error))
        return result
    return msgspec.structs.replace(result, page=records.page)


class Hunt:
    """A single hunt.

    Args:
        configuration: returns the spec for a choice.
        chooser: chooses the runs. The default is ``Steering``.
        stopped: returns whether the user has requested a stop.
        fixed: the options that shrinking must keep.
        simulates_program: whether the simulator runs the system's own ``program``.
        step_of: returns the step of a fault sequence that the task with a number has reached.

    Raises:
        MalformedFile, NewerStore: the directory is corrupt, or was written by a newer version.
        HostError: the directory cannot be written.
    """

    def __init__(
        self,
        request: Request,
        *,
        configuration: Callable[[Choice], TestSpec],
        workers: Workers,
        reporter: Reporter,
        catalogs: Catalogs,
        stopped: Callable[[], bool],
        chooser: Chooser | None = None,
        fixed: frozenset[str] = frozenset(),
        simulates_program: bool = False,
        step_of: Callable[[int], str] = lambda _: "",
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._request = request
        self._configuration = configuration
        self._workers = workers
        self._reporter = reporter
        self._catalogs = catalogs
        self._is_stopped = stopped
        self._step_of = step_of
        self._chooser = chooser or Steering(request.seed)
        self._state = HuntState(request, reporter.complain, clock)
        self._example = configuration(Choice(0))
        self._policy: Policy
        if self._example.substrate != "sim":
            self._policy = RealPolicy(self._state, fixed)
        elif simulates_program:
            self._policy = SimulatedProgramPolicy(self._state, catalogs)
        else:
            self._policy = SimulationPolicy(self._state)
        self._run_numbers = count(1)
        self._running_tasks: dict[int, Task] = {}
        self._plan_steps: dict[int, str] = {}
        """The ``Choice.step`` of each unfinished run, by the number of its task."""
        self._followups: dict[int, Finding] = {}
        """Findings, by the number of their follow-up task."""
        self._pass_counts: Counter[str] = Counter()
        """The number of retries that passed, by finding key."""
        self._reported: set[str] = set()
        self._is_finishing = False

    def run(self) -> HuntResult:
        """Hunt until the time limit is reached or the user stops the hunt.

        Raises:
            HostError: the workers cannot continue. The results so far have been saved.
        """
        self._try_again(self._state.total.findings.values())
        saved_s = 0.0
        while not self._is_over():
            self._assign_tasks()
            try:
                replies = self._workers.replies(_POLL_S)
            except HostError:
                self._finish()
                raise
            for reply in replies:
                self._handle_reply(reply)
            self._reporter.progress(self._figures())
            if self._state.seconds - saved_s > _SAVE_S:
                saved_s = self._state.seconds
                self._state.save()
        self._finish()
        return HuntResult(
            own=self._state.own,
            total=self._state.total,
            seconds=self._state.seconds,
            interrupted=self._is_stopped(),
            saved=not self._state.save_error,
            substrate=self._example.substrate,
            unsupported=self._policy.unsupported,
            nondeterminism=self._policy.nondeterminism,
        )

    def _finish(self) -> None:
        self._is_finishing = True
        self._state.save()  # an impatient user may kill the hunt while its runs stop
        for reply in self._workers.give_up() or ():
            self._handle_reply(reply)
        for finding in self._followups.values():
            self._report_finding(finding)
        for failure in self._policy.unconfirmed():
            report = f"\nreport  {failure.directory}/report.html" if failure.directory else ""
            self._reporter.complain(
                f"the hunt ended before it could confirm this failure: {failure.sentence}{report}"
            )
        self._state.save()

    # --- scheduling -------------------------------------------------------------------------------

    def _is_time_over(self) -> bool:
        is_spent = self._state.total.processor_s >= self._request.processor_s
        return is_spent or not self._policy.may_start_run()

    def _is_over(self) -> bool:
        if self._is_stopped() or self._policy.unsupported:
            return True
        is_grace_over = self._state.seconds >= self._request.seconds + _GRACE_S
        tasks = (*self._running_tasks.values(), *self._state.queue)
        if self._followups or any(isinstance(task, RunTwice) for task in tasks):
            return is_grace_over
        if self._request.first and any(
            finding.key in self._reported and not finding.gone
            for finding in self._state.own.findings.values()
            if not (self._request.past_errors and finding.cause.checker == HARNESS)
        ):
            return True
        if any(map(self._policy.is_awaited, tasks)):
            return is_grace_over
        return self._is_time_over()

    def _assign_tasks(self) -> None:
        while self._workers.free:
            if self._state.queue:
                task = self._state.queue.popleft()
            elif self._is_time_over() or (self._request.first and self._followups):
                return
            else:
                number = next(self._run_numbers)
                choice = self._chooser.choose(number, self._state.total)
                spec = self._policy.prepared(self._configuration(choice))
                task = self._state.make_run(spec)
                self._plan_steps[task.number] = choice.step
                self._state.queue.extend(self._policy.extra_tasks(spec))
            self._running_tasks[task.number] = task
            self._workers.start(task)

    def _try_again(self, findings: Iterable[Finding]) -> None:
        """Queue a retry of each earlier finding that has the same target."""
        target = _target_of(self._example)
        for finding in findings:
            if _target_of(finding.spec) == target and not finding.gone:
                small = finding.small
                self._state.retry(finding, finding.spec if small is None else small.spec)

    # --- replies ----------------------------------------------------------------------------------

    def _handle_reply(self, reply: Reply) -> None:
        task = self._running_tasks.pop(reply.number)
        self._plan_steps.pop(reply.number, None)
        if self._policy.intercept(task, reply):
            return
        failure = _failure_of(task, reply)
        if doubt := self._policy.review(task, reply, failure):
            failure = None
        if finding := self._followups.pop(reply.number, None):
            self._handle_follow_up(finding, task, reply, failure)
            return
        self._count_run(task.spec, reply, failure, doubt)
        if finding := self._state.retries.pop(reply.number, None):
            self._handle_retry(finding, task.spec, has_failed=failure is not None)
        elif failure is not None:
            self._record_failure(failure, reply)

    def _handle_follow_up(
        self, finding: Finding, task: Task, reply: Reply, failure: Finding | None
    ) -> None:
        self._state.add(HuntTotals(processor_s=reply.processor_s))
        if isinstance(reply.value, BrokenRun) and not isinstance(task, Run):
            self._reporter.complain(f"{finding.cause}: {reply.value.sentence}")
            self._report_finding(finding)
            return
        if failure is not None and self._policy.is_separate(failure, finding):
            self._record_failure(failure, reply)
            failure = failure if finding.cause.kind in failure.kinds else None
        self._advance(_followed_up(finding, reply, failure))

    def _handle_retry(self, finding: Finding, spec: TestSpec, *, has_failed: bool) -> None:
        self._pass_counts[finding.key] += not has_failed
        if not has_failed and self._pass_counts[finding.key] < self._policy.attempts:
            self._state.retry(finding, spec)
            return
        finding = msgspec.structs.replace(
            finding, runs=1, last_seen=_today(), gone="" if has_failed else _today()
        )
        self._state.add(HuntTotals(findings={finding.key: finding}))
        self._advance(finding)

    def _count_run(
        self, spec: TestSpec, reply: Reply, failure: Finding | None, doubt: str
    ) -> None:
        run = reply.value
        assert run is None or isinstance(run, RunResult | BrokenRun)
        self._state.broken_runs += isinstance(run, BrokenRun)
        self._state.add(totals_of(spec, reply, failure, doubt, self._state.total))
        self._chooser.learn(spec, run, reply.observation, reply.processor_s)
        for text in warnings_of(reply):
            self._state.complain_once(text)
        for workload, reason in self._chooser.skipped.items():
            self._state.complain_once(f"skipping the workload {workload}, because {reason}")

    def _record_failure(self, failure: Finding, reply: Reply) -> None:
        """Record a failed run, and follow up on it if it is the first with its cause."""
        spec = failure.spec
        options = {**spec.options, **RunOptions.named(recovery_seconds=RECOVERY_LIMIT_S)}
        if failure.cause.kind in STUCK and spec.options != options:
            patient_spec = msgspec.structs.replace(spec, options=options)
            self._state.queue.append(self._state.make_run(patient_spec))
            return
        finding = msgspec.structs.replace(
            failure,
            after_s=self._state.total.processor_s,
            first_seen=_today(),
            last_seen=_today(),
        )
        self._state.add(HuntTotals(findings={finding.key: finding}))
        open_findings = (*self._followups.values(), *self._state.retries.values())
        if finding.key not in self._reported | {other.key for other in open_findings}:
            known = self._state.total.findings[finding.key]
            run = reply.value if isinstance(reply.value, RunResult) else None
            self._advance(known if known.spec.substrate == spec.substrate else finding, run)

    def _advance(self, finding: Finding, run: RunResult | None = None) -> None:
        """Queue the next follow-up task for a finding, or report the finding if none is left.

        Args:
            run: the failed run, if the finding is new.
        """
        is_done = finding.gone or self._is_stopped() or self._is_finishing
        task = None if is_done else self._policy.follow_up(finding, run)
        if task is None:
            self._report_finding(finding)
        else:
            self._followups[task.number] = finding
            self._state.queue.append(task)

    def _report_finding(self, finding: Finding) -> None:
        """Record a finding and pass it to the reporter."""
        if not finding.command:
            command = command_of(finding.spec, self._catalogs)
            finding = msgspec.structs.replace(finding, command=command)
        self._reported.add(finding.key)
        self._state.add(
            HuntTotals(findings={finding.key: msgspec.structs.replace(finding, runs=0)})
        )
        self._reporter.finding(self._state.own.findings[finding.key])

    def _current_step(self) -> str:
        """Return the step of the oldest run that is playing a sequence, or else that of the plan."""
        steps = (*map(self._step_of, self._plan_steps), *self._plan_steps.values())
        return next(filter(None, steps), "")

    def _figures(self) -> Figures:
        findings = [each for each in self._state.own.findings.values() if not each.gone]
        return Figures(
            seconds=self._state.seconds,
            runs=self._state.own.runs,
            simulated_s=self._state.own.simulated_s,
            places=self._policy.coverage_points(self._example.system),
            findings=len(by_cause(findings)),
            kinds=tuple(finding.cause.kind for finding in findings),
            followed=tuple(self._followups.values()),
            step=self._current_step(),
            faults=self._state.own.faults,
        )


def _followed_up(finding: Finding, reply: Reply, failure: Finding | None) -> Finding:
    """Update a finding with the reply to its last task. ``failure`` is a rerun's finding."""
    value = reply.value
    if isinstance(value, Shrunk):
        return msgspec.structs.replace(finding, small=value)
    if isinstance(value, SmallRun):
        if finding.spec.substrate != "sim":
            rate = value if value.tried else finding  # there may have been no time to measure
            finding = msgspec.structs.replace(
                finding, small=value.shrunk, failed=rate.failed, tried=rate.tried
            )
        return msgspec.structs.replace(
            finding,
            sentence=value.finished.sentence,
            details=value.finished.details,
            directory=str(value.finished.directory),
            command=value.finished.again,
            test=str(value.test),
        )
    if isinstance(value, RunResult) and not finding.directory:
        finding = msgspec.structs.replace(
            finding, directory=str(value.directory), command=finding.command or value.again
        )
    return msgspec.structs.replace(
        finding,
        tried=finding.tried + 1,
        failed=finding.failed + (failure is not None),
        # An abandoned run has no digest, because its history is incomplete.
        identical=failure is not None and finding.digest in ("", failure.digest),
    )


def _failure_of(task: Task, reply: Reply) -> Finding | None:
    run, seen = reply.value, reply.observation
    failure = finding_of(run, task.spec) if isinstance(run, RunResult | BrokenRun) else None
    if failure and failure.cause.checker == HARNESS and seen and seen.unimplemented:
        return None  # the chooser skips this workload from now on
    return failure


def _target_of(spec: TestSpec) -> tuple[object, ...]:
    return spec.system, spec.substrate, spec.bugs, spec.load


def _today() -> str:
    return f"{datetime.now(UTC):%Y-%m-%d}"
