"""Runs one test, from its spec to its verdict and report.

Every command, the pytest plugin and ``splitbrain.run`` call ``run``. With a results directory, the
history is written to disk during the test, so it can be checked no matter how the run ends. Without
one, a simulation writes no files and no report, which lets one process perform thousands of runs.
The history and the verdict are the same in both cases.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import secrets
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.bands import fault_bands, overlap, phase_marks
from splitbrain.checkers.budget import Budget, rare_garbage_collection
from splitbrain.checkers.verdict import INVALID, VALID, Result
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.postmortem import Postmortem
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Recorder, Test
from splitbrain.contracts.testbed import Journal, NullJournal
from splitbrain.env.coverage import Visits
from splitbrain.env.masked_files import mask_files
from splitbrain.env.signals import Signals
from splitbrain.errors import (
    BadOperation,
    CannotError,
    HarnessError,
    HostError,
    RequestError,
    SplitbrainError,
    Unsupported,
)
from splitbrain.harness.driver import Progress, drive
from splitbrain.harness.memory_recorder import InMemoryRecorder
from splitbrain.history.streaming import is_long
from splitbrain.results.anomalies import uncaught_exceptions
from splitbrain.results.merged_log import write_merged_log
from splitbrain.results.runs import (
    RunRecorder,
    StoredRun,
    at_work,
    ci_job,
    create_run,
    keep_plugins,
    read_run,
    with_overview,
    write_result,
)
from splitbrain.results.stored_result import complete_result, with_suspect, with_tried_faults
from splitbrain.results.verdict_text import verdict_text
from splitbrain.runner.catalog import Catalog, Parts, builtin, load
from splitbrain.runner.causes import try_faults
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.runner.checking.follower import Follower, has_registers, late_checkers_note
from splitbrain.runner.cpu_time import cpu_s
from splitbrain.runner.marks import marks_of
from splitbrain.runner.report import (
    cause_of,
    similar_to_first,
    write_run_report,
)
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult
from splitbrain.runner.specify import rerun_command
from splitbrain.substrates import user_namespace
from splitbrain.substrates.real.testbed import RealSubstrate

StopCondition = Callable[[Progress], str]
"""Is called with each progress report, and returns the reason to stop the run, or ""."""

_QUICK_CHECK_S = 3.0


class Abandoned(HarnessError):
    """The user aborted the run with a second signal, or with a signal during the check."""


class BrokenRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run's error as plain data, for drills and hunts, which continue after an error.

    Attributes:
        error: the name of the exception class.
        directory: the run directory, if there is one.
        interrupted: whether the user aborted the run.
        depends_on_seed: whether another seed might avoid the error. False if the user, the request
            or the machine caused it.
        unsupported: whether the system did something that the substrate does not support.
    """

    error: str
    sentence: str
    exit_code: int
    directory: Path | None
    interrupted: bool
    depends_on_seed: bool
    unsupported: bool = False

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
            unsupported=isinstance(error, Unsupported),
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
    end_on_anomaly: bool = False,
    report: bool = True,
    stop_when: StopCondition | None = None,
    check_after: tuple[type[BaseException], ...] = (),
    from_python: bool = False,
) -> RunResult:
    """Run one test and check its history.

    Args:
        test: a spec, or a resolved test that has not run yet.
        store: the results directory. With None, a simulation keeps its history in memory.
        progress: called about five times a second.
        signals: handles SIGINT and SIGTERM during a stored run. Defaults to a new ``Signals``. An
            in-memory run has nothing to heal or save, so it leaves signals to its caller.
        on_directory: called with the new run directory before anything is started.
        find_triggers: repeat an invalid simulation without each of its faults; see ``causes``.
            The workload and the system are created again for each repetition.
        stop_on_anomaly: stop the run as soon as its history contains a violation.
        end_on_anomaly: end the main phase of a stored run soon after a violation. The current play
            finishes, and the final reads always take place, so that no worse anomaly is hidden.
        report: whether a stored run gets its report. If not, the result keeps the recording in
            memory, and ``rewrite_report`` can write the report later.
        stop_when: another condition that stops the run early.
        check_after: if one of these errors ends an in-memory run, its partial history is checked.
            The error is raised unless that history is invalid.
        from_python: whether the caller is the user's program, whose state the test may depend on.

    Raises:
        RequestError: the spec is invalid. Nothing was started.
        CannotError: the test cannot run on this machine. A note on the error names the run
            directory.
        HarnessError: the harness or a plugin failed. A note on the error names the run directory.
        Abandoned: the user aborted the run. All changes to the machine have been undone.
    """
    if isinstance(test, TestSpec):
        test = resolve(test, catalog)
    execution = _Execution(test, catalog, progress, stop_when)
    if store is None:
        if not test.spec.is_simulated:
            raise Unsupported(
                f"a test on {test.spec.substrate} needs a results directory for its logs and "
                "journal; only simulations can run with results_dir=None"
            )
        if stop_on_anomaly:
            raise RequestError(
                "stop_on_anomaly cannot be used with results_dir=None, because it reads the "
                "history from the run directory"
            )
        return execution.run_in_memory(find_causes=find_triggers, check_after=check_after)
    _require_substrate(test)
    if test.spec.traits.needs_user_namespace and user_namespace.is_needed():
        from splitbrain.runner.rootless import Callbacks, run_in_user_namespace

        if from_python:
            task = partial(run, test, catalog)
        else:
            task = partial(_run_by_names, test.spec, catalog.loaded, test.shortens_waits)
        task = partial(task, stop_on_anomaly=stop_on_anomaly, end_on_anomaly=end_on_anomaly)
        try:
            return run_in_user_namespace(
                partial(task, store=store, report=report),
                Callbacks(on_directory=on_directory, progress=progress, stop_when=stop_when),
                signals or Signals(),
                forks=from_python,
            )
        except KeyboardInterrupt as error:
            raise Abandoned("interrupted") from error
    directory = create_run(store, test.spec, ci=ci_job(os.environ))
    if on_directory is not None:
        on_directory(directory)
    try:
        with at_work(directory), signals or Signals() as handler, closing(execution):
            recording = execution.record_on_disk(
                directory,
                handler,
                stop_on_anomaly=stop_on_anomaly,
                end_on_anomaly=end_on_anomaly,
            )
            return execution.check(recording, find_causes=find_triggers, report=report)
    except KeyboardInterrupt as error:
        command = shlex.join(("splitbrain", "check", str(directory)))
        abandoned = Abandoned(f"interrupted; to check the partial history, run {command}")
        execution.quote_failed_assertions(abandoned)
        raise abandoned from error
    except (BadOperation, CannotError, HarnessError) as error:
        execution.quote_failed_assertions(error)
        error.add_note(f"the partial history was saved in {directory}")
        raise


