"""Runs the attempts of a sweep. The caller runs the test, so that pytest can stay in control.

with Sweeper(name, application, settings, store=store) as sweeper:
    while sweeper.advance():
        sweep = sweeper.begin()
        try:
            test(sweep)
        except Exception as error:
            sweeper.end(error)
        else:
            sweeper.end(None)
print(sweeper.record.sentence)
"""

from __future__ import annotations

import asyncio
import secrets
import shutil
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple, Self

from msgspec.structs import replace

from splitbrain.campaigns.sweep.application import Application
from splitbrain.campaigns.sweep.attempt import Attempt
from splitbrain.campaigns.sweep.calls import CLIENT, Observed, Schedule
from splitbrain.campaigns.sweep.handle import Sweep, failure_of
from splitbrain.campaigns.sweep.loop import BackgroundLoop
from splitbrain.campaigns.sweep.plan import Plan
from splitbrain.campaigns.sweep.settings import SweepSettings
from splitbrain.campaigns.sweep.storage import log_sizes, store_attempt
from splitbrain.campaigns.sweep.traffic import Habits
from splitbrain.campaigns.sweep.verdict import Findings, Finished, conclude
from splitbrain.checkers.attempts import ACT, CHECK, NO_EFFECT, TEST_ERROR
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.env.signals import Signals
from splitbrain.errors import NodeFailed
from splitbrain.results.provenance import current_build
from splitbrain.results.runs import at_work, fresh_directory
from splitbrain.results.sweep_page import write_sweep_page
from splitbrain.results.sweeps import (
    AttemptRecord,
    AttemptResult,
    Purpose,
    SweepRecord,
    attempt_directory,
    write_sweep,
)
from splitbrain.results.text import plural
from splitbrain.runner.run import open_journal

_TRIES: Final = 3
_SAVE_INTERVAL_S: Final = 2.0


class _Next(NamedTuple):
    schedule: Schedule
    purpose: Purpose


class _Tried(NamedTuple):
    attempt: Attempt
    finished: Finished

    @property
    def result(self) -> AttemptResult | None:
        return self.finished.record.result


