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
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from types import FrameType
from typing import ClassVar, Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.outcomes.evidence import AnomalyEvidence, evidence_of
from splitbrain.campaigns.hunt.outcomes.observations import (
    Observation,
    Observer,
    history_observation,
)
from splitbrain.campaigns.hunt.workers.determinism import nondeterminism_of
from splitbrain.campaigns.hunt.workers.node_runs import (
    check_abandoned_run,
    run_on_nodes,
    shrink_finding,
)
from splitbrain.campaigns.shrink.execution import SmallRun, shrink_spec, write_small_run
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Test
from splitbrain.env.native_crash import ClientCrash, crash_error
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, Unsupported, error_with_origin
from splitbrain.results.findings.identity import Identity
from splitbrain.results.hunts import Finding, Shrunk
from splitbrain.results.runs import is_run
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.cpu_time import cpu_s
from splitbrain.runner.pool import WorkerExit, WorkerPool
from splitbrain.runner.resolve import resolve
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun, run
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
        stop_on_anomaly: on real nodes, end the main phase soon after the first violation.
        later: further specs, which run on the same cluster if they can.
    """

    number: int
    spec: TestSpec
    store: str = ""
    alone: bool = False
    stop_on_anomaly: bool = False
    later: tuple[TestSpec, ...] = ()


class Shrink(msgspec.Struct, frozen=True):
    """Shrink a failing run, within a wall-clock limit of ``seconds``."""

    number: int
    spec: TestSpec
    kind: str
    seconds: float
    store: ClassVar[str] = ""


class Report(msgspec.Struct, frozen=True):
    """Run a shrunk spec, and write a report and a pytest file that demonstrate the bug.

    Attributes:
        source: the directory of the run that was shrunk, or "".
        sought: the finding in that run.
    """

    number: int
    small: Shrunk
    kind: str
    store: str
    source: str = ""
    sought: Identity | None = None

    @property
    def spec(self) -> TestSpec:
        return self.small.spec


class ShrinkConfiguration(msgspec.Struct, frozen=True):
    """Search for the cause of a failed run on real nodes, and for a smaller test that shows it.

    Attributes:
        fixed: the options that the user specified.
    """

    number: int
    first: RunResult
    finding: Finding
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
        observation: the summary of a finished run, unless it was simulated with a report.
        evidence: the evidence for each kind of anomaly in the run.
        client_crash: a description of the crash of a client that ended the run, or "".
        later: the replies for those of ``Run.later`` that ran. Each value is a ``RunResult``.
        is_unrecovered: whether the hunt ended while the run was waiting for its cluster.
        has_prefixed_keys: whether only a prefix kept the run's keys apart from those of other runs.
    """

    number: int
    value: RunResult | Shrunk | SmallRun | str | BrokenRun | None
    processor_s: float = 0.0
    observation: Observation | None = None
    evidence: Mapping[str, AnomalyEvidence] = {}
    client_crash: str = ""
    later: tuple[Reply, ...] = ()
    has_prefixed_keys: bool = False
    is_unrecovered: bool = False


class HangingRun(BaseException):
    """A run exceeded its time limit. As a BaseException, it bypasses ``except Exception``."""


def perform(
    task: Task,
    catalogs: Catalogs,
    *,
    signals: Signals | None = None,
    observer: Observer | None = None,
    prepare: Callable[[Test], Test] = lambda test: test,
    on_shrunk: Callable[[Shrunk], None] = lambda _: None,
) -> Reply:
    """Execute a task in the main thread. Only real nodes use the keyword arguments.

    Args:
        prepare: may change the test of a ``Run`` before it starts.
        on_shrunk: called with the progress of a ``ShrinkConfiguration``.
    """
    began_s = _processor_s()
    value: RunResult | Shrunk | SmallRun | str | BrokenRun
    observer, observation = observer or Observer(), None
    evidence: Mapping[str, AnomalyEvidence] = {}
    try:
        catalog = catalogs.of(task.spec.load)
        if isinstance(task, Shrink):
            value = _shrink(task, catalog)
        elif isinstance(task, Report):
            source = Path(task.source) if task.source and is_run(Path(task.source)) else None
            value = write_small_run(
                task.small,
                task.kind,
                catalog,
                Path(task.store),
                source=source,
                sought=task.sought,
            )
        elif isinstance(task, ShrinkConfiguration):
            value = shrink_finding(
                task.first,
                task.finding,
                catalog,
                Path(task.store),
                seconds=task.seconds,
                fixed=task.fixed,
                signals=signals,
                progress=on_shrunk,
            )
        elif isinstance(task, RunTwice):
            with _limit_processor_time(2 * _RUN_CPU_S), stopping_overloads():
                value = nondeterminism_of(task.spec, catalog)
        elif not task.spec.is_simulated:
            value, observation = run_on_nodes(
                prepare(resolve(task.spec, catalog)),
                catalog,
                Path(task.store),
                observer,
                signals,
                end_on_anomaly=task.stop_on_anomaly,
            )
        elif task.store:
            value = run(task.spec, catalog, store=Path(task.store))
        else:
            with _limit_processor_time(_RUN_CPU_S), stopping_overloads():
                value, observation = _simulate(task.spec, catalog)
        if isinstance(value, RunResult):
            evidence, value = evidence_of(value, catalog), value.portable()
        elif isinstance(value, SmallRun):
            evidence = evidence_of(value.finished, catalog)
            value = msgspec.structs.replace(value, finished=value.finished.portable())
    except (Exception, SystemExit, HangingRun) as error:  # noqa: BLE001  # any error is a finding
        value = msgspec.structs.replace(broken_run(error), directory=observer.directory)
        if isinstance(error, Unsupported) and task.spec.is_simulated:
            value = msgspec.structs.replace(value, sentence=str(error))
    return Reply(task.number, value, _processor_s() - began_s, observation, evidence)


def _processor_s() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return cpu_s() + children.ru_utime + children.ru_stime


def _simulate(spec: TestSpec, catalog: Catalog) -> tuple[RunResult, Observation]:
    """Run a spec in memory, and summarize the run."""
    test = resolve(spec, catalog)
    with observing_imports() as imports:
        result = run(test, catalog, store=None, check_after=(Overloaded,))
    assert result.in_memory is not None
    observation = history_observation(result.in_memory)
    if not capabilities_of(test.system).has_program:  # its workloads are known to work
        return result, msgspec.structs.replace(observation, obstacle="", unimplemented="")
    if spec.options.keys().isdisjoint(PythonOptions.named(sim_preload=None)):
        observation = msgspec.structs.replace(observation, preloads=imports.preloads())
    return result, observation


def check_abandoned(task: Run, catalogs: Catalogs, directory: Path, stall_s: float) -> Reply:
    """Check the history of a run on real nodes that ended without a verdict."""
    began_s = _processor_s()
    try:
        catalog = catalogs.of(task.spec.load)
        result, observation = check_abandoned_run(task.spec, catalog, directory, stall_s)
        evidence = evidence_of(result, catalog)
    except (Exception, SystemExit) as error:  # noqa: BLE001  # the run's own error may recur
        return Reply(task.number, broken_run(error))
    processor_s = _processor_s() - began_s
    return Reply(task.number, result.portable(), processor_s, observation, evidence)


def broken_run(error: BaseException) -> BrokenRun:
    if isinstance(error, ClientCrash):
        return BrokenRun.of(error, str(error))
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
                error = crash_error(reply.crash_report) or HostError(
                    f"splitbrain's worker process for this run exited unexpectedly ({reply.reason})"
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
