"""The main loop of a hunt: assigns runs to workers and follows up on failures.

The first failure of each finding is confirmed and shrunk, in tasks that ``follow_ups``
schedules. After the time limit no new run starts, and follow-ups and runs on real nodes get a short
grace period. Findings from earlier hunts are retried first. ``policies`` holds what depends on the
kind of target.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from itertools import count

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.dask.clusters import DaskClusters
from splitbrain.campaigns.hunt.dask.workers import DaskWorkers
from splitbrain.campaigns.hunt.outcomes.findings import (
    HARNESS,
    Failure,
    failures_of,
    open_findings,
)
from splitbrain.campaigns.hunt.planning.chooser import Chooser, ConfigurationChoice, RandomRuns
from splitbrain.campaigns.hunt.planning.configurations import Target
from splitbrain.campaigns.hunt.planning.untried import untried
from splitbrain.campaigns.hunt.request import HuntFigures, HuntReporter, HuntRequest, HuntResult
from splitbrain.campaigns.hunt.summary.doubts import limit_entries
from splitbrain.campaigns.hunt.tracking.counting import limits_of, totals_of, warnings_of
from splitbrain.campaigns.hunt.tracking.follow_ups import FollowUps
from splitbrain.campaigns.hunt.tracking.lasting_nodes import LastingNodesPolicy
from splitbrain.campaigns.hunt.tracking.policies import (
    HuntPolicy,
    RealPolicy,
    SimulatedProgramPolicy,
    SimulationPolicy,
)
from splitbrain.campaigns.hunt.tracking.records import Records, write_page
from splitbrain.campaigns.hunt.tracking.redundancy import RedundancyControls
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.campaigns.hunt.tracking.triage import Triage
from splitbrain.campaigns.hunt.workers.cluster_workers import ClusterWorkers
from splitbrain.campaigns.hunt.workers.tasks import (
    LocalWorkers,
    Reply,
    Run,
    RunTwice,
    Task,
    Workers,
)
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import InspectsLastingNodes, LastingNodes
from splitbrain.env.native_crash import CLIENT_PROGRAM_ADVICE
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, SplitbrainError
from splitbrain.results.findings.damage import without_numbers
from splitbrain.results.hunts import Finding
from splitbrain.results.verdict_layout import Entry
from splitbrain.runner.bundled_substrates import substrate_with
from splitbrain.runner.pool import jobs_here
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

_POLL_S = 0.2
_SAVE_S = 10.0
_GRACE_S = 20.0
"""How long follow-ups and runs on real nodes may continue after the hunt's time limit."""


def run_hunt(
    target: Target,
    request: HuntRequest,
    catalogs: Catalogs,
    reporter: HuntReporter,
    *,
    jobs: int | None = None,
    dask: str | None = None,
) -> HuntResult:
    """Run a hunt on workers that suit the target, and write the hunt directory's HTML page.

    Args:
        jobs: the largest number of runs at once. The default is as many as this machine allows.
        dask: the address of a Dask scheduler.
    """
    lasting_nodes = _lasting_nodes(target)
    chooser = target.chooser(request.seed, request.seconds)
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
            jobs = 1 if target.real.has_existing_nodes else jobs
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
            lasting_nodes=lasting_nodes,
            step_of=workers.step_of
            if isinstance(workers, ClusterWorkers | DaskClusters)
            else lambda _: "",
            stopped=lambda: signals.count > 0 or is_scheduler_lost(),
        ).run()
        result = msgspec.structs.replace(
            result, lost_scheduler=is_scheduler_lost(), expects_faults=target.has_faults
        )
    records, catalog = Records(request.directory), catalogs.of(target.load)
    try:
        left_out = untried(target, result.own, chooser.skipped)
        result = msgspec.structs.replace(result, left_out=left_out)
    except SplitbrainError as error:  # for example, from a plugin's workload that was not used
        reporter.complain(f"cannot list what the hunt left out: {error}")
    try:
        write_page(
            records,
            result.total,
            catalog,
            catalogs,
            result.left_out,
            _doubt_for_page(result),
            known=result.known,
            limits=list(limit_entries(result)),
        )
    except HostError as error:  # the result is still valid without the page
        reporter.complain(str(error))
        return result
    return msgspec.structs.replace(result, page=records.page)


def _doubt_for_page(result: HuntResult) -> str:
    """The page must not show a hunt as valid if its exit code is not 0."""
    if result.findings or result.exit_code == 0:
        return ""
    return result.unsupported.partition("\n")[0] or result.doubt or "it ended with an error"


def _lasting_nodes(target: Target) -> LastingNodes | None:
    if target.real is None:
        return None
    substrate = substrate_with(InspectsLastingNodes, target.real.substrate)
    if substrate is None:
        return None
    example = target.configuration(ConfigurationChoice(0))
    return substrate.lasting_nodes(example, target.all_faults)


