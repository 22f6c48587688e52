"""Runs attempts on one application, one at a time. The sweep and each of its copies have one."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from splitbrain.checkers.runs.attempts import CHECK, NO_EFFECT, TOO_EARLY
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.env.removal import remove_directory
from splitbrain.errors import NodeFailed
from splitbrain.nemesis.triggers.call_points import CallPoint
from splitbrain.results.sweeps import AttemptRecord, AttemptResult
from splitbrain.results.text import without_verdict
from splitbrain.runner.run import open_journal
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.tools.procfs import Process
from splitbrain.sweeps.applications.actions import ActionCommands
from splitbrain.sweeps.applications.application import Bypass, SweptApplication
from splitbrain.sweeps.applications.bypasses import SandboxEvents
from splitbrain.sweeps.applications.clock import real_time_s
from splitbrain.sweeps.applications.disks import ProgramDisks
from splitbrain.sweeps.attempts.attempt import SweepAttempt
from splitbrain.sweeps.attempts.deadline import ControlDeadline, ControlOverdue
from splitbrain.sweeps.attempts.handle import Outcomes, Sweep, failure_of
from splitbrain.sweeps.attempts.ignored_errors import ignored_error
from splitbrain.sweeps.attempts.loop import BackgroundLoop
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.storage import log_sizes, store_attempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule, FaultStep, Observed
from splitbrain.sweeps.observing.timing import HORIZON_S
from splitbrain.sweeps.observing.traffic import Habits
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.remarks import Reason, Remark
from splitbrain.sweeps.searching.time_limit import AttemptWork
from splitbrain.sweeps.settings import PATIENCE, SweepSettings
from splitbrain.sweeps.states.changes import StateChange

_SLOWDOWN: Final = 3
"""How many times as long as a recording a control attempt may take, besides its waits."""
_MARGIN_S: Final = 5.0
_SHORT_WAIT_S: Final = 1.5


class Assignment(NamedTuple):
    """An attempt, with all that it needs from the earlier ones.

    Attributes:
        recorded: the call that has been seen at each point of its faults.
    """

    request: NextAttempt
    habits: Habits
    recorded: Mapping[CallPoint, Observed]
    may_preload: bool


class _Current(NamedTuple):
    attempt: SweepAttempt
    request: NextAttempt
    sweep: Sweep
    log_offsets: Mapping[Path, int]


def _has_long_waits(application: SweptApplication, settings: SweepSettings) -> bool:
    """Whether skipping would save more than the tracing costs."""
    active = [
        nodes for name, nodes in application.services.items() if name not in application.passive
    ]
    has_background = any(node in application.programs for nodes in active for node in nodes)
    longest_s = max(settings.recovery_s or HORIZON_S, settings.quiet_s, settings.stall_s or 0)
    return has_background and longest_s > _SHORT_WAIT_S


class Executor:
    """Its methods are called from the test's thread.

    Attributes:
        label: identifies the application's processes to ``splitbrain heal``, after ``open``.
        can_preload: false once a program with preloaded libraries has failed to start.
        tracer_problem: describes a start that has failed only under the tracers.
        work: what the test has started in the current attempt, if there is one.
    """

    def __init__(
        self,
        application: SweptApplication,
        settings: SweepSettings,
        only: AttemptSchedule = NO_FAULTS,
    ) -> None:
        faults = [*settings.faults, *(step.fault for step in only.steps)]
        self._disks = ProgramDisks.for_faults(application, faults)
        self._application = application
        if not _has_long_waits(application, settings):
            application.clock.rule_out("the sweep has no long waits")
        self._settings = settings
        self._resources = ExitStack()
        self._current: _Current | None = None
        self._has_started = False
        self._usual_outcomes: Outcomes = {}
        self._usual_s = 0.0
        self._began_s = 0.0
        self._deadline: ControlDeadline | None = None
        self.work: AttemptWork | None = None
        self.can_preload = True
        self.tracer_problem = ""
        self.label = ""
        self._commands = ActionCommands(application)
        self.events = SandboxEvents(application)

    def remarks(self) -> list[Remark]:
        return [*self._application.remarks(), *self.events.remarks(), *self._commands.remarks()]

    @property
    def bypasses(self) -> Collection[Bypass]:
        """Those of the current attempt. ``stop`` adds the last ones to the same collection."""
        return self._current.attempt.bypasses if self._current else ()

    @property
    def struck(self) -> list[FaultStep]:
        """The faults of the current attempt so far."""
        return self._current.attempt.faults.struck if self._current else []

    @property
    def calls(self) -> Sequence[Observed]:
        """The calls that the current attempt's actions have caused, until ``stop``."""
        return self._current.attempt.traffic.calls if self._current else ()

    @property
    def began_ns(self) -> int:
        """The monotonic time from which the times of those calls count."""
        return self._current.attempt.traffic.began_ns if self._current else 0

    @property
    def change(self) -> StateChange | None:
        """What the current attempt has done to the state, from ``end`` until ``stop``."""
        return self._current.attempt.observer.change if self._current else None

    def describe_wait(self) -> str:
        """Describe what the current attempt is doing, or return "". Any thread may call this."""
        current = self._current
        return current.attempt.describe_wait() if current else ""

    def test_processes(self) -> list[Process]:
        """Return the processes that the test has started in this attempt. Any thread may call this."""
        work = self.work
        return work.processes() if work else []

    def open(self, directory: Path) -> None:
        """Start the servers. ``close`` must follow, even after an error."""
        resources = self._resources
        self._directory = directory
        self.label = f"splitbrain-sweep-{directory.name}-{secrets.token_hex(4)}"
        journal = resources.enter_context(open_journal(directory, self.label))
        self._loop = BackgroundLoop()
        resources.callback(self._loop.close)
        resources.callback(lambda: self._loop.run(self._close()))
        resources.callback(self._loop.cancel)
        with inside.current().layers.keeping():  # the servers' setups run only once
            self._loop.run(self._application.open(directory.absolute(), self.label, journal))
        if self._disks is not None:
            self._loop.run(self._disks.mount())

    def _cancel_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()

    def close(self) -> None:
        self._cancel_deadline()
        self._resources.close()

    async def _close(self) -> None:
        if self._current is not None:
            await asyncio.gather(self._current.attempt.stop(), return_exceptions=True)
        await self._application.close()

    def begin(self, assignment: Assignment) -> Sweep:
        """Start the programs.

        Raises:
            CannotError: a service failed to start.
        """
        request = assignment.request
        self.work = AttemptWork()
        attempt = SweepAttempt(
            self._application,
            self._settings,
            assignment.habits,
            request,
            recorded=assignment.recorded,
            disks=self._disks,
            commands=self._commands,
            events=self.events,
        )
        sweep = Sweep(attempt, self._loop, self._usual_outcomes)
        self._current = _Current(attempt, request, sweep, log_sizes(self._directory))
        may_preload = self.can_preload and assignment.may_preload and not request.is_repetition
        try:
            self._loop.run(attempt.start(may_preload=may_preload))
        except NodeFailed as error:
            if request.study and not self._has_started and attempt.has_tracer:
                self.stop()
                reduced = request._replace(is_traced=False)
                sweep = self.begin(assignment._replace(request=reduced))
                self.tracer_problem = str(error).partition("\n")[0]
                return sweep
            if not (self._has_started and may_preload):
                raise
            self.stop()
            self.can_preload = False
            return self.begin(assignment)
        self._has_started = True
        self._began_s = real_time_s()
        if request.is_control:
            # The sweep's own waits for a lost write and for quiet must fit in.
            waits_s = (PATIENCE + 2) * self._settings.period_s
            self._deadline = ControlDeadline(_SLOWDOWN * self._usual_s + waits_s + _MARGIN_S)
        return sweep

    def end(self, error: BaseException | None) -> None:
        """End the attempt, given the exception that the test has raised."""
        assert self._current is not None
        self._cancel_deadline()
        if isinstance(error, ControlOverdue):  # its wait must not outlive the attempt
            self._loop.cancel()
        is_new = error is not None and error is not self._current.sweep._reported
        failure = failure_of(error) if error and is_new else None
        request = self._current.request
        if error is None and request.schedule == NO_FAULTS and not request.look_ahead_s:
            self._usual_outcomes = self._current.sweep._outcomes
            self._usual_s = real_time_s() - self._began_s
        self._loop.run(self._current.attempt.finish(failure))

    def amend(self, error: BaseException) -> None:
        """Add an exception from the test's teardown to the attempt that has just ended."""
        assert self._current is not None
        self._current.sweep._record_failure(error)

    def store(self, directory: Path) -> AttemptTrace:
        """Check the attempt that has ended, and write its run directory, perhaps again.

        The record in the result has neither a number nor faults yet.
        """
        assert self._current is not None
        attempt, request, _, log_offsets = self._current
        if directory.exists():
            remove_directory(directory)
        result, evidence = store_attempt(attempt, directory, log_offsets)
        outcome: AttemptResult
        if result.verdict == VALID:
            outcome = "passed"
        elif result.verdict == INVALID:
            outcome = "failed"
        elif result.reason == NO_EFFECT:
            outcome = "missed"
        else:
            outcome = "error"
        headline = without_verdict(result.sentence, result.verdict)
        record = AttemptRecord(
            purpose=request.purpose,
            result=outcome,
            text="" if outcome == "passed" else headline,
            seconds=round(real_time_s() - attempt.began_s, 2),
        )
        checks = (op for op in attempt.history.ops if op.f == CHECK and op.type == "fail")
        waited_s = next((op.value.get("waited_s", 0) for op in checks), 0)
        finished = Finished(record, request.schedule, result.sentence, evidence, waited_s)
        finished.recovered_s = attempt.horizon.recovered_s
        finished.harmless = attempt.horizon.harmless
        if result.reason == TOO_EARLY:
            doubt = next(op.value for op in attempt.history.ops if op.f == TOO_EARLY)
            finished.doubt = Reason(TOO_EARLY, doubt["text"], doubt["advice"])
            finished.unproven_s = attempt.horizon.unproven_s
        finished.failed_start = attempt.failed_start
        finished.has_repeated_action = attempt.has_repeated_action
        finished.ignored_error = ignored_error(attempt.history.ops, attempt.traffic.all_calls)
        return AttemptTrace.of(attempt, finished)

    def stop(self) -> None:
        """Kill the programs of the previous attempt, if there was one."""
        self._cancel_deadline()
        self.work = None
        if self._current is not None:
            self._loop.run(self._current.attempt.stop())
            self._current = None
