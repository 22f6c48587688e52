"""``run``: the one way to run a test, from its spec to its verdict and its report.

Every command, the pytest plugin and ``splitbrain.run`` call it.  With a results directory, the history
is written to disk while the test runs, so it can be checked however the run ends.  Without one, a
simulation leaves no files and no report, which lets one process make thousands of runs.  The history
and the verdict are the same either way.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import msgspec

from splitbrain.checkers.bands import fault_bands, overlap, phase_marks
from splitbrain.checkers.budget import rare_garbage_collection
from splitbrain.checkers.verdict import INVALID, Result
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Recorder, Test
from splitbrain.contracts.testbed import Journal, NullJournal
from splitbrain.env.signals import Signals
from splitbrain.errors import (
    BadOperation,
    CannotError,
    HarnessError,
    RequestError,
    SplitbrainError,
    Unsupported,
)
from splitbrain.harness.driver import InMemoryRecorder, Progress, drive
from splitbrain.results.anomalies import uncaught_exceptions
from splitbrain.results.runs import (
    RunRecorder,
    StoredRun,
    at_work,
    ci_job,
    create_run,
    read_run,
    with_overview,
    write_result,
)
from splitbrain.results.stored_result import complete_result, with_tried_faults
from splitbrain.results.verdict_text import verdict_sentence
from splitbrain.runner.catalog import Catalog, Parts
from splitbrain.runner.evaluation import evaluate_run
from splitbrain.runner.marks import marks_of
from splitbrain.runner.report import cause_of, write_run_report
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult
from splitbrain.runner.specify import rerun_command
from splitbrain.runner.stop_on_anomaly import StopOnAnomaly, register_of
from splitbrain.runner.triggers import try_faults


class Abandoned(HarnessError):
    """The user gave up the run, by a second signal or by a signal while it was being checked."""


class BrokenRun(msgspec.Struct, frozen=True, kw_only=True):
    """The error of a run as plain data, for drills and hunts, which continue after it.

    Attributes:
        error: the name of the exception's class.
        directory: of the run, if it has one.
        interrupted: the user gave up the run.
        depends_on_seed: the error was caused by neither the user, the request nor the machine.
    """

    error: str
    sentence: str
    exit_code: int
    directory: Path | None
    interrupted: bool
    depends_on_seed: bool

    @classmethod
    def of(
        cls, error: BaseException, sentence: str, directory: Path | None = None
    ) -> BrokenRun:
        return cls(
            error=type(error).__name__,
            sentence=sentence,
            exit_code=error.exit_code if isinstance(error, SplitbrainError) else 4,
            directory=directory,
            interrupted=isinstance(error, Abandoned),
            depends_on_seed=not isinstance(error, Abandoned | CannotError | RequestError),
        )


def run(
    test: Test | TestSpec,
    catalog: Catalog,
    *,
    store: Path | None,
    progress: Callable[[Progress], None] | None = None,
    signals: Signals | None = None,
    on_directory: Callable[[Path], None] | None = None,
    find_triggers: bool = False,
    stop_on_anomaly: bool = False,
) -> RunResult:
    """Run one test and check its history.

    Args:
        test: a spec, or a test that has been resolved from one and has not run yet.
        store: the results directory.  None keeps the history of a simulation in memory.
        progress: called about five times a second.
        signals: handles SIGINT and SIGTERM during a stored run; by default a new ``Signals``.  A run
            in memory has nothing to heal or to keep, so it leaves signals to its caller.
        on_directory: called with the new run directory before anything is started.
        find_triggers: repeat an invalid simulation without each of its faults; see ``triggers``.  The
            workload and the system are created again for each repetition.
        stop_on_anomaly: end the run as soon as its history so far contains a violation.

    Raises:
        RequestError: the spec is malformed, or does not allow ``stop_on_anomaly``; nothing was started.
        CannotError: the test cannot run here.  A note on the error names the run directory.
        HarnessError: the harness or a plugin failed.  A note on the error names the run directory.
        Abandoned: the user gave up the run; all changes to the machine have been undone.
    """
    if isinstance(test, TestSpec):
        test = resolve(test, catalog)
    if stop_on_anomaly:
        register_of(test.workload)
    execution = _Execution(test, catalog, progress)
    if store is None:
        if test.spec.substrate != "sim":
            raise Unsupported(
                f"a test on {test.spec.substrate} needs a results directory for its logs and its "
                "journal; only a simulation can run with store=None"
            )
        if stop_on_anomaly:
            raise RequestError("stop_on_anomaly reads the stored history, so it needs a store")
        return execution.check(execution.record_in_memory(), find_triggers=find_triggers)
    directory = create_run(store, test.spec, ci=ci_job(os.environ))
    if on_directory is not None:
        on_directory(directory)
    try:
        with at_work(directory), signals or Signals() as handler:
            recording = execution.record_on_disk(
                directory, handler, stop_on_anomaly=stop_on_anomaly
            )
            return execution.check(recording, find_triggers=find_triggers)
    except KeyboardInterrupt as error:
        raise Abandoned(
            f"interrupted; splitbrain check {directory} judges what was recorded"
        ) from error
    except (BadOperation, CannotError, HarnessError) as error:
        error.add_note(f"the history so far is kept in {directory}")
        raise


class _Execution:
    """The two steps of one run: record a history, and check it."""

    def __init__(
        self, test: Test, catalog: Catalog, progress: Callable[[Progress], None] | None
    ) -> None:
        self._test = test
        self._catalog = catalog
        self._progress = progress
        self._began_s = time.process_time()
        self._directory: Path | None = None
        self._stopper: StopOnAnomaly | None = None
        self._seconds = 0.0
        self._interrupted = False
        self._places: Mapping[str, int] = {}
        self._digest = ""

    def record_in_memory(self) -> StoredRun:
        recorder = InMemoryRecorder()
        try:
            self._record(recorder, Signals())  # never entered, so it installs no handler
        except Exception as error:
            # Ctrl-C can stop a simulation at any instruction, and its cleanup may then fail.
            if _follows_interrupt(error):
                raise KeyboardInterrupt from None
            raise
        self._digest = hashlib.sha256(recorder.jsonl()).hexdigest()
        return StoredRun(
            path=Path(),
            spec=self._test.spec,
            history=recorder.history(),
            faults=tuple(recorder.faults),
            events=tuple(recorder.events),
        )

    def record_on_disk(
        self, directory: Path, signals: Signals, *, stop_on_anomaly: bool
    ) -> StoredRun:
        self._directory = directory
        with ExitStack() as stack:
            recorder = stack.enter_context(closing(RunRecorder(directory)))
            if stop_on_anomaly:
                self._stopper = StopOnAnomaly(self._test, directory, recorder)
                stack.callback(self._stopper.close)
            self._record(recorder, signals)
        with (directory / "history.jsonl").open("rb") as file:
            self._digest = hashlib.file_digest(file, "sha256").hexdigest()
        with rare_garbage_collection():
            return read_run(directory)

    def _record(self, recorder: Recorder, signals: Signals) -> None:
        test, directory, stopper = self._test, self._directory, self._stopper
        label = "splitbrain-memory"
        journal: Journal = NullJournal()
        read_marks = None
        with ExitStack() as stack:
            if directory is not None:
                # Runs in two results directories may have the same name, but labels must differ.
                name = f"{directory.parent.name}-{directory.name}"
                label = f"splitbrain-{name}-{secrets.token_hex(4)}"
                if test.spec.substrate != "sim":
                    journal = stack.enter_context(_journal(directory, label))
                    read_marks = partial(marks_of, directory)
            info = test.run_info(
                directory=None if directory is None else str(directory.absolute()),
                label=label,
                journal=journal,
                events=recorder.event,
            )

            async def main(stop: asyncio.Event) -> Progress:
                progress = (
                    stopper.wrap_progress(self._progress, stop) if stopper else self._progress
                )
                return await drive(
                    test, info, recorder, stop=stop, progress=progress, read_marks=read_marks
                )

            try:
                with signals.hold():
                    end = test.substrate.run(partial(signals.run, main))
            except asyncio.CancelledError as error:
                raise Abandoned("ended by a second signal; faults were healed") from error
        self._seconds, self._places = end.time_s, info.visits.counts
        self._interrupted = end.interrupted and not (stopper and stopper.stopped)

    def check(self, recording: StoredRun, *, find_triggers: bool) -> RunResult:
        """Check the history.  A stored run also gets its result.json and its report."""
        spec, history, test = recording.spec, recording.history, self._test
        parts = Parts(
            spec=spec, workload=test.workload, system=test.system, catalog=self._catalog
        )
        with rare_garbage_collection():
            result = complete_result(
                evaluate_run(parts, history), spec, history, recording.events, test.system
            )
            self._write_result(result, recording)
        if find_triggers and result.verdict == INVALID:
            result = self._with_triggers(result, recording)
        with rare_garbage_collection():
            if self._directory is not None:
                write_run_report(recording, result, parts, self._directory / "report.html")
            return self._summarize(recording, result, parts)

    def _write_result(self, result: Result, recording: StoredRun) -> None:
        if self._directory is not None:
            write_result(self._directory, with_overview(result, recording))

    def _with_triggers(self, result: Result, recording: StoredRun) -> Result:
        """Add the faults that the anomaly depends on.  A signal ends only the search for them."""
        options = RunOptions.of(self._catalog.spec_for_builtins(recording.spec))
        try:
            tried_faults = try_faults(
                recording,
                result,
                lambda spec: run(spec, self._catalog, store=None).result,
                pace=(time.process_time() - self._began_s) / max(self._seconds, 1e-3),
                seconds=options.trigger_seconds,
            )
        except KeyboardInterrupt:
            self._interrupted = True
            return result
        result = with_tried_faults(result, tried_faults)
        self._write_result(result, recording)
        return result

    def _summarize(self, recording: StoredRun, result: Result, parts: Parts) -> RunResult:
        spec, history, directory = recording.spec, recording.history, self._directory
        marks = phase_marks(history)
        is_complete = {"main", "heal"} <= marks.keys()
        # The command line reads scheduled faults and operations from the run directory.
        has_command = directory or not (spec.schedule or spec.left_out or spec.operations)
        return RunResult(
            spec=spec,
            directory=directory,
            result=result,
            sentence=verdict_sentence(result, history, spec, recording.faults),
            operations=recording.operations,
            seconds=self._seconds,
            again=rerun_command(spec, parts.system, recording.path) if has_command else "",
            cause=cause_of(recording, result, parts),
            server=recording.server,
            interrupted=self._interrupted,
            overlap=overlap(fault_bands(history), marks["main"], marks["heal"])
            if is_complete
            else 0.0,
            exceptions=tuple(uncaught_exceptions(history, recording.events)),
            places=self._places,
            digest=self._digest,
            in_memory=None if directory else recording,
        )


def _follows_interrupt(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, KeyboardInterrupt):
        error = error.__context__
    return error is not None


@contextmanager
def _journal(directory: Path, label: str) -> Iterator[Journal]:
    """The journal of a run on real nodes.  Changes that the run has not undone are undone on exit."""
    from splitbrain.substrates.heal import heal
    from splitbrain.substrates.journal import FileJournal

    journal = None
    try:  # a signal may arrive while the journal is being created
        heal()
        journal = FileJournal(str(directory / "journal.jsonl"), label=label)
        yield journal
    finally:
        if journal is None or not journal.close():
            heal(only=label, own=True)
