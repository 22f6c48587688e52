"""The main loop of a hunt: assigns runs to workers and follows up on failures.

The first failure with a given cause is rerun with a report, and shrunk. These follow-up tasks take
priority over new runs. After the time limit no new run starts, and follow-ups and runs on real nodes
get a short grace period. Findings from earlier hunts are retried first.

On real nodes, an error or a failure that overload may have caused becomes a finding only if it recurs
with no other run on the machine.

The first configuration of a simulated program also runs twice, to check that it is deterministic. The
hunt stops if the program does something that the simulator does not support, but continues after a
run that only used too much CPU time.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.chooser import Choice, Chooser, Steering
from splitbrain.campaigns.hunt.cluster_workers import ClusterWorkers, clusters_here
from splitbrain.campaigns.hunt.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.configurations import Target
from splitbrain.campaigns.hunt.dask_clusters import DaskClusters
from splitbrain.campaigns.hunt.dask_workers import DaskWorkers
from splitbrain.campaigns.hunt.distributions import RECOVERY_LIMIT_S
from splitbrain.campaigns.hunt.findings import (
    HARNESS,
    STUCK,
    HuntTotals,
    Tally,
    by_cause,
    finding_of,
    group_of,
    is_violation,
    played_in,
    tried_in,
    without_numbers,
)
from splitbrain.campaigns.hunt.observations import Observation
from splitbrain.campaigns.hunt.records import Records, write_page
from splitbrain.campaigns.hunt.tasks import (
    LocalWorkers,
    Reply,
    Report,
    Run,
    RunTwice,
    Shrink,
    ShrinkConfiguration,
    Task,
    Workers,
    command_of,
)
from splitbrain.campaigns.shrink.execution import SmallRun
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, SplitbrainError
from splitbrain.results.hunts import Finding, Shrunk
from splitbrain.runner.evaluation import worst_exit
from splitbrain.runner.pool import jobs_here
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun
from splitbrain.substrates.sim.python.overload import Overloaded

_POLL_S = 0.2
_SAVE_S = 10.0
_GRACE_S = 20.0
"""How long follow-ups and runs on real nodes may continue after the hunt's time limit."""
_SHRINK_S = 300.0
_REAL_ATTEMPTS = 5
"""How many times a failing spec is run on real nodes. In simulation, two runs are enough."""
_SHRINK_RUNS_MIN = 4
"""On real nodes, shrinking is skipped if there is time for fewer runs than this."""
_CONFIRMATIONS_MAX = 3
"""How many doubtful failures with one cause are rerun alone."""
_BROKEN_RUNS_MAX = 4
"""A hunt of a program ends if this many runs end with errors before any has a verdict."""
_OVERLOADED = "failed on an overloaded machine"
_BROKE_ONCE = "an error that did not recur"
_TOO_SLOW = "the program used too much CPU time"


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a hunt.

    Attributes:
        seconds: the wall-clock time limit.
        processor_s: the CPU time limit, which includes earlier hunts in the same directory.
        seed: determines which configurations are chosen. Each run has its own seed.
        first: stop at the first finding.
        past_errors: with ``first``, continue after a run that fails with a harness error.
        stop_on_anomaly: stop each run of a register workload at its first violation.
    """

    directory: Path
    seconds: float = float("inf")
    processor_s: float = float("inf")
    seed: int = 0
    first: bool = False
    past_errors: bool = False
    shrink: bool = True
    stop_on_anomaly: bool = False


class Figures(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of a hunt.

    Attributes:
        places: the number of coverage points reached, including by earlier hunts.
        followed: the number of findings that are being rerun or shrunk.
        faults: the number of faults that were injected into real nodes or a simulated program.
        kinds: the kind of each finding.
    """

    seconds: float
    runs: int
    simulated_s: float
    places: int
    findings: int
    followed: int = 0
    faults: int = 0
    kinds: tuple[str, ...] = ()


class Reporter(Protocol):
    """Displays the progress and the findings of a hunt."""

    def progress(self, figures: Figures) -> None:
        """Called several times per second."""

    def finding(self, finding: Finding) -> None:
        """Called once for each cause, after its follow-up tasks have finished."""

    def complain(self, text: str) -> None:
        """Called with a problem that does not end the hunt, such as a skipped workload."""


class HuntResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a hunt.

    Attributes:
        own: the results of this hunt alone.
        total: the combined results of all hunts in the directory, including this one.
        interrupted: whether the user stopped the hunt early.
        saved: whether all results were written to the directory.
        page: the directory's HTML page, if it was written.
        substrate: where the nodes ran.
        lost_scheduler: whether the hunt ended because the Dask scheduler became unreachable.
        unsupported: the error that ended the hunt, if a program could not be simulated.
        nondeterminism: how two runs of a simulated program with one seed differed, if they did.
    """

    own: HuntTotals
    total: HuntTotals
    seconds: float
    interrupted: bool
    saved: bool
    page: Path | None = None
    lost_scheduler: bool = False
    substrate: str = "sim"
    unsupported: str = ""
    nondeterminism: str = ""

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The findings that still reproduce."""
        return tuple(finding for finding in self.own.findings.values() if not finding.gone)

    @property
    def exit_code(self) -> int:
        """The exit code of the worst run. Unknown verdicts count only if every run had one."""
        undecided = sum(tally.runs for tally in self.own.undecided.values())
        codes = [3 if undecided == self.own.runs else 0, 0 if self.saved else 4]
        codes.append(4 if self.unsupported else 0)
        for finding in self.findings:
            harness, stuck = finding.cause.checker == HARNESS, finding.cause.kind in STUCK
            codes.append(4 if harness else 3 if stuck else 1)
        return worst_exit(codes)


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
            chooser=target.chooser(request.seed),
            workers=workers,
            reporter=reporter,
            catalogs=catalogs,
            fixed=target.given_options,
            simulates_program=target.simulates_program,
            stopped=lambda: signals.count > 0 or is_scheduler_lost(),
        ).run()
        result = msgspec.structs.replace(result, lost_scheduler=is_scheduler_lost())
    records = Records(request.directory)
    try:
        write_page(records, result.total, catalogs.of(target.load), catalogs)
    except HostError as error:  # the result is still valid without the page
        reporter.complain(str(error))
        return result
    return msgspec.structs.replace(result, page=records.page)


