"""The tasks of a hunt, and the local workers that execute them.

    Run      run a spec, either in memory or with a run directory and a report
    Shrink   search for a smaller run with the same kind of anomaly
    Report   run the shrunk spec with a run directory, a report and a pytest file
    RunTwice check that a simulated program is deterministic

On real nodes, ``ShrinkConfiguration`` replaces ``Shrink`` and ``Report``.

An error in a run never stops a worker. It is returned as a ``BrokenRun``, which counts as a
finding.
"""

from __future__ import annotations

import contextlib
import logging
import resource
import signal
import sys
import sysconfig
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import FrameType
from typing import ClassVar, Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.determinism import nondeterminism_of
from splitbrain.campaigns.hunt.findings import finding_of
from splitbrain.campaigns.hunt.observations import Observation, Observer, history_observation
from splitbrain.campaigns.hunt.recovery_watch import RecoveryWatch
from splitbrain.campaigns.shrink.configuration import shrink_configuration
from splitbrain.campaigns.shrink.execution import SmallRun, shrink_spec, write_small_run
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Test
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, Unsupported, error_with_origin
from splitbrain.harness.driver import Progress
from splitbrain.results.hunts import Cause, Shrunk
from splitbrain.runner.catalog import Catalog, parts_of
from splitbrain.runner.cpu_time import cpu_s
from splitbrain.runner.pool import WorkerExit, WorkerPool
from splitbrain.runner.report import write_run_report
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun, check_unfinished, run
from splitbrain.substrates.sim.python.options import PythonOptions
from splitbrain.substrates.sim.python.overload import Overloaded, stopping_overloads
from splitbrain.substrates.sim.python.preloads import observing_imports

_RUN_CPU_S = 300.0
"""The CPU time after which a simulation is considered hung. A normal one takes a few seconds."""


class Run(msgspec.Struct, frozen=True):
    """Run a spec.

    Attributes:
        store: the results directory, on the machine that runs the hunt. If empty, the run writes no
            files.
        alone: whether no other run may use the machine at the same time.
        stop_on_anomaly: stop at the first violation.
    """

    number: int
    spec: TestSpec
    store: str = ""
    alone: bool = False
    stop_on_anomaly: bool = False


class Shrink(msgspec.Struct, frozen=True):
    """Shrink a failing run, within a wall-clock limit of ``seconds``."""

    number: int
    spec: TestSpec
    kind: str
    seconds: float
    store: ClassVar[str] = ""


class Report(msgspec.Struct, frozen=True):
    """Run a shrunk spec, and write a report and a pytest file that demonstrate the bug."""

    number: int
    small: Shrunk
    kind: str
    store: str

    @property
    def spec(self) -> TestSpec:
        return self.small.spec


class ShrinkConfiguration(msgspec.Struct, frozen=True):
    """Shrink the configuration of a failed run on real nodes, and measure its failure rate.

    Attributes:
        fixed: the options that the user specified.
    """

    number: int
    first: RunResult
    cause: Cause
    seconds: float
    store: str
    fixed: frozenset[str]

    @property
    def spec(self) -> TestSpec:
        return self.first.spec


class RunTwice(msgspec.Struct, frozen=True):
    """Run a spec twice, and describe how the runs differ."""

    number: int
    spec: TestSpec
    store: ClassVar[str] = ""


Task = Run | Shrink | Report | ShrinkConfiguration | RunTwice


class Reply(msgspec.Struct, frozen=True):
    """A worker's response to the task with the same number.

    Attributes:
        value: a ``RunResult`` for a ``Run``, a ``Shrunk`` for a ``Shrink``, a string for a
            ``RunTwice`` and a ``SmallRun`` for the other tasks. It is a ``BrokenRun`` if the task
            raised an error, and None if a remote worker was lost.
        processor_s: the CPU time that the task took, including that of its child processes.
        observation: the summary of a finished run on real nodes, or of a simulated program.
    """

    number: int
    value: RunResult | Shrunk | SmallRun | str | BrokenRun | None
    processor_s: float = 0.0
    observation: Observation | None = None


class HangingRun(BaseException):
    """A run exceeded its time limit. As a BaseException, it bypasses ``except Exception``."""


