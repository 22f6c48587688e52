"""The tasks of a hunt, and the local workers that execute them.

    Run      run a spec, either in memory or with a run directory and a report
    Shrink   search for a smaller run with the same kind of anomaly
    Report   run the shrunk spec with a run directory, a report and a pytest file

An error in a run never stops a worker. It is returned as a ``BrokenRun``, which counts as a
finding.
"""

from __future__ import annotations

import contextlib
import logging
import signal
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import ClassVar, Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.shrink.execution import SmallRun, shrink_spec, write_small_run
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError, error_with_origin
from splitbrain.harness.driver import Progress
from splitbrain.results.hunts import Shrunk
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.pool import WorkerExit, WorkerPool
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun, run

_RUN_CPU_S = 300.0
"""The CPU time after which a simulation is considered hung. A normal one takes a few seconds."""


class Run(msgspec.Struct, frozen=True):
    """Run a spec.

    Attributes:
        store: the results directory, on the machine that runs the hunt. If empty, the run writes no
            files.
    """

    number: int
    spec: TestSpec
    store: str = ""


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


Task = Run | Shrink | Report


class Reply(msgspec.Struct, frozen=True):
    """A worker's response to the task with the same number.

    Attributes:
        value: a ``RunResult`` for a ``Run``, a ``Shrunk`` for a ``Shrink`` and a ``SmallRun`` for a
            ``Report``. It is a ``BrokenRun`` if the task raised an error, and None if a remote
            worker was lost.
        processor_s: the CPU time that the task took.
    """

    number: int
    value: RunResult | Shrunk | SmallRun | BrokenRun | None
    processor_s: float = 0.0


class HangingRun(BaseException):
    """A run exceeded its CPU time limit. As a BaseException, it bypasses ``except Exception``."""


def perform(
    task: Task,
    catalogs: Catalogs,
    *,
    progress: Callable[[Progress], None] | None = None,
    signals: Signals | None = None,
) -> Reply:
    """Execute a task in the main thread. Only stored runs use ``progress`` and ``signals``."""
    began_s = time.process_time()
    value: RunResult | Shrunk | SmallRun | BrokenRun
    try:
        catalog = catalogs.of(task.spec.load)
        if isinstance(task, Shrink):
            value = _shrink(task, catalog)
        elif isinstance(task, Report):
            value = write_small_run(task.small, task.kind, catalog, Path(task.store))
            value = msgspec.structs.replace(value, finished=value.finished.portable())
        elif task.store:
            store = Path(task.store)
            value = run(
                task.spec, catalog, store=store, progress=progress, signals=signals
            ).portable()
        else:
            with _limit_processor_time(_RUN_CPU_S):
                value = run(task.spec, catalog, store=None).portable()
    except (Exception, SystemExit, HangingRun) as error:  # noqa: BLE001  # any error is a finding
        value = broken_run(error)
    return Reply(task.number, value, time.process_time() - began_s)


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

    def give_up(self) -> None:
        """Cancel all unfinished tasks."""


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


class OneByOne:
    """Runs tasks one at a time in this process, since real nodes need the whole machine."""

    def __init__(
        self, catalogs: Catalogs, signals: Signals, progress: Callable[[Progress], None] | None
    ) -> None:
        self._catalogs, self._signals, self._progress = catalogs, signals, progress
        self._task: Task | None = None

    @property
    def free(self) -> int:
        return int(self._task is None)

    def start(self, task: Task) -> None:
        self._task = task

    def replies(self, timeout_s: float) -> list[Reply]:
        """Execute the task, ignoring the timeout. Drop an interrupted run unless it is invalid."""
        task, self._task = self._task, None
        if task is None:
            return []
        reply = perform(task, self._catalogs, progress=self._progress, signals=self._signals)
        match reply.value:
            case BrokenRun(interrupted=True) | RunResult(interrupted=True, invalid=False):
                return []
        return [reply]

    def give_up(self) -> None:
        self._task = None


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
