"""The tasks of a hunt, and the workers of this machine that carry them out.

    Run      run a spec: in memory, or with a run directory and a report
    Shrink   search for a smaller run with the same kind of anomaly
    Report   run the shrunk spec with a run directory, a report and a pytest file

An error of a run never stops a worker.  It is returned as a ``BrokenRun``, which is a finding.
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
"""A simulation takes some seconds; one that takes this long hangs."""


class Run(msgspec.Struct, frozen=True):
    """Run a spec.

    Attributes:
        store: in which its run directory is made, on the hunt's machine; empty: it leaves no files.
    """

    number: int
    spec: TestSpec
    store: str = ""


class Shrink(msgspec.Struct, frozen=True):
    """Shrink a failing run, for at most so many seconds of wall-clock time."""

    number: int
    spec: TestSpec
    kind: str
    seconds: float
    store: ClassVar[str] = ""


class Report(msgspec.Struct, frozen=True):
    """Run a shrunk spec, and write the report and test that show the bug to others."""

    number: int
    small: Shrunk
    kind: str
    store: str

    @property
    def spec(self) -> TestSpec:
        return self.small.spec


Task = Run | Shrink | Report


class Reply(msgspec.Struct, frozen=True):
    """A worker's response to the task with that number.

    Attributes:
        value: a ``RunResult`` for a ``Run``, a ``Shrunk`` for a ``Shrink`` and a ``SmallRun`` for a
            ``Report``.  A ``BrokenRun`` if the task raised an error; None if a remote worker was lost.
        processor_s: the CPU time that the task took.
    """

    number: int
    value: RunResult | Shrunk | SmallRun | BrokenRun | None
    processor_s: float = 0.0


class HangingRun(BaseException):
    """A run took too much CPU time.  It is a BaseException, so no ``except Exception`` catches it."""


def perform(
    task: Task,
    catalogs: Catalogs,
    *,
    progress: Callable[[Progress], None] | None = None,
    signals: Signals | None = None,
) -> Reply:
    """Carry out a task in the main thread; ``progress`` and ``signals`` are for stored runs."""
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
    except (Exception, SystemExit, HangingRun) as error:  # noqa: BLE001 - it is what the hunt looks for
        value = broken_run(error)
    return Reply(task.number, value, time.process_time() - began_s)


def broken_run(error: BaseException) -> BrokenRun:
    return BrokenRun.of(error, error_with_origin(error))


class _TimeOver(Exception):
    """Carries the smallest run out of the search for a smaller one."""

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
    """The command that runs a spec again; empty if there is none."""
    with contextlib.suppress(Exception):  # what broke a run may break this too
        return catalogs.rerun_command(spec, Path())
    return ""


@contextlib.contextmanager
def _limit_processor_time(processor_s: float) -> Iterator[None]:
    """Raise ``HangingRun`` once the code within has taken that much processor time."""

    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise HangingRun(f"no end after {processor_s:g} s of processor time")

    old_handler = signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, processor_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, old_handler)


# --- workers ------------------------------------------------------------------------------------


class Workers(Protocol):
    """Carries out tasks, several at once."""

    @property
    def free(self) -> int:
        """How many further tasks would begin at once."""

    def start(self, task: Task) -> None:
        """Begin a task; only if ``free`` is positive."""

    def replies(self, timeout_s: float) -> list[Reply]:
        """The replies to tasks that have ended; waits up to ``timeout_s`` for a first one."""

    def give_up(self) -> None:
        """Stop the tasks that have not ended."""


class LocalWorkers(WorkerPool[int]):
    """The worker pool as ``Workers``."""

    def start(self, task: Task) -> None:
        self.submit(task.number, _perform_in_worker, task)

    def replies(self, timeout_s: float) -> list[Reply]:
        replies = []
        for number, reply in self.results(timeout_s):
            if isinstance(reply, WorkerExit):
                error = HostError(f"the process of this run has ended ({reply.reason})")
                reply = Reply(number, broken_run(error))
            replies.append(reply)
        return replies


_WORKER_CATALOGS = Catalogs()


def _perform_in_worker(task: Task) -> Reply:
    logging.getLogger("asyncio").disabled = True  # its tracebacks would come with every run
    return perform(task, _WORKER_CATALOGS)


class OneByOne:
    """This process as ``Workers``, because a run on real nodes needs the whole machine."""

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
        """Carry out the task, without a timeout.  An interrupted run counts only if it is invalid."""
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
    """What makes simulations slower than necessary in this environment, as sentences."""
    reasons = []
    if sys.dont_write_bytecode:
        reasons.append(
            "PYTHONDONTWRITEBYTECODE is set, so each process compiles the sources anew (some 3 s)"
        )
    build_options = str(sysconfig.get_config_var("CONFIG_ARGS") or "--enable-optimizations")
    # Debian optimizes its interpreter without naming the option, and so may other distributions.
    if "--enable-optimizations" not in build_options and sys.base_prefix != "/usr":
        reasons.append(
            "this Python was built without --enable-optimizations, and takes a third more time"
        )
    return reasons