class Sweeper:
    """One sweep. Nothing is started before the first ``begin``.

    Args:
        only: a single attempt to make after the first recording.
        repeat: returns the command that makes only one attempt, given the texts of its schedule.
        working_directory: where that command runs. The default is the current directory.
        progress: called with a line of text and the elapsed seconds before each attempt.
        kills_client: whether the test's actions are processes, which faults may kill and pause.

    Attributes:
        directory: the sweep's directory, or None if no attempt has begun.
        label: identifies the sweep's processes to ``splitbrain heal``.
        record: the state of the sweep. It has a verdict after the ``with`` block.
    """

    def __init__(
        self,
        name: str,
        application: Application,
        settings: SweepSettings,
        *,
        store: Path,
        only: Schedule | None = None,
        repeat: Callable[[Sequence[str]], str] = " ".join,
        working_directory: Path | None = None,
        progress: Callable[[str, float], None] = lambda *_: None,
        kills_client: bool = False,
    ) -> None:
        self._application, self._settings, self._store = application, settings, store
        self._only, self._repeat, self._progress = only, repeat, progress
        self._plan = Plan(settings, application.protected, () if kills_client else (CLIENT,))
        self._habits = Habits()
        self._may_preload = settings.preload and only is None
        self._findings = Findings(
            is_single=only is not None, has_programs=bool(application.programs)
        )
        self._attempts: list[AttemptRecord] = []
        self._search = self._search_all()
        self._next: _Next | None = None
        self._tried: _Tried | None = None
        self._current: tuple[Attempt, Sweep, dict[Path, int]] | None = None
        self._resources = ExitStack()
        self._began_s = self._saved_s = time.monotonic()
        self.directory: Path | None = None
        self.label = ""
        self.record = SweepRecord(
            name=name,
            services=tuple(application.services),
            faults=settings.faults,
            command=repeat(()),
            working_directory=str(working_directory or Path.cwd()),
            recorded_by=current_build(),
        )

    def __enter__(self) -> Self:
        self._signals = self._resources.enter_context(Signals())
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._signals.ignore()
        try:
            if isinstance(error, KeyboardInterrupt):
                self._findings.obstacle = "interrupted", "the sweep was interrupted"
            elif error is not None:
                struck = self._current[0].faults.struck if self._current else ()
                when = "".join(f" after the fault {step}" for step in struck[-1:])
                self._findings.obstacle = (
                    "error",
                    f"the sweep could not continue{when}: {error}",
                )
            self._conclude()
        finally:
            self._resources.close()

    def advance(self) -> bool:
        """Choose the next attempt, and return False if there is none."""
        if self._current is not None:
            self._loop.run(self._current[0].stop())
            self._current = None
        try:
            self._next = self._search.send(self._tried) if self._tried else next(self._search)
        except StopIteration:
            return False
        now_s, count = time.monotonic(), len(self._attempts) + 1
        schedule, purpose = self._next
        total = "" if purpose == "recording" else f" of {count + len(self._plan)}"
        text = purpose if purpose in ("recording", "confirmation") else schedule.texts[-1]
        self._progress(f"attempt {count}{total}: {text}", now_s - self._began_s)
        if self.directory and now_s > self._saved_s + _SAVE_INTERVAL_S:
            self._save()
        return True

    def begin(self) -> Sweep:
        """Start the application for the next attempt.

        Raises:
            CannotError: a service failed to start.
        """
        assert self._next is not None
        directory = self.directory or self._open()
        attempt = Attempt(
            self._application,
            self._settings,
            self._habits,
            self._next.schedule,
            stages=self._plan.stages,
            is_patient=self._next.purpose != "confirmation",
        )
        sweep = Sweep(attempt, self._loop)
        self._current = attempt, sweep, log_sizes(directory)
        is_first = not self._attempts
        is_repetition = self._next.purpose in ("retry", "confirmation")
        may_preload = self._may_preload and not is_repetition
        try:
            self._loop.run(
                attempt.start(
                    is_first=is_first, is_repetition=is_repetition, may_preload=may_preload
                )
            )
        except NodeFailed:
            if is_first or not may_preload:
                raise
            self._loop.run(attempt.stop())
            self._may_preload = False
            return self.begin()
        return sweep

    def end(self, error: BaseException | None) -> None:
        """End the attempt, given the exception that the test has raised."""
        assert self._current is not None
        attempt, sweep, _ = self._current
        is_new = error is not None and error is not sweep._reported
        self._loop.run(attempt.finish(failure_of(error) if error and is_new else None))
        self._store_attempt()

    def amend(self, error: BaseException) -> None:
        """Add an exception from the test's teardown to the attempt that has just ended."""
        assert self._current is not None
        assert self.directory is not None
        self._current[1]._record_failure(error)
        shutil.rmtree(attempt_directory(self.directory, self._attempts.pop().number))
        self._store_attempt()

    def _store_attempt(self) -> None:
        assert self._current is not None
        assert self._next is not None
        assert self.directory is not None
        (attempt, _, log_offsets), (schedule, purpose) = self._current, self._next
        number = len(self._attempts) + 1
        result = store_attempt(attempt, attempt_directory(self.directory, number), log_offsets)
        outcome: AttemptResult = "missed" if result.reason == NO_EFFECT else "error"
        if result.verdict in (VALID, INVALID):
            outcome = "passed" if result.verdict == VALID else "failed"
        record = replace(
            self._describe(schedule, purpose),
            number=number,
            result=outcome,
            text="" if outcome == "passed" else result.sentence.partition(": ")[2],
            seconds=round(attempt.time_ns() / 1e9, 2),
        )
        self._attempts.append(record)
        checks = (op for op in attempt.ops if op.f == CHECK and op.type == "fail")
        waited_s = next((op.value.get("waited_s", 0) for op in checks), 0)
        finished = Finished(record, schedule, result.sentence, result.details, waited_s)
        self._tried = _Tried(attempt, finished)

    def _open(self) -> Path:
        resources, store = self._resources, self._store
        with fresh_directory(store / "sweep", store, "a sweep directory") as directory:
            (directory / "runs").mkdir()
        self.directory = directory
        self.label = label = f"splitbrain-sweep-{directory.name}-{secrets.token_hex(4)}"
        resources.enter_context(at_work(directory))
        self._save()
        journal = resources.enter_context(open_journal(directory, label))
        self._loop = BackgroundLoop()
        resources.callback(self._loop.close)
        resources.callback(lambda: self._loop.run(self._close()))
        resources.callback(self._loop.cancel)
        self._loop.run(self._application.open(directory.absolute(), label, journal))
        return directory

    async def _close(self) -> None:
        if self._current is not None:
            await asyncio.gather(self._current[0].stop(), return_exceptions=True)
        await self._application.close()

    def _search_all(self) -> Generator[_Next, _Tried, None]:
        plan, findings = self._plan, self._findings
        if not (yield from self._record()):
            return
        if self._only is not None:
            yield from self._try(self._only, "sweep")
            return
        while findings.failure is None and len(plan):
            if time.monotonic() > self._began_s + 60 * self._settings.minutes:
                findings.obstacle = (
                    "budget",
                    f"the time ran out with {plural(len(plan), 'attempt')} left; raise minutes",
                )
                return
            if attempt := (yield from self._try(schedule := plan.pop(), "sweep")):
                traffic = attempt.traffic
                calls = traffic.startup_calls if schedule.is_startup else traffic.calls
                plan.add_recovery(schedule, calls)
                if schedule.order:
                    plan.add_orders(schedule.order, attempt.choices)

    def _record(self) -> Generator[_Next, _Tried, bool]:
        """Run the test without faults, plan the sweep, and return whether it can begin.

        The first attempt warms up the test's own caches, and finds the idle calls.
        """
        findings, recordings = self._findings, list[Attempt]()
        while len(recordings) < (1 if self._only else 3) + _differ(recordings[1:3]):
            if (attempt := (yield from self._try(Schedule(), "recording"))) is None:
                return False
            recordings.append(attempt)
            if obstacle := _obstacle(attempt):
                findings.obstacle = obstacle
                return False
        calls = [each.traffic.calls for each in recordings[1:] or recordings]
        self._habits.writes = [call for call in calls[-1] if _may_write(call)]
        traffic = recordings[-1].traffic
        findings.is_inspected = bool(traffic.stage or traffic.is_inspected)
        findings.has_race = recordings[-1].has_raced
        self._plan.add_recordings(calls, queues=self._only is None)
        startups = [each.traffic.startup_calls for each in recordings]
        self._plan.add_startups(startups, queues=self._only is None)
        if self._only is None:
            self._plan.add_orders("", recordings[-1].choices)
            if not len(self._plan):
                findings.obstacle = "vacuous", "none of the chosen faults applies to any call"
        return findings.obstacle is None

    def _try(
        self, schedule: Schedule, purpose: Purpose
    ) -> Generator[_Next, _Tried, Attempt | None]:
        """Make an attempt, with any retries and confirmations. Return it if it has passed."""
        findings = self._findings
        tried = yield _Next(schedule, purpose)
        is_suspect = self._may_preload and purpose == "recording" and len(self._attempts) > 1
        if (
            is_suspect and tried.result != "passed"
        ):  # preloading may have broken the application
            self._may_preload = False
            tried = yield _Next(schedule, purpose)
        had_error = tried.result == "error"
        for _ in range(_retries(tried.result, schedule, purpose)):
            if tried.result not in ("passed", "failed"):
                tried = yield _Next(schedule, "retry")
        if tried.result == "passed":
            findings.passed += [schedule] * (schedule != Schedule())
            findings.swallowed += any(
                op.f == ACT and (op.error or "").startswith("AssertionError")
                for op in tried.attempt.ops
            )
            findings.retried += had_error
            findings.unsettled += not tried.attempt.is_settled
            return tried.attempt
        if tried.result == "failed":
            for findings.repetitions in range(1, _TRIES + 1):
                if (yield _Next(schedule, "confirmation")).result == "failed":
                    findings.failure = tried.finished
                    return None
            findings.doubts.append(("unconfirmed", tried.finished))
        elif tried.result == "error":
            findings.doubts.append((TEST_ERROR, tried.finished))
        elif len(schedule.steps) > 1 and self._only is None:
            findings.unrepeated += 1
        else:
            findings.doubts.append((NO_EFFECT, tried.finished))
        return None

    def _describe(self, schedule: Schedule, purpose: Purpose) -> AttemptRecord:
        faults = tuple(map(self._plan.describe, schedule.steps))
        return AttemptRecord(purpose=purpose, faults=faults, order=schedule.order)

    def _save(self) -> None:
        self._saved_s = time.monotonic()
        self.record = replace(
            self.record,
            calls=tuple(self._plan.calls),
            attempts=tuple(self._attempts),
            remaining=tuple(self._describe(each, "sweep") for each in self._plan.remaining),
            seconds=round(self._saved_s - self._began_s, 1),
        )
        if self.directory is not None:
            write_sweep(self.directory, self.record)

    def _conclude(self) -> None:
        verdict, reason, sentence, lines = conclude(self._findings, self._plan, self._settings)
        shown, seconds = self._findings.shown, time.monotonic() - self._began_s
        self.record = replace(
            self.record,
            verdict=verdict,
            reason=reason,
            sentence=sentence,
            details=(*lines, f"{plural(len(self._attempts), 'attempt')} ({seconds:.0f} s)"),
            failure=shown.record.number if shown else None,
            repeat_command=self._repeat(shown.schedule.texts) if shown else "",
        )
        self._save()
        if self.directory is not None:
            write_sweep_page(self.directory)