def _run_by_names(
    spec: TestSpec, plugins: Sequence[str], shortens_waits: bool, **arguments: Any
) -> RunResult:
    """Run a test in a new interpreter, which must load the plugin files again."""
    catalog = load(plugins, builtin())
    test = msgspec.structs.replace(resolve(spec, catalog), shortens_waits=shortens_waits)
    return run(test, catalog, **arguments)


def _require_substrate(test: Test) -> None:
    """Raise HostError if no node can start, for example because a package is missing.

    ``resolve`` accepts such a test if it has no faults, because a dry run can still print it.
    """
    substrate = test.substrate
    starts_nodes = isinstance(substrate, RealSubstrate) and not test.spec.has_endpoints
    if starts_nodes and not substrate.supports:
        raise HostError(substrate.missing[Fault.KILL])


def check_unfinished(directory: Path, test: Test, catalog: Catalog) -> RunResult:
    """Check the history of a stored run that ended without a verdict, and write its result.json.

    The result keeps the recording in memory, as that of ``run`` does with ``report=False``.
    """
    execution = _Execution(test, catalog, None, None)
    return execution.check(execution.read_unfinished(directory), find_causes=False)


class _Execution:
    """The two steps of a run: recording a history, and checking it."""

    def __init__(
        self,
        test: Test,
        catalog: Catalog,
        progress: Callable[[Progress], None] | None,
        stop_when: StopCondition | None,
    ) -> None:
        self._stop_when = stop_when
        self._stop_reason = ""
        self._test = test
        self._catalog = catalog
        self._progress = progress
        self._began_s = cpu_s()
        self._directory: Path | None = None
        self._seconds = 0.0
        self._interrupted = False
        self._visits = Visits()
        self._digest = ""
        self._parts = Parts(
            spec=test.spec, workload=test.workload, system=test.system, catalog=catalog
        )
        self._follower: Follower | None = None
        self._stops_on_anomaly = self._keeps_final_reads = False
        self._decided: Mapping[str, Result] = {}
        self._postmortem: Postmortem | None = None

    def close(self, failed_run: Path | None = None) -> None:
        """Remove the nodes' data. A failed run first gets a copy of it."""
        postmortem, self._postmortem = self._postmortem, None
        if postmortem is not None:
            postmortem.finish(failed_run)

    def _may_fail(self, directory: Path) -> bool:
        """Whether a quick check does not find the finished history valid."""
        if is_long(directory / "history.jsonl"):
            return True
        history = read_run(directory).history
        budget = Budget(seconds=_QUICK_CHECK_S)
        return (
            bool(len(history)) and evaluate_run(self._parts, history, budget).verdict != VALID
        )

    def quote_failed_assertions(self, error: SplitbrainError) -> None:
        """Extend the message of an error that prevents a verdict. Hunts do not show its notes."""
        if self._visits.violations and not self._test.spec.is_simulated:
            lines = (
                f"    failed assertion: {violation.text} ({' and '.join(violation.nodes)})"
                for violation in self._visits.violations.values()
            )
            error.args = ("\n".join((str(error), *lines)),)

    def run_in_memory(
        self, *, find_causes: bool, check_after: tuple[type[BaseException], ...]
    ) -> RunResult:
        recorder = InMemoryRecorder()
        try:
            self._record(recorder, Signals())  # never entered, so it installs no handler
        except check_after:
            result = self.check(self._recording_of(recorder), find_causes=False)
            if not result.invalid:
                raise
            return result
        except Exception as error:
            # Ctrl-C can stop a simulation at any instruction, and its cleanup may then fail.
            if _follows_interrupt(error):
                raise KeyboardInterrupt from None
            raise
        self._digest = hashlib.sha256(recorder.jsonl()).hexdigest()
        recording = self._recording_of(recorder)
        del recorder  # its lines would double the memory of the check
        return self.check(recording, find_causes=find_causes)

    def _recording_of(self, recorder: InMemoryRecorder) -> StoredRun:
        return StoredRun(
            path=Path(),
            spec=self._test.spec,
            history=recorder.history(),
            faults=tuple(recorder.faults),
            events=tuple(recorder.events),
        )

    def record_on_disk(
        self, directory: Path, signals: Signals, *, stop_on_anomaly: bool, end_on_anomaly: bool
    ) -> StoredRun:
        self._directory = directory
        self._stops_on_anomaly = seeks_violation = stop_on_anomaly or end_on_anomaly
        self._keeps_final_reads = end_on_anomaly
        follower = Follower(
            self._parts,
            directory,
            seeks_violation=seeks_violation,
            finishes_play=end_on_anomaly,
        )
        with closing(follower):
            if seeks_violation or not self._test.spec.is_simulated:
                self._follower = follower
            with closing(RunRecorder(directory)) as recorder:
                if stop_on_anomaly and (note := late_checkers_note(self._test.workload)):
                    _note(recorder, 0.0, note)
                self._record(recorder, signals)
            with (directory / "history.jsonl").open("rb") as file:
                self._digest = hashlib.file_digest(file, "sha256").hexdigest()
            return self._read(directory, follower)

    @rare_garbage_collection()
    def _read(self, directory: Path, follower: Follower) -> StoredRun:
        if (checked := follower.finish()) is None:
            return read_run(directory)
        self._decided = checked.results
        return read_run(directory, checked.excerpt)

    def read_unfinished(self, directory: Path) -> StoredRun:
        recording = self._read(directory, Follower(self._parts, directory))
        self._directory = directory
        self._seconds = recording.history[-1].time_ns / 1e9 if len(recording.history) else 0.0
        return recording

    def _record(self, recorder: Recorder, signals: Signals) -> None:
        test, directory = self._test, self._directory
        label = "splitbrain-memory"
        journal: Journal = NullJournal()
        read_marks = None
        with ExitStack() as stack:
            if directory is not None:
                stack.callback(_mask_files, directory)
                # Runs in different results directories can have the same name, but labels must be
                # unique.
                name = f"{directory.parent.name}-{directory.name}"
                label = f"splitbrain-{name}-{secrets.token_hex(4)}"
                if not test.spec.is_simulated:
                    journal = stack.enter_context(open_journal(directory, label))
                    read_marks = partial(marks_of, directory)
            info = test.run_info(
                directory=None if directory is None else str(directory.absolute()),
                label=label,
                journal=journal,
                events=recorder.event,
            )
            self._visits = info.visits
            if directory is not None and not test.spec.is_simulated:
                self._postmortem = Postmortem(may_fail=partial(self._may_fail, directory))
                info = msgspec.structs.replace(info, postmortem=self._postmortem)

            async def main(stop: asyncio.Event) -> Progress:
                progress, cut_short = self._progress, asyncio.Event()
                if self._stop_when or self._follower:
                    progress = partial(self._watch, recorder, stop, cut_short)
                return await drive(
                    test,
                    info,
                    recorder,
                    stop=stop,
                    cut_short=cut_short,
                    progress=progress,
                    read_marks=read_marks,
                )

            try:
                with signals.hold():
                    end = test.substrate.run(partial(signals.run, main))
            except asyncio.CancelledError as error:
                raise Abandoned(
                    "the run was aborted by a second interrupt signal, without a verdict; "
                    "all faults were healed"
                ) from error
        self._seconds = end.time_s
        self._interrupted = end.interrupted and not self._stop_reason

    def _watch(
        self, recorder: Recorder, stop: asyncio.Event, cut_short: asyncio.Event, state: Progress
    ) -> None:
        if self._follower is not None:
            is_waiting = state.phase == "final" and state.slow_recovery_s > 0
            if is_waiting and self._test.shortens_waits and not self._keeps_final_reads:
                self._stops_on_anomaly = self._keeps_final_reads = True
                self._follower.seek_violation()
            state = self._follower.poll(state)
        if self._progress is not None:
            self._progress(state)
        if self._stop_reason:
            return
        if self._stop_when and (reason := self._stop_when(state)):
            event = stop
        elif (violation := self._violation(recorder, state)) is None:
            return
        elif self._keeps_final_reads:
            reason, event = f"ending the {state.phase} phase early: {violation}", cut_short
        else:
            reason = f"stopped by --stop-on-anomaly: {violation}"
            # Other workloads still need their final reads, which confirm the anomaly.
            event = stop if has_registers(self._test.workload) else cut_short
        self._stop_reason = reason
        _note(recorder, state.time_s, reason)
        event.set()

    def _violation(self, recorder: Recorder, state: Progress) -> str | None:
        """Describe the violation at which ``--stop-on-anomaly`` stops the run, if there is one."""
        if self._follower is None or not self._stops_on_anomaly:
            return None
        if self._follower.has_crashed:
            self._stops_on_anomaly = False
            text = "the check for --stop-on-anomaly crashed; the run continues without it"
            _note(recorder, state.time_s, text)
        return self._follower.violation

    def check(
        self, recording: StoredRun, *, find_causes: bool, report: bool = False
    ) -> RunResult:
        """Check the history. For a stored run, also write result.json, and the report if requested."""
        spec, history, test = recording.spec, recording.history, self._test
        parts = msgspec.structs.replace(self._parts, spec=spec)
        with rare_garbage_collection():
            result = complete_result(
                evaluate_run(parts, history, None, self._decided),
                spec,
                history,
                recording.events,
                test.system,
            )
            self._write_result(result, recording)
        if self._directory is not None and result.verdict != VALID:
            write_merged_log(recording)
            keep_plugins(self._directory, spec)
            self.close(self._directory)
        if find_causes and result.verdict == INVALID:
            result = self._with_causes(result, recording)
        with rare_garbage_collection():
            if report:
                write_run_report(recording, result, parts, recording.path / "report.html")
            summary = self._summarize(recording, result, parts)
        is_on_disk = report or self._decided  # callers expect the whole history
        return summary if is_on_disk else msgspec.structs.replace(summary, in_memory=recording)

    def _write_result(self, result: Result, recording: StoredRun) -> None:
        if self._directory is not None:
            write_result(self._directory, with_overview(result, recording))

    def _with_causes(self, result: Result, recording: StoredRun) -> Result:
        """Add the faults that the anomaly depends on. A signal cancels only this search."""
        options = RunOptions.of(recording.spec)
        try:
            tried_faults = try_faults(
                recording,
                result,
                lambda spec: run(spec, self._catalog, store=None).result,
                pace=(cpu_s() - self._began_s) / max(self._seconds, 1e-3),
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
        text = verdict_text(result, history, spec, recording.faults, recording.events)
        return RunResult(
            spec=spec,
            directory=directory,
            result=with_suspect(result, text.suspect),
            sentence=text.sentence,
            details=text.details,
            entries=text.entries,
            operations=recording.operations,
            seconds=self._seconds,
            repeat_command=rerun_command(spec, parts.system, recording.path)
            if has_command
            else "",
            cause=cause_of(recording, result, parts),
            similar=similar_to_first(recording, result, parts),
            server=recording.server,
            interrupted=self._interrupted,
            overlap=overlap(fault_bands(history), marks["main"], marks["heal"])
            if is_complete
            else 0.0,
            exceptions=tuple(uncaught_exceptions(history, recording.events)),
            coverage=self._visits.counts,
            declared=self._visits.declared,
            digest=self._digest,
        )


def _mask_files(directory: Path) -> None:
    """A cluster that further runs share still needs its configuration, and masks it later."""
    mask_files(directory, is_config_in_use=(directory / "cluster").exists())


def _note(recorder: Recorder, time_s: float, text: str) -> None:
    time_ns = round(time_s * 1e9)
    recorder.event({"time_ns": time_ns, "node": None, "kind": "harness", "text": text})


def _follows_interrupt(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, KeyboardInterrupt):
        error = error.__context__
    return error is not None


@contextmanager
def open_journal(directory: Path, label: str) -> Iterator[Journal]:
    """Open the journal of a run on real nodes. On exit, undo any changes that the run left behind."""
    from splitbrain.substrates.heal import heal
    from splitbrain.substrates.watcher import WatchedJournal

    journal = None
    try:  # a signal may arrive while the journal is being created
        if not user_namespace.has_entered():  # it hides the processes of other runs
            heal()
        journal = WatchedJournal(str(directory / "journal.jsonl"), label=label)
        yield journal
    finally:
        if journal is None or not journal.close():
            heal(only=label, own=True)
        if journal is not None:
            journal.stop_watcher()
