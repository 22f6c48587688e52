"""Carries out the tasks of a hunt: in long-lived processes of this machine, or in this process.

A hunt knows only the protocol ``Workers``; tasks and outcomes travel as plain data.
"""

from __future__ import annotations

import logging
import sys
import sysconfig
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.tasks import Outcome, RunSpec, Task, outcome_of_error, perform
from splitbrain.checkers.verdict import INVALID
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import HostError
from splitbrain.runner.pool import ProcessPool, requests_of
from splitbrain.runner.run import Abandoned, Finished
from splitbrain.substrates.tools.child import describe_exit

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