class Hunt:
    """A single hunt.

    Args:
        configuration: returns the spec for a choice.
        chooser: chooses the runs. The default is ``RandomRuns``.
        stopped: returns whether the user has requested a stop.
        fixed: the options that shrinking must keep.
        simulates_program: whether the simulator runs the system's own ``program``.
        lasting_nodes: the nodes, if each run must wait until they have recovered.
        step_of: returns the step of a fault sequence that the task with a number has reached.

    Raises:
        MalformedFile, NewerStore: the directory is corrupt, or was written by a newer version.
        HostError: the directory cannot be written.
    """

    def __init__(
        self,
        request: HuntRequest,
        *,
        configuration: Callable[[ConfigurationChoice], TestSpec],
        workers: Workers,
        reporter: HuntReporter,
        catalogs: Catalogs,
        stopped: Callable[[], bool],
        chooser: Chooser | None = None,
        fixed: frozenset[str] = frozenset(),
        simulates_program: bool = False,
        lasting_nodes: LastingNodes | None = None,
        step_of: Callable[[int], str] = lambda _: "",
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._request = request
        self._configuration = configuration
        self._workers = workers
        self._reporter = reporter
        self._is_stopped = stopped
        self._step_of = step_of
        self._chooser = chooser or RandomRuns(request.seed)
        self._state = HuntState(request, reporter.complain, clock)
        self._example = configuration(ConfigurationChoice(0))
        self._policy: HuntPolicy
        if lasting_nodes is not None:
            self._policy = LastingNodesPolicy(self._state, fixed, lasting_nodes)
        elif not self._example.is_simulated:
            self._policy = RealPolicy(self._state, fixed)
        elif simulates_program:
            self._policy = SimulatedProgramPolicy(self._state, catalogs)
        else:
            self._policy = SimulationPolicy(self._state)
        self._run_numbers = count(1)
        self._running_tasks: dict[int, Task] = {}
        self._plan_steps: dict[int, str] = {}
        """The ``ConfigurationChoice.step`` of each unfinished run, by the number of its task."""
        self._limits: dict[str, Entry] = {}
        """The limits of the runs, by their text without its numbers."""
        self._redundancy = RedundancyControls(self._state, fixed)
        self._follow_ups = FollowUps(self._state, self._policy)
        self._triage = Triage(
            self._state,
            self._policy,
            self._follow_ups,
            example=self._example,
            reporter=reporter,
            catalogs=catalogs,
            show_progress=self._show_progress,
        )

    def run(self) -> HuntResult:
        """Hunt until the time limit is reached or the user stops the hunt.

        Raises:
            HostError: the workers cannot continue. The results so far have been saved.
        """
        self._triage.retry_earlier_findings()
        saved_s = 0.0
        while not self._is_over():
            try:
                self._assign_tasks()
                replies = self._workers.replies(_POLL_S)
            except HostError:
                self._finish()
                raise
            for reply in replies:
                self._handle_reply(reply)
            self._triage.report_finished_cases()
            self._show_progress()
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
            client_crashes=dict(self._state.client_crashes),
            unconfirmed=(*self._policy.unconfirmed(), *self._redundancy.unconfirmed()),
            unsettled=self._triage.unsettled,
            known=frozenset(self._state.own.findings.keys() - self._triage.new),
            limits=(*self._limits.values(), *self._redundancy.limits()),
        )

    def _finish(self) -> None:
        self._state.save()  # an impatient user may kill the hunt while its runs stop
        has_findings = bool(self._new_findings())
        is_undecided = not (has_findings or self._policy.unsupported or self._is_stopped())
        if is_undecided and isinstance(self._workers, ClusterWorkers | DaskClusters):
            replies = self._workers.give_up(awaits_recovery=True)
        else:
            replies = self._workers.give_up() or ()
        for reply in replies:
            self._handle_reply(reply)
        self._triage.report_open_cases()
        self._triage.complete_test_files()
        self._state.save()
        self._state.save_records()
        self._policy.finish(self._is_stopped)

    def _new_findings(self) -> list[Finding]:
        return [each for each in open_findings(self._state.own) if each.key in self._triage.new]

    # --- scheduling -------------------------------------------------------------------------------

    def _is_time_over(self) -> bool:
        is_spent = self._state.total.processor_s >= self._request.processor_s
        return is_spent or not self._policy.may_start_run()

    def _is_over(self) -> bool:
        if self._is_stopped() or self._policy.unsupported:
            return True
        is_grace_over = self._state.seconds >= self._request.seconds + _GRACE_S
        tasks = (*self._running_tasks.values(), *self._state.queue)
        if self._follow_ups.cases or any(isinstance(task, RunTwice) for task in tasks):
            return is_grace_over
        if self._request.first and any(
            finding.key in self._triage.reported
            for finding in self._new_findings()
            if not (self._request.past_errors and finding.cause.checker == HARNESS)
        ):
            return True
        if any(map(self._policy.is_awaited, tasks)):
            return is_grace_over
        return self._is_time_over()

    def _assign_tasks(self) -> None:
        while self._workers.free and (task := self._next_task()) is not None:
            self._running_tasks[task.number] = task
            self._workers.start(task)

    def _next_task(self) -> Task | None:
        if not self._policy.are_nodes_ready():
            return None
        if self._state.queue:
            return self._state.queue.popleft()
        followed = (case.finding.key for case in self._follow_ups.cases)
        has_first = self._request.first and not self._triage.new.isdisjoint(followed)
        is_ending = self._is_time_over() or has_first
        follow_up = self._follow_ups.start_next(
            is_searching=not is_ending,
            is_first_pass=self._chooser.is_first_pass,
            running_tasks=len(self._running_tasks),
        )
        return follow_up if follow_up or is_ending else self._new_run()

    def _new_run(self) -> Run:
        choice = self._chooser.choose(next(self._run_numbers), self._state.total)
        spec, *later = (
            self._policy.prepared(self._configuration(each)) for each in (choice, *choice.later)
        )
        spec = self._redundancy.prepared(spec)
        task = self._state.make_run(spec, ends_early=self._policy.ends_early(spec))
        self._plan_steps[task.number] = choice.step
        self._state.queue.extend(self._policy.extra_tasks(spec))
        return msgspec.structs.replace(task, later=tuple(later))

    # --- replies ----------------------------------------------------------------------------------

    def _handle_reply(self, reply: Reply) -> None:
        task = self._running_tasks.pop(reply.number)
        self._plan_steps.pop(reply.number, None)
        if isinstance(task, Run):
            # These come first, because the main reply makes the plan requeue the rest.
            specs = {spec.seed: spec for spec in task.later}
            for later in reply.later:
                assert isinstance(later.value, RunResult)
                spec = specs[later.value.seed]
                self._handle_result(msgspec.structs.replace(task, spec=spec, later=()), later)
        self._handle_result(task, reply)

    def _handle_result(self, task: Task, reply: Reply) -> None:
        if reply.client_crash:
            self._state.client_crashes[reply.client_crash] += 1
            self._state.complain_once(
                f"{reply.client_crash}. The hunt continues. To avoid this, {CLIENT_PROGRAM_ADVICE}"
            )
        if task.number in self._redundancy:
            self._triage.record_failures(*self._redundancy.conclude(task, reply))
            return
        if task.number not in self._follow_ups and self._policy.intercept(task, reply):
            return
        failures = _failures_of(task, reply)
        if doubt := self._policy.review(task, reply, failures):
            failures = ()
        elif task.number not in self._state.retries:
            failures = self._redundancy.review(task, reply, failures)
        if task.number in self._follow_ups:
            self._triage.handle_follow_up(task, reply, failures)
            return
        self._policy.note_failures(task.spec, failures)
        self._count_run(task.spec, reply, failures, doubt)
        if finding := self._state.retries.pop(task.number, None):
            failures = self._triage.handle_retry(finding, task, reply, failures)
        self._triage.record_failures(task, reply, failures)

    def _count_run(
        self, spec: TestSpec, reply: Reply, failures: Sequence[Failure], doubt: str
    ) -> None:
        run = reply.value
        assert run is None or isinstance(run, RunResult | BrokenRun)
        self._state.broken_runs += isinstance(run, BrokenRun) and not reply.client_crash
        self._state.add(totals_of(spec, reply, failures, doubt))
        self._chooser.learn(spec, run, reply.observation, reply.processor_s)
        for limit in limits_of(reply):
            self._limits.setdefault(without_numbers(limit.text), limit)
        for text in warnings_of(reply):
            self._state.complain_once(text)
        for workload, reason in self._chooser.skipped.items():
            self._state.complain_once(f"skipping the workload {workload}, because {reason}")

    def _current_step(self) -> str:
        """Describe a follow-up, the oldest run that is playing a sequence, or else the plan."""
        for number, description in self._follow_ups.descriptions().items():
            return ": ".join(filter(None, (description, self._step_of(number))))
        steps = (*map(self._step_of, self._plan_steps), *self._plan_steps.values())
        return next(filter(None, steps), "")

    def _show_progress(self) -> None:
        self._reporter.progress(self._figures())

    def _figures(self) -> HuntFigures:
        findings = open_findings(self._state.own)
        return HuntFigures(
            seconds=self._state.seconds,
            runs=self._state.own.runs,
            simulated_s=self._state.own.simulated_s,
            places=self._policy.coverage_points(self._example.system),
            findings=len(findings),
            kinds=tuple(finding.cause.kind for finding in findings),
            followed=tuple(
                case.finding
                for case in self._follow_ups.cases
                if case.finding.key in self._triage.new
            ),
            step=self._current_step(),
            faults=self._state.own.faults,
        )


def _failures_of(task: Task, reply: Reply) -> Sequence[Failure]:
    run, seen = reply.value, reply.observation
    if isinstance(run, SmallRun):
        run = run.finished
    if not isinstance(run, RunResult | BrokenRun):
        return ()
    failures = failures_of(run, task.spec, reply.evidence)
    if seen and seen.unimplemented:  # the chooser skips this workload from now on
        return [failure for failure in failures if failure.finding.cause.checker != HARNESS]
    return failures