def _retries(result: AttemptResult | None, schedule: Schedule, purpose: Purpose) -> int:
    """The call of a second fault has been seen only once, so it gets fewer chances to recur."""
    if result == "missed":
        return _TRIES - 1 if len(schedule.steps) < 2 else 1
    return int(result == "error" and purpose != "recording")


def _may_write(call: Observed) -> bool:
    """A program's GET request can have an effect, although it should not."""
    is_foreign = call.protocol == "http" and call.name.caller != CLIENT
    return call.has_effect or (is_foreign and call.outcome == "data" and not call.is_idle)


def _differ(recordings: Sequence[Attempt]) -> bool:
    points = {
        frozenset(call.point for call in each.traffic.calls if not call.is_idle)
        for each in recordings
    }
    return len(points) > 1


def _obstacle(recording: Attempt) -> tuple[str, str] | None:
    """Return why a test that passes without faults cannot be swept."""
    if not recording.traffic.is_armed:
        return "vacuous", "the test has no action; perform one with sweep.act or sweep.race"
    if all(call.is_idle for call in recording.traffic.calls):
        return "vacuous", (
            "the test's actions caused no call through the proxy; connect to the services at the "
            "URLs that the sweep provides"
        )
    if recording.has_trailing_calls:
        return "unchecked", (
            "the application was still writing after the test had ended; check its result with "
            "sweep.eventually"
        )
    return None
