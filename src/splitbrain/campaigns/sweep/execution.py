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
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, Self

from msgspec.structs import replace

from splitbrain.campaigns.sweep.application import Application
from splitbrain.campaigns.sweep.attempt import Attempt
from splitbrain.campaigns.sweep.calls import Schedule
from splitbrain.campaigns.sweep.handle import Sweep, failure_of
from splitbrain.campaigns.sweep.loop import BackgroundLoop
from splitbrain.campaigns.sweep.search import NextAttempt, Search, Tried
from splitbrain.campaigns.sweep.settings import SweepSettings
from splitbrain.campaigns.sweep.storage import log_sizes, store_attempt
from splitbrain.campaigns.sweep.verdict import Finished, conclude
from splitbrain.checkers.attempts import CHECK, NO_EFFECT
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

_SAVE_INTERVAL_S: Final = 2.0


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
        self._repeat, self._progress = repeat, progress
        self._search = Search(application, settings, only=only, kills_client=kills_client)
        self._plan, self._findings = self._search.plan, self._search.findings
        self._attempts: list[AttemptRecord] = []
        self._requests = self._search.attempts()
        self._next: NextAttempt | None = None
        self._tried: Tried | None = None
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
            self._next = (
                self._requests.send(self._tried) if self._tried else next(self._requests)
            )
        except StopIteration:
            return False
        now_s, count = time.monotonic(), len(self._attempts) + 1
        schedule, purpose, _ = self._next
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
            self._search.habits,
            self._next.schedule,
            recorded=self._plan.ledger.recorded,
            is_patient=self._next.purpose != "confirmation",
            study=self._next.study,
        )
        sweep = Sweep(attempt, self._loop)
        self._current = attempt, sweep, log_sizes(directory)
        is_repetition = self._next.purpose in ("retry", "confirmation")
        may_preload = self._search.may_preload and not is_repetition
        try:
            self._loop.run(attempt.start(is_repetition=is_repetition, may_preload=may_preload))
        except NodeFailed:
            if not (self._attempts and may_preload):
                raise
            self._loop.run(attempt.stop())
            self._search.may_preload = False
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
        (attempt, _, log_offsets), (schedule, purpose, _) = self._current, self._next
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
        self._tried = Tried(attempt, finished)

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

    def _describe(self, schedule: Schedule, purpose: Purpose) -> AttemptRecord:
        faults = tuple(map(self._plan.describe, schedule.steps))
        return AttemptRecord(purpose=purpose, faults=faults, order=schedule.order)

    def _save(self) -> None:
        self._saved_s = time.monotonic()
        self.record = replace(
            self.record,
            calls=tuple(entry.row for entry in self._plan.ledger.entries),
            attempts=tuple(self._attempts),
            remaining=tuple(self._describe(each, "sweep") for each in self._plan.remaining),
            seconds=round(self._saved_s - self._began_s, 1),
        )
        if self.directory is not None:
            write_sweep(self.directory, self.record)

    def _conclude(self) -> None:
        if self._attempts:
            self._findings.remarks += self._application.remarks()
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
