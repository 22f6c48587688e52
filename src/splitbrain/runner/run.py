"""``splitbrain run``: runs a test from its spec to its verdict and its report.

The history is written to disk while the test runs, so it can be checked however the run ends.  One
SIGINT or SIGTERM ends the main phase: faults are healed, and the history is checked and reported.
After a second one faults are healed and the run is given up; further ones are ignored, so that healing
can finish.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.bands import fault_bands, overlap, phase_marks
from splitbrain.checkers.verdict import INVALID, Result, Verdict
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Test
from splitbrain.contracts.testbed import Journal, NullJournal
from splitbrain.env.signals import Signals
from splitbrain.errors import BadOperation, CannotError, HarnessError
from splitbrain.harness.driver import RunOutcome, run_test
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
from splitbrain.runner.catalog import Catalog, Parts, resolve
from splitbrain.runner.judge import EXIT_CODES, judge_run, rare_garbage_collection
from splitbrain.runner.marks import marks_of
from splitbrain.runner.report import cause_of, write_run_report
from splitbrain.runner.specify import rerun_command
from splitbrain.runner.stop_on_anomaly import StopOnAnomaly, register_of
from splitbrain.runner.triggers import try_faults


class Abandoned(HarnessError):
    """The user gave up the run, by a second signal or by a signal while it was being judged."""


class Finished(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a run.

    Attributes:
        directory: the run directory.
        sentence: the verdict in a sentence.
        again: the command that runs it again.
        cause: the system's own explanation of the first anomaly; usually empty.
        server: the name and version of the tested servers.
        interrupted: a signal ended it early.
        overlap: the share of the main phase in which two faults or more were open at once.
        exceptions: uncaught ones of clients, faults and background tasks; the verdict ignores them.
    """

    spec: TestSpec
    directory: Path
    result: Result
    sentence: str
    operations: int
    seconds: float
    again: str
    cause: str = ""
    server: str = ""
    interrupted: bool = False
    overlap: float = 0.0
    exceptions: tuple[str, ...] = ()

    @property
    def verdict(self) -> Verdict:
        """valid, invalid or unknown."""
        return self.result.verdict

    @property
    def exit_code(self) -> int:
        return EXIT_CODES[self.result.verdict]

    @property
    def report(self) -> Path:
        return self.directory / "report.html"


def run_spec(
    spec: TestSpec,
    catalog: Catalog,
    store: Path,
    *,
    progress: Callable[[Any], None] | None = None,
    own_process: bool = False,
    on_directory: Callable[[Path], None] | None = None,
    find_triggers: bool = False,
) -> Finished:
    """Resolve a spec, run it and judge it; see ``run_resolved``.

    Raises:
        RequestError: the spec is malformed; nothing was started.
    """
    test = resolve(spec, catalog)
    return run_resolved(
        test,
        catalog,
        store,
        progress=progress,
        own_process=own_process,
        on_directory=on_directory,
        find_triggers=find_triggers,
    )


def run_resolved(
    test: Test,
    catalog: Catalog,
    store: Path,
    *,
    progress: Callable[[Any], None] | None = None,
    own_process: bool = False,
    on_directory: Callable[[Path], None] | None = None,
    find_triggers: bool = False,
    stop_on_anomaly: bool = False,
) -> Finished:
    """Run one test and judge it.

    Args:
        test: what to run.
        catalog: of names.
        store: where the run directory is made.
        progress: is called about five times a second.
        own_process: this process ends when the user gives up, see ``signals``.
        on_directory: is called with the run directory before anything is started.
        find_triggers: repeat an invalid simulated run without its faults, see ``triggers``; for that,
            workload and system are made again.
        stop_on_anomaly: end the run as soon as a violation is found in its history so far.

    Raises:
        RequestError: ``stop_on_anomaly`` with a workload that can only be checked at its end.
        CannotError: the test is not possible here; a note of the error names the run directory.
        HarnessError: the harness or a plug-in broke; a note of the error names the history so far.
        Abandoned: the user gave up the run; all changes to the machine have been undone.
    """
    if stop_on_anomaly:
        register_of(test.workload)
    directory = create_run(store, test.spec, ci=ci_job(os.environ))
    if on_directory is not None:
        on_directory(directory)
    try:
        recorder = RunRecorder(directory)
        with at_work(directory), Signals(own_process=own_process) as signals:
            began_s = time.process_time()
            stopper: StopOnAnomaly | None = None
            try:
                if stop_on_anomaly:
                    stopper = StopOnAnomaly(test, directory, recorder)
                outcome = _run(test, directory, recorder, progress, signals, stopper)
            finally:
                if stopper is not None:
                    stopper.close()
                recorder.close()
            judgement = _judge(test, catalog, directory)
            if find_triggers and judgement.result.verdict == INVALID:
                pace = (time.process_time() - began_s) / max(outcome.seconds, 1e-3)
                judgement, outcome = _with_triggers(judgement, outcome, pace)
            return _finish(judgement, outcome)
    except KeyboardInterrupt as error:
        raise Abandoned(
            f"interrupted; splitbrain check {directory} judges what was recorded"
        ) from error
    except (BadOperation, CannotError, HarnessError) as error:
        error.add_note(f"the history so far is kept in {directory}")
        raise


