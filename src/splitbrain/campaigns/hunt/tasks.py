"""What the workers of a hunt do: a task comes in, an outcome goes out, both plain data.

    Run      run a spec and judge it: in memory, or with a run directory and a report
    Shrink   look for a smaller run with the same kind of anomaly
    Report   run the shrunk spec with a run directory, a report and a pytest file

No error of a run ends a worker: a broken run is an outcome, and for the hunt a finding.  So is a
simulated run with an uncaught exception, although its history may be valid.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import signal
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from types import FrameType
from typing import ClassVar, Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.drill.runner import Stop, rerun_command_here, run_here
from splitbrain.campaigns.hunt.findings import (
    HARNESS,
    cause_of,
    stuck_cause_of,
    without_numbers,
)
from splitbrain.campaigns.shrink.execution import shrink_spec, write_small_run
from splitbrain.checkers.verdict import INVALID, Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import HostError, error_with_origin
from splitbrain.history.history import History
from splitbrain.history.jsonl import read_history
from splitbrain.results.anomalies import uncaught_exceptions
from splitbrain.results.hunts import Cause, Shrunk
from splitbrain.results.verdict_text import verdict_sentence
from splitbrain.runner.memory_run import run_in_memory
from splitbrain.runner.pool import ProcessPool, requests_of
from splitbrain.runner.run import Abandoned, Finished
from splitbrain.substrates.tools.child import describe_exit

_RUN_CPU_S = 300.0
"""A simulation takes some seconds; one that takes this long hangs."""
_BROKEN = ("checker-crashed", "broken-contract")
"""Reasons for *unknown* that show a bug in splitbrain or a plug-in."""


class Run(msgspec.Struct, frozen=True, tag=True):
    """Run a spec.

    Attributes:
        store: in which its run directory is made, on the hunt's machine; empty: it leaves no files.
    """

    number: int
    spec: TestSpec
    store: str = ""


class Shrink(msgspec.Struct, frozen=True, tag=True):
    """Shrink a failing run, for at most so many seconds of wall-clock time."""

    number: int
    spec: TestSpec
    kinds: tuple[str, ...]
    seconds: float
    store: ClassVar[str] = ""


class Report(msgspec.Struct, frozen=True, tag=True):
    """Run a shrunk spec, and write the report and test that show the bug to others.

    Attributes:
        kind: of the anomaly.
        store: as of a run.
    """

    number: int
    small: Shrunk
    kind: str
    store: str

    @property
    def spec(self) -> TestSpec:
        """The shrunk spec."""
        return self.small.spec


Task = Run | Shrink | Report


RunSpec = Callable[[TestSpec, Path], Finished]


class Outcome(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The outcome of a run.

    Attributes:
        number: of the task.
        verdict: of the run; that of a broken run is ``error``.
        cause: of a failure.
        reason: of the verdict *unknown*.
        digest: SHA-256 of the history.
        small: the result of shrinking.
        directory, command: of a run with a run directory: its path, and what runs it again.
        test: the path of the pytest file of a shrunk run.
    """

    number: int
    verdict: str
    cause: Cause | None = None
    kinds: tuple[str, ...] = ()
    sentence: str = ""
    reason: str = ""
    digest: str = ""
    places: Mapping[str, int] = {}
    simulated_s: float = 0.0
    processor_s: float = 0.0
    small: Shrunk | None = None
    directory: str = ""
    command: str = ""
    test: str = ""


class HangingRun(BaseException):
    """A run took too much processor time; a BaseException, so no ``except Exception`` catches it."""


def perform(task: Task, catalogs: Catalogs, run: RunSpec | None = None) -> Outcome:
    """Carry out a task in the main thread; ``run`` makes the runs that have a directory."""
    began_s = time.process_time()
    run = run or partial(run_here, catalogs, Stop())
    try:
        if isinstance(task, Shrink):
            outcome = _shrink(task, catalogs)
        elif isinstance(task, Report):
            outcome = _report(task, catalogs)
        elif task.store:
            finished = run(task.spec, Path(task.store))
            outcome = _with_exceptions(
                task, _stored_outcome(task, finished), finished.exceptions
            )
        else:
            outcome = _run_in_memory(task, catalogs)
    except (Exception, SystemExit, HangingRun) as error:  # noqa: BLE001 - it is what the hunt looks for
        outcome = outcome_of_error(task, error)
    return msgspec.structs.replace(outcome, processor_s=time.process_time() - began_s)


def outcome_of_error(task: Task, error: BaseException) -> Outcome:
    """The outcome of a run that raised an error."""
    outcome = Outcome(number=task.number, verdict="error")
    return _as_broken(task, outcome, type(error).__name__, error_with_origin(error))


def _with_exceptions(task: Run, outcome: Outcome, exceptions: Sequence[str]) -> Outcome:
    """A simulated run with an uncaught exception is broken, unless it shows something worse.

    On real nodes drivers raise all kinds of exceptions when a connection breaks.
    """
    if not exceptions or outcome.cause is not None or task.spec.substrate != "sim":
        return outcome
    first = exceptions[0]
    return _as_broken(task, outcome, first.split()[0].removesuffix(":"), first)


def _as_broken(task: Task, outcome: Outcome, error_class: str, sentence: str) -> Outcome:
    cause = Cause(error_class, HARNESS, task.spec.workload, without_numbers(sentence))
    return msgspec.structs.replace(outcome, verdict="error", cause=cause, sentence=sentence)