def perform(
    task: Task,
    catalogs: Catalogs,
    *,
    signals: Signals | None = None,
    observer: Observer | None = None,
) -> Reply:
    """Execute a task in the main thread. Only real nodes use ``signals`` and ``observer``."""
    began_s = _processor_s()
    value: RunResult | Shrunk | SmallRun | str | BrokenRun
    observer, observation = observer or Observer(), None
    try:
        catalog = catalogs.of(task.spec.load)
        if isinstance(task, Shrink):
            value = _shrink(task, catalog)
        elif isinstance(task, Report):
            value = write_small_run(task.small, task.kind, catalog, Path(task.store))
        elif isinstance(task, ShrinkConfiguration):
            value = _shrink_configuration(task, catalog, signals)
        elif isinstance(task, RunTwice):
            with _limit_processor_time(2 * _RUN_CPU_S), stopping_overloads():
                value = nondeterminism_of(task.spec, catalog)
        elif task.spec.substrate != "sim":
            value, observation = _run_on_nodes(task, catalog, observer, signals)
        elif task.store:
            value = run(task.spec, catalog, store=Path(task.store)).portable()
        else:
            with _limit_processor_time(_RUN_CPU_S), stopping_overloads():
                value, observation = _simulate(task.spec, catalog)
        if isinstance(value, SmallRun):
            value = msgspec.structs.replace(value, finished=value.finished.portable())
    except (Exception, SystemExit, HangingRun) as error:  # noqa: BLE001  # any error is a finding
        value = msgspec.structs.replace(broken_run(error), directory=observer.directory)
        if isinstance(error, Unsupported) and task.spec.substrate == "sim":
            value = msgspec.structs.replace(value, sentence=str(error))
    return Reply(task.number, value, _processor_s() - began_s, observation)


def _processor_s() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return cpu_s() + children.ru_utime + children.ru_stime


def _simulate(spec: TestSpec, catalog: Catalog) -> tuple[RunResult, Observation | None]:
    """Run a spec in memory. Only the run of a program is summarized."""
    test = resolve(spec, catalog)
    with observing_imports() as imports:
        result = run(test, catalog, store=None, check_after=(Overloaded,))
    assert result.in_memory is not None
    if not capabilities_of(test.system).has_program:
        return result.portable(), None
    observation = history_observation(result.in_memory)
    if spec.options.keys().isdisjoint(PythonOptions.named(sim_preload=None)):
        observation = msgspec.structs.replace(observation, preloads=imports.preloads())
    return result.portable(), observation


def _run_on_nodes(
    task: Run,
    catalog: Catalog,
    observer: Observer,
    signals: Signals | None,
) -> tuple[RunResult, Observation]:
    """Run a spec and observe it."""
    test = resolve(task.spec, catalog)
    recovery = RecoveryWatch(test.spec.concurrency, test.workload.answers)

    def stop_reason(state: Progress) -> str:
        assert observer.directory is not None
        return recovery.stop_reason(state, observer.directory)

    result = run(
        test,
        catalog,
        store=Path(task.store),
        progress=observer.progress,
        signals=signals,
        on_directory=observer.on_directory,
        report=False,
        stop_on_anomaly=task.stop_on_anomaly,
        stop_when=stop_reason,
    )
    return _observed(result, test, catalog, observer)


def check_abandoned(task: Run, catalogs: Catalogs, directory: Path, stall_s: float) -> Reply:
    """Check the history of a run on real nodes that ended without a verdict."""
    began_s = _processor_s()
    try:
        catalog = catalogs.of(task.spec.load)
        test = resolve(task.spec, catalog)
        result = check_unfinished(directory, test, catalog)
        result, observation = _observed(result, test, catalog, Observer(stall_s))
    except (Exception, SystemExit) as error:  # noqa: BLE001  # the run's own error may recur
        return Reply(task.number, broken_run(error))
    return Reply(task.number, result, _processor_s() - began_s, observation)


def _observed(
    result: RunResult, test: Test, catalog: Catalog, observer: Observer
) -> tuple[RunResult, Observation]:
    """Summarize a checked run. Only a run that failed gets a report."""
    recording = result.in_memory
    assert recording is not None
    if finding_of(result, test.spec) is not None:
        report = recording.path / "report.html"
        write_run_report(recording, result.result, parts_of(recording.spec, catalog), report)
    return result.portable(), observer.observation(test, recording)