class Hunt:
    """A single hunt.

    Args:
        configuration: returns the spec for a choice.
        stopped: returns whether the user has requested a stop.
        fixed: the options that shrinking must keep.
        simulates_program: whether the simulator runs the programs of a ``ProgramSystem``.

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
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._request = request
        self._configuration = configuration
        self._workers = workers
        self._reporter = reporter
        self._catalogs = catalogs
        self._is_stopped = stopped
        self._clock = clock
        self._records = Records(request.directory)
        # Write once now, so that an unwritable directory is reported before the hunt starts.
        self._knowledge = self._records.add(HuntTotals())
        self._own_knowledge = HuntTotals()
        self._unsaved = HuntTotals()
        self._save_error = ""
        self._fixed = fixed
        self._example = configuration(Choice(0))
        self._is_real = self._example.substrate != "sim"
        self._simulates_program = simulates_program
        self._is_program = self._is_real or simulates_program
        self._chooser = chooser or Steering(request.seed)
        self._unsupported = self._nondeterminism = ""
        self._run_numbers, self._task_numbers = count(1), count(1)
        self._running_tasks: dict[int, Task] = {}
        self._queued_tasks: deque[Task] = deque()
        self._followups: dict[int, Finding] = {}
        """Findings, by the number of their follow-up task."""
        self._retries: dict[int, Finding] = {}
        """Findings from earlier hunts, by the number of the task that retries them."""
        self._pass_counts: Counter[str] = Counter()
        """The number of retries that passed, by finding key."""
        self._reported: set[str] = set()
        self._confirmations: Counter[str] = Counter()
        """The number of doubtful failures that were rerun alone, by finding key."""
        self._unconfirmed: dict[int, Finding] = {}
        """Doubtful failures, by the number of the task that reruns them."""
        self._followed_groups: set[Hashable] = set()
        self._complaints: set[str] = set()
        self._broken_runs = 0
        self._is_finishing = self._needs_determinism_check = False
        self._begin_s = self._saved_s = clock()

    @property
    def _seconds(self) -> float:
        return self._clock() - self._begin_s

    def run(self) -> HuntResult:
        """Hunt until the time limit is reached or the user stops the hunt.

        Raises:
            HostError: the workers cannot continue. The results so far have been saved.
        """
        self._try_again(self._knowledge.findings.values())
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
            if self._clock() - self._saved_s > _SAVE_S:
                self._save()
        self._finish()
        return HuntResult(
            own=self._own_knowledge,
            total=self._knowledge,
            seconds=self._seconds,
            interrupted=self._is_stopped(),
            saved=not self._save_error,
            substrate=self._example.substrate,
            unsupported=self._unsupported,
            nondeterminism=self._nondeterminism,
        )

    def _finish(self) -> None:
        self._is_finishing = True
        if self._is_real:
            self._save()  # an impatient user may kill the hunt while its runs stop
        for reply in self._workers.give_up() or ():
            self._handle_reply(reply)
        for finding in self._followups.values():
            self._report_finding(finding)
        for failure in self._unconfirmed.values():
            report = f"\nreport  {failure.directory}/report.html" if failure.directory else ""
            self._reporter.complain(
                f"the hunt ended before it could confirm this failure: {failure.sentence}{report}"
            )
        self._save()

    # --- scheduling -------------------------------------------------------------------------------

    @property
    def _real_run_s(self) -> float:
        """The mean duration of this hunt's runs on real nodes."""
        own = self._own_knowledge
        return own.simulated_s / max(1, own.runs) if self._is_real else 0.0

    def _is_time_over(self) -> bool:
        """Whether it is too late for a new run, which needs at least half of its usual time."""
        is_spent = self._knowledge.processor_s >= self._request.processor_s
        cannot_run = (
            self._is_program
            and self._own_knowledge.runs == self._broken_runs >= _BROKEN_RUNS_MAX
        )
        is_late = self._seconds + self._real_run_s / 2 >= self._request.seconds
        return is_spent or cannot_run or is_late

    def _is_over(self) -> bool:
        if self._is_stopped() or self._unsupported:
            return True
        is_grace_over = self._seconds >= self._request.seconds + _GRACE_S
        tasks = (*self._running_tasks.values(), *self._queued_tasks)
        if self._followups or any(isinstance(task, RunTwice) for task in tasks):
            return is_grace_over
        if self._request.first and any(
            finding.key in self._reported and not finding.gone
            for finding in self._own_knowledge.findings.values()
            if not (self._request.past_errors and finding.cause.checker == HARNESS)
        ):
            return True
        if self._is_real and (self._running_tasks or self._queued_tasks):
            return is_grace_over
        return self._is_time_over()

    def _assign_tasks(self) -> None:
        while self._workers.free:
            if self._queued_tasks:
                task = self._queued_tasks.popleft()
            elif self._is_time_over() or (self._request.first and self._followups):
                return
            else:
                number = next(self._run_numbers)
                spec = self._configuration(self._chooser.choose(number, self._knowledge))
                task = self._make_run(spec)
                if number == 1 and self._simulates_program:
                    self._queued_tasks.append(RunTwice(next(self._task_numbers), spec))
            self._running_tasks[task.number] = task
            self._workers.start(task)

    def _make_run(self, spec: TestSpec, *, report: bool = False, alone: bool = False) -> Run:
        """Create a ``Run`` task. Runs on real nodes always get a run directory."""
        store = str(self._records.runs) if report or spec.substrate != "sim" else ""
        return Run(next(self._task_numbers), spec, store, alone, self._request.stop_on_anomaly)

    def _try_again(self, findings: Iterable[Finding]) -> None:
        """Queue a retry of each earlier finding that has the same target."""
        target = _target_of(self._example)
        for finding in findings:
            if _target_of(finding.spec) == target and not finding.gone:
                small = finding.small
                self._retry(finding, finding.spec if small is None else small.spec)

    def _retry(self, finding: Finding, spec: TestSpec) -> None:
        task = self._make_run(spec)
        self._retries[task.number] = finding
        self._queued_tasks.append(task)

    def _next_step(self, finding: Finding, run: RunResult | None) -> Task | None:
        """Return the next follow-up task for a finding, or None if the follow-up is complete."""
        if finding.spec.substrate != "sim":
            return self._next_real_step(finding, run)
        if finding.tried < 2:
            return self._make_run(finding.spec, report=True)
        if finding.small is not None and not finding.test:
            store = str(self._records.runs)
            return Report(next(self._task_numbers), finding.small, finding.cause.kind, store)
        remaining_s = min(_SHRINK_S, self._request.seconds - self._seconds)
        is_shrinkable = is_violation(finding.cause) and self._request.shrink
        repeats = finding.failed >= finding.tried
        if is_shrinkable and repeats and finding.small is None and remaining_s > 0:
            return Shrink(
                next(self._task_numbers), finding.spec, finding.cause.kind, remaining_s
            )
        return None

    def _next_real_step(self, finding: Finding, run: RunResult | None) -> Task | None:
        """Shrink a new violation, or else repeat it to measure how often it fails.

        One bug often shows in several workloads, so each kind of anomaly is followed up only once.
        """
        if finding.test or not is_violation(finding.cause):
            return None
        if run is not None:
            if group_of(finding) in self._followed_groups:
                return None
            self._followed_groups.add(group_of(finding))
            remaining_s = min(_SHRINK_S, self._request.seconds - self._seconds)
            if self._request.shrink and remaining_s > _SHRINK_RUNS_MIN * run.seconds:
                number, store = next(self._task_numbers), str(self._records.runs)
                return ShrinkConfiguration(
                    number, run, finding.cause, remaining_s, store, self._fixed
                )
        return self._make_run(finding.spec) if finding.tried < _REAL_ATTEMPTS else None

    # --- replies ----------------------------------------------------------------------------------

    def _handle_reply(self, reply: Reply) -> None:
        task, value = self._running_tasks.pop(reply.number), reply.value
        self._unconfirmed.pop(reply.number, None)
        if self._needs_determinism_check and isinstance(value, RunResult):
            self._needs_determinism_check = False
            self._queued_tasks.append(RunTwice(next(self._task_numbers), task.spec))
        if self._simulates_program and isinstance(value, BrokenRun) and value.unsupported:
            if value.error == Overloaded.__name__:
                self._abandon(task, value, reply.processor_s)
            else:
                self._stop_unsupported(task.spec, value)
        elif isinstance(task, RunTwice):  # an error also occurs in the ordinary run of the spec
            self._learn(HuntTotals(processor_s=reply.processor_s))
            if isinstance(value, str) and value:
                self._nondeterminism = value
                self._reporter.complain(value)
        else:
            self._handle_result(task, reply)

    def _handle_result(self, task: Task, reply: Reply) -> None:
        value = reply.value
        failure = (
            finding_of(value, task.spec) if isinstance(value, RunResult | BrokenRun) else None
        )
        is_alone = isinstance(task, Run) and task.alone
        if failure and failure.cause.checker == HARNESS and _is_unimplemented(reply):
            failure = None  # the feedback skips this workload from now on
        doubt = self._doubt(reply, failure, is_alone=is_alone) if isinstance(task, Run) else ""
        if doubt:
            assert failure is not None
            self._confirm(failure)
            failure = None
        if self._is_real and isinstance(value, RunResult | BrokenRun) and failure is None:
            self._discard(value, reply.observation, doubt)
        finding = self._followups.pop(reply.number, None)
        if finding is not None:
            self._learn(HuntTotals(processor_s=reply.processor_s))
            is_rerun = self._is_real and isinstance(task, Run)
            if is_rerun and failure is not None and group_of(failure) != group_of(finding):
                self._record_failure(failure, value if isinstance(value, RunResult) else None)
                failure = failure if finding.cause.kind in failure.kinds else None
            if isinstance(value, BrokenRun) and not isinstance(task, Run):
                self._reporter.complain(f"{finding.cause}: {value.sentence}")
                self._report_finding(finding)
            else:
                self._advance(_followed_up(finding, reply, failure))
            return
        self._count_run(task.spec, reply, failure, doubt)
        old_finding = self._retries.pop(reply.number, None)
        if old_finding is not None:
            self._pass_counts[old_finding.key] += failure is None
            tries = 1 if task.spec.substrate == "sim" else _REAL_ATTEMPTS
            if failure is None and self._pass_counts[old_finding.key] < tries:
                self._retry(old_finding, task.spec)
                return
            repeated_finding = msgspec.structs.replace(
                old_finding, runs=1, last_seen=_today(), gone="" if failure else _today()
            )
            self._learn(HuntTotals(findings={repeated_finding.key: repeated_finding}))
            self._advance(repeated_finding)
        elif failure is not None:
            self._record_failure(failure, value if isinstance(value, RunResult) else None)

    def _abandon(self, task: Task, run: BrokenRun, processor_s: float) -> None:
        """Count a run that was too slow as undecided. Follow-up tasks have no such limit."""
        self._learn(HuntTotals(processor_s=processor_s))
        if isinstance(task, RunTwice):
            self._needs_determinism_check = True
            return
        if (finding := self._retries.pop(task.number, None)) is not None:
            # An earlier finding must not disappear. A run with a report has no limit.
            retry = self._make_run(task.spec, report=True)
            self._retries[retry.number] = finding
            self._queued_tasks.append(retry)
            return
        if _TOO_SLOW not in self._own_knowledge.undecided:
            text = f"a run was abandoned: {run.sentence}"
            command = command_of(task.spec, self._catalogs)
            self._reporter.complain(f"{text}\nrepeat  {command}" if command else text)
        tally = Tally(runs=1, configurations=(task.spec,))
        self._learn(HuntTotals(runs=1, undecided={_TOO_SLOW: tally}, tried=tried_in(task.spec)))

    def _stop_unsupported(self, spec: TestSpec, run: BrokenRun) -> None:
        command = command_of(spec, self._catalogs)
        text = f"{run.sentence}\nrepeat  {command}" if command else run.sentence
        self._unsupported = self._unsupported or text

    def _doubt(self, reply: Reply, failure: Finding | None, *, is_alone: bool) -> str:
        """Return why a failure on real nodes does not count as a finding, or ""."""
        if failure is None or not self._is_real:
            return ""
        if reply.observation is not None and reply.observation.overloaded:
            return _OVERLOADED
        is_new = failure.key not in self._knowledge.findings
        return (
            _BROKE_ONCE if failure.cause.checker == HARNESS and is_new and not is_alone else ""
        )

    def _confirm(self, failure: Finding) -> None:
        """Queue a rerun of a doubtful failure, with no other run on the machine."""
        self._confirmations[failure.key] += 1
        is_new = failure.key not in self._own_knowledge.findings
        if is_new and self._confirmations[failure.key] <= _CONFIRMATIONS_MAX:
            task = self._make_run(failure.spec, alone=True)
            self._unconfirmed[task.number] = failure
            self._queued_tasks.append(task)

    def _discard(
        self, run: RunResult | BrokenRun, seen: Observation | None, doubt: str
    ) -> None:
        """Delete the directory of a run without a finding, unless it may explain something.

        Doubtful failures are kept, and so is the first run with each reason for an unknown verdict.
        """
        if doubt or not isinstance(run, RunResult) or run.directory is None:
            return
        if not run.unknown or _reason_of(run, seen) in self._own_knowledge.undecided:
            self._records.discard(run.directory)

    def _count_run(
        self, spec: TestSpec, reply: Reply, failure: Finding | None, doubt: str
    ) -> None:
        """Record a run's cost, the coverage points it reached, and any unknown verdict."""
        run_tally = Tally(runs=1, configurations=(spec,))
        counted = HuntTotals(runs=1, processor_s=reply.processor_s, tried=tried_in(spec))
        run, seen = reply.value, reply.observation
        self._broken_runs += isinstance(run, BrokenRun)
        if seen and seen.obstacle and not seen.unimplemented:
            self._complain_once(f"no operation succeeded in a run: {seen.obstacle}")
        elif isinstance(run, RunResult) and run.unknown:
            clients = _never_served(run) if seen and not seen.unimplemented else ""
            for text in filter(None, (clients, run.cause)):
                self._complain_once(f"a run had no verdict: {text}")
        if seen is not None:
            counted += HuntTotals(faults=seen.faults, sequences=played_in(spec, seen.plays))
        assert run is None or isinstance(run, RunResult | BrokenRun)
        self._chooser.learn(spec, run, seen, reply.processor_s)
        for workload, reason in self._chooser.skipped.items():
            self._complain_once(f"skipping the workload {workload}, because {reason}")
        if doubt:
            seconds = run.seconds if isinstance(run, RunResult) else 0.0
            counted += HuntTotals(simulated_s=seconds, undecided={doubt: run_tally})
        elif run is None:
            counted += HuntTotals(undecided={"its worker was lost": run_tally})
        elif isinstance(run, RunResult):
            # Configurations derived from an expensive one are also expensive, and reach fewer
            # coverage points per CPU second.
            average_s = self._knowledge.processor_s / max(1, self._knowledge.runs)
            is_cheap = reply.processor_s <= average_s or not self._knowledge.runs
            coverage_tally = run_tally if is_cheap else Tally(runs=1)
            is_exception = failure is not None and failure.sentence in run.exceptions
            counted += HuntTotals(
                simulated_s=run.seconds,
                undecided={_reason_of(run, seen): run_tally}
                if run.unknown and not is_exception
                else {},
                places={
                    name: coverage_tally
                    for name, count in run.places.items()
                    if count and name not in run.declared
                },
            )
            if run.declared:
                code = CodeCoverage.of(run, spec)
                counted += HuntTotals(code={spec.system: code})
        self._learn(counted)

    def _complain_once(self, text: str) -> None:
        if without_numbers(text) not in self._complaints:
            self._complaints.add(without_numbers(text))
            self._reporter.complain(text)

    def _record_failure(self, failure: Finding, run: RunResult | None) -> None:
        """Record a failed run, and follow up on it if it is the first with its cause."""
        spec = failure.spec
        options = {**spec.options, **RunOptions.named(recovery_seconds=RECOVERY_LIMIT_S)}
        if failure.cause.kind in STUCK and spec.options != options:
            patient_spec = msgspec.structs.replace(spec, options=options)
            self._queued_tasks.append(self._make_run(patient_spec))
            return
        finding = msgspec.structs.replace(
            failure,
            after_s=self._knowledge.processor_s,
            first_seen=_today(),
            last_seen=_today(),
        )
        self._learn(HuntTotals(findings={finding.key: finding}))
        open_findings = (*self._followups.values(), *self._retries.values())
        if finding.key not in self._reported | {other.key for other in open_findings}:
            self._advance(self._knowledge.findings[finding.key], run)

    def _advance(self, finding: Finding, run: RunResult | None = None) -> None:
        """Queue the next follow-up task for a finding, or report the finding if none is left.

        Args:
            run: the failed run, if the finding is new.
        """
        is_done = finding.gone or self._is_stopped() or self._is_finishing
        task = None if is_done else self._next_step(finding, run)
        if task is None:
            self._report_finding(finding)
        else:
            self._followups[task.number] = finding
            self._queued_tasks.append(task)

    def _report_finding(self, finding: Finding) -> None:
        """Record a finding and pass it to the reporter."""
        if not finding.command:
            command = command_of(finding.spec, self._catalogs)
            finding = msgspec.structs.replace(finding, command=command)
        self._reported.add(finding.key)
        self._learn(
            HuntTotals(findings={finding.key: msgspec.structs.replace(finding, runs=0)})
        )
        self._reporter.finding(self._own_knowledge.findings[finding.key])

    def _learn(self, new_knowledge: HuntTotals) -> None:
        self._own_knowledge += new_knowledge
        self._unsaved += new_knowledge
        self._knowledge += new_knowledge

    def _save(self) -> None:
        self._saved_s = self._clock()
        try:
            self._knowledge = self._records.add(self._unsaved)
        except SplitbrainError as error:
            if str(error) != self._save_error:
                self._save_error = str(error)
                self._reporter.complain(self._save_error)
        else:
            self._unsaved, self._save_error = HuntTotals(), ""

    def _figures(self) -> Figures:
        findings = [each for each in self._own_knowledge.findings.values() if not each.gone]
        code = self._knowledge.code.get(self._example.system, CodeCoverage())
        return Figures(
            seconds=self._seconds,
            runs=self._own_knowledge.runs,
            simulated_s=self._own_knowledge.simulated_s,
            places=sum(len(file.runs) for file in code.files.values())
            if self._simulates_program
            else len(self._knowledge.places),
            findings=len(by_cause(findings)),
            kinds=tuple(finding.cause.kind for finding in findings),
            followed=len(self._followups),
            faults=self._own_knowledge.faults,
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


def _is_unimplemented(reply: Reply) -> bool:
    return reply.observation is not None and bool(reply.observation.unimplemented)


def _reason_of(run: RunResult, seen: Observation | None) -> str:
    """Return why a run has no verdict, even if it was stopped because clients never succeeded."""
    is_stopped = run.reason == "unfinished" and _never_served(run)
    return "vacuous" if is_stopped or (seen and seen.obstacle) else run.reason or ""


def _never_served(run: RunResult) -> str:
    """Describe the clients that never had a successful operation, or return ""."""
    earned = run.result.checkers.get("earned")
    return "" if earned is None else str(earned.stats.get("never_served", ""))


def _target_of(spec: TestSpec) -> tuple[object, ...]:
    return spec.system, spec.substrate, spec.bugs, spec.load


def _today() -> str:
    return f"{datetime.now(UTC):%Y-%m-%d}"