def _run_in_memory(task: Run, catalogs: Catalogs) -> Outcome:
    with _limit_processor_time(_RUN_CPU_S):
        run = run_in_memory(task.spec, catalogs.of(task.spec.load))
    outcome = _outcome_of_result(task, run.result, run.history, run.digest)
    sentence = ""
    if outcome.cause is not None:
        sentence = verdict_sentence(run.result, run.history, run.spec, run.faults)
    outcome = msgspec.structs.replace(
        outcome, sentence=sentence, places=run.places, simulated_s=run.seconds
    )
    return _with_exceptions(task, outcome, uncaught_exceptions(run.history, run.events))


def _report(task: Report, catalogs: Catalogs) -> Outcome:
    catalog = catalogs.of(task.spec.load)
    stored_run = write_small_run(task.small, task.kind, catalog, Path(task.store))
    return msgspec.structs.replace(
        _stored_outcome(task, stored_run.finished), test=str(stored_run.test)
    )


def _stored_outcome(task: Run | Report, finished: Finished) -> Outcome:
    history = finished.directory / "history.jsonl"
    digest = hashlib.sha256(history.read_bytes()).hexdigest()
    return msgspec.structs.replace(
        _outcome_of_result(task, finished.result, read_history(history)[0], digest),
        sentence=finished.sentence,
        simulated_s=finished.seconds,
        directory=str(finished.directory),
        command=finished.again,
    )


def _outcome_of_result(
    task: Run | Report, result: Result, history: History, digest: str
) -> Outcome:
    cause = stuck_cause_of(result, task.spec.workload)
    if result.verdict == INVALID:
        cause = cause_of(result, history, task.spec.workload)
    elif cause is None and result.reason in _BROKEN:
        detail = without_numbers(result.summary)
        cause = Cause(result.reason, HARNESS, task.spec.workload, detail)
    return Outcome(
        number=task.number,
        verdict=result.verdict,
        cause=cause,
        kinds=tuple(dict.fromkeys(anomaly.kind for anomaly in result.evidence)),
        reason=result.reason or "",
        digest=digest,
    )


class _TimeOver(Exception):
    """Carries the smallest run out of the search for a smaller one."""

    def __init__(self, best: Shrunk) -> None:
        super().__init__()
        self.best = best


def _shrink(task: Shrink, catalogs: Catalogs) -> Outcome:
    end_s = time.monotonic() + task.seconds

    def progress(best: Shrunk) -> None:
        if time.monotonic() > end_s:
            raise _TimeOver(best)

    catalog = catalogs.of(task.spec.load)
    try:
        small = shrink_spec(
            task.spec, task.kinds, catalog, seconds=task.seconds, progress=progress
        )
    except _TimeOver as time_over:
        small = time_over.best
    return Outcome(number=task.number, verdict=INVALID, small=small)


def command_of(spec: TestSpec, catalogs: Catalogs) -> str:
    """The command that runs a spec again; empty if there is none."""
    with contextlib.suppress(Exception):  # what broke a run may break this too
        return rerun_command_here(catalogs, spec, Path())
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


_DECODER = msgspec.msgpack.Decoder(Outcome)


class Workers(Protocol):
    """Carries out tasks, several at once."""

    @property
    def free(self) -> int:
        """How many further tasks would begin at once."""

    def submit(self, task: Task) -> None:
        """Begin a task; only if ``free`` is positive."""

    def outcomes(self, timeout_s: float) -> list[Outcome]:
        """The outcomes of tasks that have ended; waits up to ``timeout_s`` for a first one."""

    def give_up(self) -> None:
        """End the tasks that are not done."""


class LocalWorkers(ProcessPool[Task]):
    """Processes of this machine."""

    def __init__(self, jobs: int) -> None:
        super().__init__(__name__, jobs)

    def submit(self, task: Task) -> None:
        self.send(task, msgspec.msgpack.encode(task))

    def outcomes(self, timeout_s: float) -> list[Outcome]:
        return [_outcome(task, answer) for task, answer in self.receive(timeout_s)]


def _outcome(task: Task, answer: bytes | int) -> Outcome:
    if isinstance(answer, int):
        error = HostError(f"the process of this run has ended ({describe_exit(answer)})")
        return outcome_of_error(task, error)
    return _DECODER.decode(answer)


class OneByOne:
    """This process: a run on real nodes needs the whole machine.

    Args:
        run: makes a run with its directory.

    Attributes:
        interrupted: the user has ended a run, and so the hunt.
    """

    def __init__(self, catalogs: Catalogs, run: RunSpec) -> None:
        self.interrupted = False
        self._catalogs = catalogs
        self._run = run
        self._task: Task | None = None

    @property
    def free(self) -> int:
        return int(self._task is None)

    def submit(self, task: Task) -> None:
        self._task = task

    def outcomes(self, timeout_s: float) -> list[Outcome]:
        """Carries out the task, however long that takes."""
        task, self._task = self._task, None
        if task is None:
            return []
        outcome = perform(task, self._catalogs, self._run_until_interrupted)
        was_cut_short = self.interrupted and outcome.verdict != INVALID
        return [] if was_cut_short else [outcome]

    def _run_until_interrupted(self, spec: TestSpec, store: Path) -> Finished:
        try:
            finished = self._run(spec, store)
        except Abandoned:
            self.interrupted = True
            raise
        self.interrupted |= finished.interrupted
        return finished

    def give_up(self) -> None:
        self._task = None


def serve(fd: int) -> None:
    """Carry out tasks in this process, until the other end of the connection is closed."""
    logging.getLogger("asyncio").disabled = True  # its tracebacks would come with every run
    connection = Connection(fd)
    tasks = requests_of(connection, Task)
    catalogs = Catalogs()
    while True:
        connection.send_bytes(msgspec.msgpack.encode(perform(tasks.get(), catalogs)))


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