def _run(
    test: Test,
    directory: Path,
    recorder: RunRecorder,
    progress: Callable[[Any], None] | None,
    signals: Signals,
    stopper: StopOnAnomaly | None,
) -> RunOutcome:
    # Runs in two stores may have the same name, but each needs a label of its own.
    label = f"splitbrain-{directory.parent.name}-{directory.name}-{secrets.token_hex(4)}"
    journal: Journal | None = None
    try:  # a signal may arrive even while the journal is being created
        journal = _open_journal(test.spec, directory, label)
        return _run_test(test, directory, recorder, progress, signals, label, journal, stopper)
    except asyncio.CancelledError as error:
        raise Abandoned("ended by a second signal; faults were healed") from error
    finally:
        _close_journal(journal, label)


def _run_test(
    test: Test,
    directory: Path,
    recorder: RunRecorder,
    progress: Callable[[Any], None] | None,
    signals: Signals,
    label: str,
    journal: Journal,
    stopper: StopOnAnomaly | None,
) -> RunOutcome:
    run_info = test.run_info(
        directory=str(directory.absolute()), label=label, journal=journal, events=recorder.event
    )

    # A simulation has its own time, so the user cannot mark faults in it.
    marks = None if test.spec.substrate == "sim" else partial(marks_of, directory)

    async def run(stop: asyncio.Event) -> RunOutcome:
        listener = progress if stopper is None else stopper.wrap_progress(progress, stop)
        outcome = await run_test(
            test, run_info, recorder, stop=stop, progress=listener, read_marks=marks
        )
        if stopper is not None and stopper.stopped:
            return msgspec.structs.replace(outcome, status="finished")
        return outcome

    with signals.hold():
        return test.substrate.run(partial(signals.run, run))


def _close_journal(journal: Journal | None, label: str) -> None:
    """Close the journal; if some of its changes are not undone, undo them."""
    close = getattr(journal, "close", None)
    if journal is None or (close is not None and not close()):
        from splitbrain.substrates.heal import heal

        heal(only=label, own=True)


def _open_journal(spec: TestSpec, directory: Path, label: str) -> Journal:
    """The journal of a run; a simulation needs none, as it changes nothing outside this process."""
    if spec.substrate == "sim":
        return NullJournal()
    from splitbrain.substrates.heal import heal
    from splitbrain.substrates.journal import FileJournal

    heal()
    return FileJournal(str(directory / "journal.jsonl"), label=label)


class _Judgement(msgspec.Struct, frozen=True, kw_only=True):
    """A stored run and its verdict, which is also on disk."""

    run: StoredRun
    parts: Parts
    result: Result


@rare_garbage_collection()
def _judge(test: Test, catalog: Catalog, directory: Path) -> _Judgement:
    """Judge the run by its files."""
    run = read_run(directory)
    parts = Parts(spec=run.spec, workload=test.workload, system=test.system, catalog=catalog)
    result = complete_result(
        judge_run(parts, run.history), run.spec, run.history, run.events, parts.system
    )
    write_result(directory, with_overview(result, run))
    return _Judgement(run=run, parts=parts, result=result)


def _with_triggers(
    judgement: _Judgement, outcome: RunOutcome, pace: float
) -> tuple[_Judgement, RunOutcome]:
    """Add to an invalid result which faults it needed; a signal ends only the search for them."""
    run, catalog = judgement.run, judgement.parts.catalog
    seconds = RunOptions.of(catalog.spec_for_builtins(run.spec)).trigger_seconds
    try:
        tried_faults = try_faults(run, judgement.result, catalog, pace=pace, seconds=seconds)
    except KeyboardInterrupt:
        return judgement, msgspec.structs.replace(outcome, status="interrupted")
    result = with_tried_faults(judgement.result, tried_faults)
    write_result(run.path, with_overview(result, run))
    return msgspec.structs.replace(judgement, result=result), outcome


@rare_garbage_collection()
def _finish(judgement: _Judgement, outcome: RunOutcome) -> Finished:
    """Write the report, and return the result of the run."""
    run, parts, result = judgement.run, judgement.parts, judgement.result
    write_run_report(run, result, parts, run.path / "report.html")
    marks = phase_marks(run.history)
    is_complete = {"main", "heal"} <= marks.keys()
    return Finished(
        spec=run.spec,
        directory=run.path,
        result=result,
        sentence=verdict_sentence(result, run.history, run.spec, run.faults),
        operations=run.operations,
        seconds=outcome.seconds,
        again=rerun_command(run.spec, parts.system, run.path),
        cause=cause_of(run, result, parts),
        server=run.server,
        interrupted=outcome.status == "interrupted",
        overlap=overlap(fault_bands(run.history), marks["main"], marks["heal"])
        if is_complete
        else 0.0,
        exceptions=tuple(uncaught_exceptions(run.history, run.events)),
    )
