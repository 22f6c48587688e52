"""Runs a sweep. The caller runs the test, so that pytest can stay in control.

with Sweeper(name, application, settings, store=store) as sweeper:
    while sweeper.advance():
        sweep = sweeper.begin()
        try:
            test(sweep)
        except Exception as error:
            sweeper.end(error)
        else:
            sweeper.end(None)
print(sweeper.text)
"""

from __future__ import annotations

import os
import shlex
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, Protocol, Self

from splitbrain.env.masked_files import mask_files
from splitbrain.env.removal import remove_directory
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError
from splitbrain.masking import masked_command
from splitbrain.results.baselines import missing_writes_text
from splitbrain.results.provenance import current_build
from splitbrain.results.runs import at_work
from splitbrain.results.sweep_page import write_sweep_page
from splitbrain.results.sweep_summary import STEP_SUMMARY, append_to_step_summary, warnings_of
from splitbrain.results.sweeps import SweepRecord, sweep_text
from splitbrain.results.text import plural, visible
from splitbrain.results.verdict_layout import Form, Label
from splitbrain.runner.checking.evaluation import EXIT_CODES
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.sandbox.paths import is_within
from splitbrain.sweeps.applications.application import SweptApplication, starting_text
from splitbrain.sweeps.applications.disks import HasDataDirectories
from splitbrain.sweeps.attempts.handle import Sweep
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule
from splitbrain.sweeps.observing.random_names import assumption
from splitbrain.sweeps.parallel.copies import CopyCommand
from splitbrain.sweeps.parallel.cost import Estimate, Meter
from splitbrain.sweeps.parallel.jobs import Job, Jobs, assign
from splitbrain.sweeps.parallel.machine import Neighbors
from splitbrain.sweeps.permissions import create_sweep_directory
from splitbrain.sweeps.planning import gaps
from splitbrain.sweeps.planning.failed_starts import FailedStartLead, faults_cause
from splitbrain.sweeps.remarks import COUNTED, OMITTED, Reason, Remark
from splitbrain.sweeps.searching.batch import AttemptBatch
from splitbrain.sweeps.searching.executor import Executor
from splitbrain.sweeps.searching.records import SweepRecords
from splitbrain.sweeps.searching.reporting import report_states
from splitbrain.sweeps.searching.search import Steps, SweepSearch
from splitbrain.sweeps.searching.time_limit import (
    SweepOverdue,
    TimeLimit,
    grace_s,
    position_of,
)
from splitbrain.sweeps.searching.trials import UNTRACED_LIMIT, SweepTrials
from splitbrain.sweeps.settings import LEADS, SweepSettings
from splitbrain.sweeps.states.starter import Language
from splitbrain.sweeps.verdicts.acknowledgments import ignored_error_remarks
from splitbrain.sweeps.verdicts.conclusion import conclude
from splitbrain.sweeps.verdicts.flags import COMMAND_FLAGS, PYTEST_FLAGS
from splitbrain.sweeps.verdicts.forms import full_lines
from splitbrain.sweeps.verdicts.reasons import DRY_RUN

_PROGRESS_S: Final = 1.0


class Driven(Protocol):
    """What the loop above requires: a ``Sweeper``, or a ``CopySweeper`` in a parallel process."""

    @property
    def label(self) -> str: ...
    @property
    def is_control(self) -> bool: ...
    def advance(self) -> bool: ...
    def begin(self) -> Sweep: ...
    def end(self, error: BaseException | None) -> None: ...
    def amend(self, error: BaseException) -> None: ...
    def excuse(self, error: Exception) -> bool: ...


class Display(Protocol):
    """Shows the state of a sweep. Its methods are called from several threads."""

    def show(self, text: str, time_s: float) -> None:
        """Replace the line of progress."""

    def print(self, lines: Sequence[str]) -> None:
        """Print lines that stay."""