def _shrink_configuration(
    task: ShrinkConfiguration, catalog: Catalog, signals: Signals | None
) -> SmallRun:
    def fails(result: RunResult) -> bool:
        finding = finding_of(result, result.spec)
        return finding is not None and (
            finding.cause == task.cause
            or (not task.cause.detail and task.cause.kind in result.kinds)
        )

    return shrink_configuration(
        task.first,
        fails,
        task.cause.kind,
        catalog,
        Path(task.store),
        seconds=task.seconds,
        fixed=task.fixed,
        signals=signals,
    )


def broken_run(error: BaseException) -> BrokenRun:
    return BrokenRun.of(error, error_with_origin(error))


class _TimeOver(Exception):
    """Aborts a shrink search, carrying the smallest run found so far."""

    def __init__(self, best: Shrunk) -> None:
        super().__init__()
        self.best = best


def _shrink(task: Shrink, catalog: Catalog) -> Shrunk:
    end_s = time.monotonic() + task.seconds

    def progress(best: Shrunk) -> None:
        if time.monotonic() > end_s:
            raise _TimeOver(best)

    try:
        return shrink_spec(
            task.spec, task.kind, catalog, seconds=task.seconds, progress=progress
        )
    except _TimeOver as time_over:
        return time_over.best


def command_of(spec: TestSpec, catalogs: Catalogs) -> str:
    """Return the command that reruns a spec, or "" if it cannot be built."""
    with contextlib.suppress(Exception):  # the error that broke the run may recur
        return catalogs.rerun_command(spec, Path())
    return ""


@contextlib.contextmanager
def _limit_processor_time(processor_s: float) -> Iterator[None]:
    """Raise ``HangingRun`` if the enclosed code exceeds the CPU time limit."""

    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise HangingRun(f"the run did not finish within {processor_s:g} s of CPU time")

    old_handler = signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, processor_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, old_handler)


# --- workers ------------------------------------------------------------------------------------


class Workers(Protocol):
    """Executes tasks concurrently."""

    @property
    def free(self) -> int:
        """The number of additional tasks that can start immediately."""

    def start(self, task: Task) -> None:
        """Start a task. ``free`` must be positive."""

    def replies(self, timeout_s: float) -> list[Reply]:
        """Return the replies to finished tasks, waiting up to ``timeout_s`` for the first."""

    def give_up(self) -> Sequence[Reply] | None:
        """Cancel all unfinished tasks. Return the replies that still arrived, if there can be any."""


class LocalWorkers(WorkerPool[int]):
    """Implements ``Workers`` with a local process pool."""

    def start(self, task: Task) -> None:
        self.submit(task.number, _perform_in_worker, task)

    def replies(self, timeout_s: float) -> list[Reply]:
        replies = []
        for number, reply in self.results(timeout_s):
            if isinstance(reply, WorkerExit):
                error = HostError(
                    f"the worker process for this run exited unexpectedly ({reply.reason})"
                )
                reply = Reply(number, broken_run(error))
            replies.append(reply)
        return replies


_WORKER_CATALOGS = Catalogs()


def _perform_in_worker(task: Task) -> Reply:
    logging.getLogger("asyncio").disabled = True  # it would log tracebacks in every run
    return perform(task, _WORKER_CATALOGS)


def why_slow() -> list[str]:
    """List the properties of this environment that slow down simulations."""
    reasons = []
    if sys.dont_write_bytecode:
        reasons.append(
            "PYTHONDONTWRITEBYTECODE is set, so every process recompiles the sources (about "
            "3 s)"
        )
    build_options = str(sysconfig.get_config_var("CONFIG_ARGS") or "--enable-optimizations")
    # Debian's interpreter is optimized but does not list this option. Other distributions may do
    # the same.
    if "--enable-optimizations" not in build_options and sys.base_prefix != "/usr":
        reasons.append(
            "this Python was built without --enable-optimizations, so simulations take "
            "about a third longer"
        )
    return reasons