class Sweeper:
    """One sweep. Nothing is started before the first ``begin``.

    At its time limit, ``SweepOverdue`` is raised wherever the test is, and ends the ``with`` block.
    So does any error after the sandbox has refused something, which the verdict then names.

    Args:
        only: a single attempt to make after the first recording.
        repeat: returns the command that makes only one attempt, given the texts of its schedule.
        copy_command: starts a parallel copy. Its directory is also that of the repeat command.
        is_dry_run: whether to stop after the recordings.
        kills_client: whether the test's actions are processes, which faults may kill and pause.
        has_check: whether the test has a check at all.
        check_language: that of the starter checks. It also selects the flags that the verdict names.
        form: the form in which the verdict is printed.
        overdue_type: the class of the exception that interrupts the test at the time limit.

    Attributes:
        own_attempts: the numbers of the attempts that this process has begun, in order. A control,
            or one that was excused, has the number 0.
    """

    def __init__(
        self,
        name: str,
        application: SweptApplication,
        settings: SweepSettings,
        *,
        store: Path,
        only: AttemptSchedule | None,
        repeat: Callable[[Sequence[str]], str],
        copy_command: CopyCommand,
        display: Display,
        is_dry_run: bool,
        neighbors: Neighbors = Neighbors(),  # noqa: B008 - immutable
        kills_client: bool = False,
        has_check: bool = True,
        check_language: Language = "shell",
        form: Form = Form.BRIEF,
        overdue_type: type[SweepOverdue] = SweepOverdue,
    ) -> None:
        self._application = application
        self._store = store
        self._unmasked_command = repeat
        self._display = display
        self._is_dry_run = is_dry_run
        self._neighbors = neighbors
        self._flags = PYTEST_FLAGS if check_language == "pytest" else COMMAND_FLAGS
        self._form = form
        self._brief_lines: Sequence[str] = ()
        trials = SweepTrials(
            application, settings, only=only, kills_client=kills_client, has_check=has_check
        )
        self._trials = trials
        record = SweepRecord(
            name=name,
            services=tuple(application.services),
            faults=settings.faults,
            command=self._repeat(()),
            working_directory=str(copy_command.directory),
            recorded_by=current_build(),
        )
        self._records = SweepRecords(record, trials.plan)
        self._meter = Meter(settings)
        self._jobs = Jobs(trials, self._records, self._meter, copy_command, neighbors)
        self._search = SweepSearch(trials, check_language)
        self._executor = Executor(application, settings, only or NO_FAULTS)
        self._steps = self._all_steps()
        self._next: NextAttempt | None = None
        self._job: Job | None = None
        self._trace: AttemptTrace | None = None
        self._is_batch = False
        self._traced_attempts = 0
        self._reported_growth = 0
        self._sandbox = inside.current()
        self._leaking_files: list[str] = []
        self._fixed_ports: list[set[int]] = []
        """Those of each recording."""
        self._activity = "starting the servers"
        self._is_over = threading.Event()
        self._resources = ExitStack()
        self._turn = ExitStack()
        self._limit = TimeLimit(
            settings.minutes,
            error_type=overdue_type,
            describe=self._describe_overrun,
            processes=self._executor.test_processes,
            abandon=self._abandon,
        )
        self._positions: list[str] = []
        self.own_attempts: list[int] = []

    @property
    def directory(self) -> Path | None:
        """The sweep's directory, or None if no attempt has begun."""
        return self._records.directory

    @property
    def label(self) -> str:
        """Identifies the sweep's processes to ``splitbrain heal``."""
        return self._executor.label

    @property
    def is_control(self) -> bool:
        """Whether the current attempt is one in which the test may rightly fail."""
        return self._next is not None and self._next.is_control

    @property
    def is_overdue(self) -> bool:
        """Whether the time limit has interrupted the sweep."""
        return self._limit.overdue is not None

    @property
    def disowned(self) -> range:
        """The numbers of the attempts before the tracers were given up, whose failures do not count."""
        return range(1, self._traced_attempts + 1)

    @property
    def record(self) -> SweepRecord:
        """The state of the sweep. It has a verdict after the ``with`` block."""
        return self._records.sweep

    @property
    def text(self) -> str:
        """The verdict as it is printed, after the ``with`` block."""
        is_brief = self._form is Form.BRIEF
        return sweep_text(self.record, self.directory, self._brief_lines if is_brief else None)

    def _repeat(self, texts: Sequence[str]) -> str:
        return masked_command(shlex.split(self._unmasked_command(texts)))

    def __enter__(self) -> Self:
        self._sandbox.layers.keep()
        self._signals = self._resources.enter_context(Signals())
        progress = threading.Thread(target=self._show_progress, daemon=True)
        progress.start()
        self._resources.callback(progress.join)
        self._resources.callback(self._is_over.set)
        self._limit.start()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        self._signals.ignore()
        self._limit.cancel()
        self._finish(error)
        is_explained = self._trials.has_escape and isinstance(error, Exception)
        return is_explained or isinstance(error, SweepOverdue)

    def _describe_overrun(self, thread: threading.Thread) -> str:
        """This runs in another thread, while the test is still blocked."""
        work = self._executor.work
        self._positions = (
            work.positions() if work else list(filter(None, [position_of(thread)]))
        )
        wait = self._executor.describe_wait()
        if not wait and self._jobs.running > (self._job is not None):
            wait = "a parallel attempt was still running"
        elif not wait and self.directory is not None and not self._records.attempts:
            wait = starting_text(self._application)
        text = f"the time ran out when {wait or 'an attempt was being prepared'}"
        if struck := self._executor.struck:
            text += f", {faults_cause(struck)}"
        return text

    def _abandon(self) -> None:
        """End the process from another thread, because the test's thread does not return."""
        text = "the test could not be interrupted, so splitbrain has ended its process"
        self._trials.findings.remarks.append(Remark(Label.WARNING, text))
        try:
            self._finish(
                self._limit.overdue
            )  # fails at last, when it restores the signal handlers
        finally:
            self._display.print([self.text])
            os._exit(EXIT_CODES["invalid" if self.record.verdict == "invalid" else "unknown"])

    def _report_overrun(self, overdue: SweepOverdue) -> None:
        """Nothing shows whether the test or the application was at fault, so neither is blamed."""
        findings, settings = self._trials.findings, self._trials.settings
        control = self._next.schedule.control if self._next else None
        if control and control.kind not in ("double", "warm") and not settings.fail_on:
            text = f"whether your check notices all kinds of damage, because {overdue}"
            findings.remarks.append(Remark(Label.UNCHECKED, text))
            return
        advice = (
            f"if nothing was blocked, raise {self._flags.minutes} from {settings.minutes:g} "
            f"(the sweep also waited for a grace period of {grace_s(settings.minutes):g} s)"
        )
        findings.obstacle = Reason("budget", str(overdue), advice)
        for position in self._positions[:3]:
            findings.advice.append(Remark(Label.DETAIL, f"the test was stopped at {position}"))
        failure = self._trials.unconfirmed
        if failure and failure.failed_start and not findings.has_check:
            findings.failed_starts.append(
                FailedStartLead(
                    failure.failed_start, failure.schedule, failure.directory, is_repeated=False
                )
            )
        elif failure:
            record = failure.record
            text = (
                f"attempt {record.number} failed, but was not confirmed in time: {record.text}"
            )
            findings.advice.append(Remark(Label.WARNING, text))

    def _finish(self, error: BaseException | None) -> None:
        findings = self._trials.findings
        with self._resources, self._turn:
            self._jobs.dismiss()
            self._jobs.add_escapes({*self._executor.bypasses, *self._executor.events.outside()})
            self._activity = "cleaning up"
            if self._trace is not None:
                self._add_own_attempt(self._trace)
            elif self.directory is not None:
                remove_directory(self._unnumbered, ignore_errors=True)
            if self._trials.has_escape:
                self._report_escapes()
            elif self._leaking_files:
                findings.obstacle = gaps.open_file_gap(self._leaking_files)
                findings.gaps.append(findings.obstacle)
            if error is not None or self._must_end:
                self._search.end_early()
            if isinstance(error, KeyboardInterrupt):
                findings.obstacle = Reason(
                    "interrupted", "the sweep was interrupted", "run the sweep again"
                )
            elif isinstance(error, SweepOverdue):
                self._report_overrun(error)
            elif error is not None:
                struck = self._executor.struck
                when = f" after the fault {struck[-1]}" if struck else ""
                findings.obstacle = Reason(
                    "error",
                    f"the sweep could not continue{when}: {error}",
                    "fix that problem, and run the sweep again",
                )
            self._conclude()

    @property
    def _must_end(self) -> bool:
        """Whether the result of another attempt could not be trusted."""
        return self._trials.has_escape or bool(self._leaking_files)

    def advance(self) -> bool:
        """Choose the next attempt for this process, and return False if there is none."""
        self._limit.check()
        trace = self._complete_attempt()
        while not self._must_end:
            if self._is_batch:
                self._job = None  # while this process waits for the copies
                self._job = self._jobs.take()
                if self._job is not None:
                    self._next = self._job.request
                    break
                self._is_batch = False
                trace = None
                continue
            try:
                step = self._steps.send(trace)
            except StopIteration:
                return False
            if not isinstance(step, AttemptBatch):
                self._jobs.await_calm()
                self._next = step
                break
            self._jobs.begin(step)
            self._is_batch = True
        if self._must_end:
            return False
        assert self._next is not None
        self._report_growth()
        if self._is_batch:
            self._turn.enter_context(self._neighbors.running(is_alone=False))
        elif self._next.is_repetition and self._trials.settings.jobs != 1:
            self._turn.enter_context(self._neighbors.running(is_alone=True))
        return True

    def _report_growth(self) -> None:
        """Name the calls that have doubled the plan, and again whenever their attempts double."""
        with self._jobs.lock:
            growth = self._trials.plan.growth
            added, text = len(growth.added), growth.describe()
        if text and added > 2 * self._reported_growth:
            self._reported_growth = added
            self._display.print([visible(text)])

    def _all_steps(self) -> Steps[None]:
        can_begin = yield from self._search.record()
        if not can_begin:
            return
        trials = self._trials
        if trials.only is None:
            trials.plan.announce()
            self._meter.look_ahead_s = trials.habits.timing.look_ahead_s
            estimate = Estimate(trials, self._meter, self._neighbors)
            trials.findings.estimate = list(estimate.remarks(self._records.elapsed_s))
            lines = full_lines(trials.findings.estimate)
            self._records.save(estimate=tuple(lines))
            if not self._is_dry_run:
                self._display.print(["the plan, by depth", *lines])
        if self._is_dry_run:
            trials.findings.obstacle = Reason(
                DRY_RUN, "this dry run only recorded the test's calls, and estimated the sweep"
            )
            self._search.end_early()
            return
        if trials.only is None and trials.settings.jobs != 1:
            self._jobs.open(set.intersection(*self._fixed_ports[-2:]))
        yield from self._search.sweep(lambda: self._jobs.is_parallel)

    def begin(self) -> Sweep:
        """Start the application for the next attempt.

        Raises:
            CannotError: a service failed to start.
        """
        assert self._next is not None
        self._limit.check()
        if self.directory is None:
            self._open()
        if self._trials.disowns_attempts:
            self._trials.disowns_attempts = False
            self._traced_attempts = len(self._records.attempts)
        schedule = self._next.schedule
        if schedule == NO_FAULTS:
            self._activity = (
                "looking ahead without faults" if self._next.look_ahead_s else "recording"
            )
        else:
            verb = "repeating" if self._next.is_repetition else "trying"
            self._activity = f"{verb} {schedule.texts[-1]}"
        with self._jobs.lock:
            assignment = assign(self._trials, self._next)
        sweep = self._executor.begin(assignment)
        if not self._executor.can_preload:
            self._trials.may_preload = False
        if self._executor.tracer_problem and self._trials.is_traced:
            self._trials.give_up_tracers(self._executor.tracer_problem)
        return sweep

    def end(self, error: BaseException | None) -> None:
        """End the attempt, given the exception that the test has raised."""
        assert self._next is not None
        self._limit.check()
        self._executor.end(error)
        if self._next.purpose == "recording":
            self._meter.note_memory()
        self._trace = self._executor.store(self._unnumbered)

    def amend(self, error: BaseException) -> None:
        """Add an exception from the test's teardown to the attempt that has just ended."""
        self._limit.check()
        self._trace = None  # until its directory has been written again
        self._executor.amend(error)
        self._trace = self._executor.store(self._unnumbered)

    def excuse(self, error: Exception) -> bool:
        """Return whether a copy may have kept the attempt from running. It is then repeated alone.

        A control is also excused, because its damage may be the cause.
        """
        self._limit.check()
        if self.is_control:
            self._trace = None
            self.own_attempts.append(0)
            return True
        if self._job is None or not self._job.is_parallel:
            return False
        self._trace = None
        self._executor.can_preload = self._trials.may_preload
        self.own_attempts.append(0)
        self._jobs.abandon(self._job, str(error).partition("\n")[0])
        return True

    @property
    def _unnumbered(self) -> Path:
        """The run directory of an attempt whose teardown may still change its result."""
        assert self.directory is not None
        return self.directory / "runs" / ".current"

    def _complete_attempt(self) -> AttemptTrace | None:
        trace = self._trace
        bypasses = self._executor.bypasses
        self._executor.stop()
        self._reset_files(has_passed=trace is not None and trace.result == "passed")
        self._jobs.add_escapes({*bypasses, *self._executor.events.outside()})
        self._turn.close()
        ports = self._executor.events.take_fixed_ports()
        if trace is not None:
            self._add_own_attempt(trace)
            if trace.schedule == NO_FAULTS:
                self._meter.add(trace.times, is_skipped=self._application.clock.is_started)
                self._fixed_ports.append(ports)
        return trace

    def _reset_files(self, *, has_passed: bool) -> None:
        """Stale files count only before any fault, whose exception may keep an unused one open."""
        trials, layers = self._trials, self._sandbox.layers
        is_recording = self._next is not None and self._next.purpose == "recording"
        is_before_faults = is_recording and not trials.findings.passed
        stale_files = layers.stale_files() if is_before_faults else []
        restored = layers.reset()
        self._leaking_files += [*stale_files, *layers.shared_files]
        if has_passed and trials.first_calls is None:
            store = [os.path.realpath(self._store)]
            trials.first_changes = [path for path in restored if not is_within(path, store)]

    def _add_own_attempt(self, trace: AttemptTrace) -> None:
        self._trace = None
        if self._job is not None:
            self._jobs.give(self._job, trace, self._unnumbered)
        else:
            with self._jobs.lock:
                self._records.add(trace.finished, self._unnumbered, is_parallel=False)
        self.own_attempts.append(trace.finished.record.number)

    def _create_directory(self) -> Path:
        directory = create_sweep_directory(self._store / "sweep", self._store, "runs")
        self._records.directory = directory
        self._resources.enter_context(at_work(directory))
        self._records.save()
        return directory

    def _open(self) -> None:
        resources, directory = self._resources, self._create_directory()
        resources.callback(mask_files, directory)
        resources.callback(self._jobs.close)
        resources.callback(self._executor.close)
        self._executor.open(directory)

    def _show_progress(self) -> None:
        while not self._is_over.wait(_PROGRESS_S):
            made = len(self._records.attempts)
            running = self._jobs.running
            left = len(self._trials.plan) + len(self._trials.undecided)
            text = f"{made} of {made + left} attempts" if left else plural(made, "attempt")
            if running > 1:
                text += f", {running} at once"
            elapsed_s = self._records.elapsed_s
            self._display.show(f"{elapsed_s:.0f} s, {text}, now {self._activity}", elapsed_s)

    def _report_escapes(self) -> None:
        findings = self._trials.findings
        if self.directory is None:  # a fixture has failed before the application could start
            self._create_directory()
        findings.escapes = self._trials.bypasses.gaps()
        flags = self._flags
        findings.advice = list(self._trials.bypasses.advice(flags.exclude, flags.writable))
        findings.obstacle = findings.escapes[0]
        findings.gaps += findings.escapes
        last = self._records.attempts[-1:]
        if last and last[0].result == "failed":
            text = f"attempt {last[0].number} failed, but was not repeated: {last[0].text}"
            findings.remarks.append(Remark(Label.WARNING, text))

    def _conclude(self) -> None:
        trials, records = self._trials, self._records
        findings = trials.findings
        remarks = self._executor.remarks() if records.attempts else []
        findings.remarks += dict.fromkeys([*remarks, *self._jobs.remarks])
        if text := trials.plan.growth.describe():
            findings.remarks.append(Remark(Label.TESTED, text, OMITTED))
        if trials.habits.random_names.patterns:
            text = assumption(trials.habits.random_names)
            findings.remarks.append(Remark(Label.ASSUMED, text, COUNTED))
        if failures := trials.tracer_failures:
            text = (
                f"{plural(len(failures), 'attempt')} failed under the tracer (ptrace), but passed "
                f"without it, such as attempt {failures[0].record.number}"
            )
            limit = f"in those repetitions, {UNTRACED_LIMIT}"
            findings.tracer_remarks += [Remark(Label.WARNING, text), Remark("", limit)]
        programs = set(self._application.programs)
        services = self._application.services.items()
        owners = {name for name, nodes in services if programs.intersection(nodes)}
        findings.killable = owners - self._application.protected
        findings.timing = trials.habits.timing
        findings.has_programs = bool(owners)
        findings.has_disks = isinstance(self._application, HasDataDirectories)
        findings.has_active_programs = bool(owners - self._application.passive)
        findings.parallel = sum(attempt.is_parallel for attempt in records.attempts)
        findings.jobs = self._jobs.most
        shown = findings.shown
        if shown and self.directory is not None:
            records.save()
            findings.missing = missing_writes_text(
                self.record, self.directory, shown.record.number
            )
        if self.directory is not None and not self._is_dry_run:
            report_states(trials, self._search.examiner, self.directory, self._repeat)
        if starts := findings.failed_starts:
            findings.leads[:0] = [start.record(self._repeat) for start in starts]
            if LEADS in trials.settings.fail_on and starts[0].is_repeated:
                findings.confirmed_lead = starts[0].schedule
        findings.remarks += ignored_error_remarks(findings.ignoring, findings.leads)
        findings.attempts = len(records.attempts)
        findings.elapsed_s = records.elapsed_s
        conclusion = conclude(findings, trials.plan, trials.settings, self._flags)
        self._brief_lines = conclusion.brief
        records.save(
            verdict=conclusion.verdict,
            reason=conclusion.reason,
            sentence=conclusion.sentence,
            details=tuple(conclusion.full),
            jobs=self._jobs.most,
            controls=tuple(findings.controls),
            leads=tuple(findings.leads),
            failure=shown.record.number if shown else None,
            repeat_command=self._repeat(shown.schedule.texts) if shown else "",
        )
        if self.directory is not None:
            write_sweep_page(self.directory)
        if warnings_of(self.record) and (summary := os.environ.get(STEP_SUMMARY)):
            with suppress(OSError, HostError), self._sandbox.writing(Path(summary).parent):
                append_to_step_summary(self.record)
