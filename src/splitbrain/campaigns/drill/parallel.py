"""Simulated runs that start before their turn, in parallel processes.

The history of a simulated run depends on its seed alone, wherever it is made.  A run on real
processes uses the wall clock: the drill makes it in its turn, while no other run is in progress.

The drill requests the outcome of one turn after the other.  Meanwhile the pool makes the next runs, up
to the next one that is not simulated.
"""

from __future__ import annotations

import contextlib
import signal
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs, Scenario
from splitbrain.campaigns.drill.plan import Plan, estimate_s
from splitbrain.campaigns.drill.runner import (
    Gate,
    RerunCommand,
    RunOutcome,
    Stop,
    make_run,
    outcome_of_error,
    rerun_command_here,
    run_here,
)
from splitbrain.errors import HostError
from splitbrain.harness.driver import Progress
from splitbrain.results.runs import point_latest
from splitbrain.runner.pool import WorkerProcess, requests_of
from splitbrain.substrates.tools.child import describe_exit

_PROGRESS_INTERVAL_S = 0.1
"""The shortest interval between two reports of a run's progress."""


class RunRequest(msgspec.Struct, frozen=True):
    """Requests one run, with the seed in the scenario's spec."""

    scenario: Scenario
    store: str


class Ready(msgspec.Struct, frozen=True, tag=True):
    """The process can handle signals from now on."""


class Started(msgspec.Struct, frozen=True, tag=True):
    """The run has a directory."""

    directory: str


class InProgress(msgspec.Struct, frozen=True, tag=True):
    """The progress of the run."""

    state: Progress


Message = Ready | Started | InProgress | RunOutcome


def serve(fd: int) -> None:
    """Make the requested runs, until the other end of the connection is closed."""
    connection = Connection(fd)
    requests = requests_of(connection, RunRequest)
    catalogs = Catalogs()

    def send(message: Message) -> None:
        connection.send_bytes(msgspec.msgpack.encode(message))

    with Stop() as stop:
        send(Ready())
        while True:
            request = requests.get()
            send(_make(request, catalogs, stop, send))


def _make(request: RunRequest, catalogs: Catalogs, stop: Stop, send: Any) -> RunOutcome:
    directories: list[Path] = []
    last_sent_s = 0.0

    def on_directory(directory: Path) -> None:
        directories.append(directory)
        send(Started(str(directory)))

    def show(state: Progress) -> None:
        nonlocal last_sent_s
        if time.monotonic() - last_sent_s >= _PROGRESS_INTERVAL_S:
            last_sent_s = time.monotonic()
            send(InProgress(state))

    outcome = make_run(
        request.scenario,
        Path(request.store),
        run=partial(run_here, catalogs, stop, show=show, on_directory=on_directory),
        rerun_command=partial(rerun_command_here, catalogs),
        clock=time.monotonic,
        find_newest_run=lambda _: directories[-1] if directories else None,
    )
    sys.stdout.flush()  # what a plug-in has printed
    return outcome


WORTH_S = 5.0
"""If the runs take less than this in total, no further processes are started."""
_POLL_S = 0.1
_TURNS_AHEAD = 8
"""How many turns ahead runs are made, per parallel run; a killed drill loses unreported ones."""
_SIGNALS = (signal.SIGTERM, signal.SIGINT)
"""The signals that end a run and that abandon it; they differ because equal signals may merge."""
_DECODER = msgspec.msgpack.Decoder(Message)


class Worker(WorkerProcess):
    """A process that makes runs.

    Attributes:
        turn_index: the turn that it runs; None if it is idle.
        directory: of that run; empty until it exists.
        state: the last reported progress.
    """

    def __init__(self) -> None:
        super().__init__("splitbrain.campaigns.drill.parallel")
        self.turn_index: int | None = None
        self.directory = ""
        self.state: Any = None
        self._ready = False
        self._signals = 0

    def assign(self, turn_index: int, request: RunRequest) -> None:
        self.turn_index, self.directory, self.state = turn_index, "", None
        with contextlib.suppress(OSError):  # the process is dead; ``receive`` detects that
            self.connection.send_bytes(msgspec.msgpack.encode(request))

    def receive(self) -> RunOutcome | None:
        """Receive one message; returns the outcome of its run once that has ended.

        Raises:
            EOFError: the process has ended.
        """
        try:
            message = _DECODER.decode(self.connection.recv_bytes())
        except OSError as error:
            raise EOFError from error
        if isinstance(message, RunOutcome):
            return message
        if isinstance(message, Ready):
            self._ready = True
        elif isinstance(message, Started):
            self.directory = message.directory
        elif isinstance(message, InProgress):
            self.state = message.state
        return None

    def pass_on(self, signals: int) -> None:
        """Pass on the signals that this process has received, once the worker handles them."""
        while self._ready and self._signals < min(signals, len(_SIGNALS)):
            self.process.send_signal(_SIGNALS[self._signals])
            self._signals += 1


def parallel_ranges(plan: Plan) -> Iterator[range]:
    """Successive simulated turns that may run in parallel, if they take long enough."""
    specs = enumerate(map(plan.spec, plan.turns))
    for is_simulated, group in groupby(
        specs, key=lambda indexed_spec: indexed_spec[1].substrate == "sim"
    ):
        turns = list(group)
        if (
            is_simulated
            and len(turns) > 1
            and sum(estimate_s(spec) for _, spec in turns) > WORTH_S
        ):
            yield range(turns[0][0], turns[-1][0] + 1)


class WorkerPool:
    """The workers, one for each parallel run; a context that ends them."""

    def __init__(
        self,
        plan: Plan,
        store: Path,
        gate: Gate,
        *,
        jobs: int,
        stop: Stop,
        rerun_command: RerunCommand,
        progress: Callable[[], Callable[[Any], None] | None],
    ) -> None:
        self._plan, self._store, self._gate = plan, store, gate
        self._jobs, self._stop = jobs, stop
        self._rerun_command, self._progress = rerun_command, progress
        self._parallel_ranges = tuple(parallel_ranges(plan))
        self._workers: list[Worker] = []
        self._outcomes: dict[int, RunOutcome] = {}

    def __enter__(self) -> WorkerPool:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._end_workers()

    def _end_workers(self) -> None:
        while self._workers:
            self._workers.pop().end()

    def has_started(self, turn_index: int) -> bool:
        """Whether the run of that turn has started; also starts the runs that are possible now."""
        if not self._next_turns(turn_index):  # it needs the whole machine
            self._end_workers()
        self._start_turns(turn_index)
        return turn_index in self._started_turns()

    def outcome(self, turn_index: int) -> RunOutcome:
        """Its outcome, once it has ended."""
        show = self._progress()
        while turn_index not in self._outcomes:
            self._receive()
            self._start_turns(turn_index)
            for worker in self._workers:
                worker.pass_on(self._stop.count)
                if (
                    worker.turn_index == turn_index
                    and worker.state is not None
                    and show is not None
                ):
                    show(worker.state)
        outcome = self._outcomes.pop(turn_index)
        if outcome.run.directory:  # later runs have changed ``latest`` already
            with contextlib.suppress(OSError):
                point_latest(self._store, Path(outcome.run.directory))
        return outcome

    def _started_turns(self) -> set[int]:
        return {
            *self._outcomes,
            *(worker.turn_index for worker in self._workers if worker.turn_index is not None),
        }

    def _start_turns(self, first_index: int) -> None:
        """Start the runs from that turn on, in order, while workers are free."""
        started_turns = self._started_turns()
        for turn_index in self._next_turns(first_index):
            busy_count = sum(worker.turn_index is not None for worker in self._workers)
            if busy_count == self._jobs:
                return
            if turn_index in started_turns:
                continue
            turn = self._plan.turns[turn_index]
            if self._gate.why_not(turn):
                return
            try:
                worker = self._idle_worker()
            except OSError:  # no further process can be started
                self._jobs = len(self._workers)
                return
            worker.assign(turn_index, RunRequest(self._plan.scenario(turn), str(self._store)))

    def _next_turns(self, turn_index: int) -> range:
        for turn_range in self._parallel_ranges:
            if turn_index in turn_range:
                return range(
                    turn_index, min(turn_range.stop, turn_index + _TURNS_AHEAD * self._jobs)
                )
        return range(0)

    def _idle_worker(self) -> Worker:
        for worker in self._workers:
            if worker.turn_index is None:
                return worker
        self._workers.append(Worker())
        return self._workers[-1]

    def _receive(self) -> None:
        """Receive messages for a short while, so that signals are passed on in time."""
        readable = wait([worker.connection for worker in self._workers], _POLL_S)
        for worker in [worker for worker in self._workers if worker.connection in readable]:
            try:
                outcome = worker.receive()
            except EOFError:
                outcome = self._outcome_of_dead(worker)
            if outcome is not None and worker.turn_index is not None:
                self._gate.learn(self._plan.turns[worker.turn_index], outcome)
                self._outcomes[worker.turn_index] = outcome
                worker.turn_index = None

    def _outcome_of_dead(self, worker: Worker) -> RunOutcome | None:
        """The outcome of a process that ended by itself: only its own run is lost."""
        self._workers.remove(worker)
        exit_text = describe_exit(worker.end())
        if worker.turn_index is None:
            return None
        error = HostError(
            f"the process of this run has ended ({exit_text}); if memory was short, --jobs 1 takes less"
        )
        spec = self._plan.spec(self._plan.turns[worker.turn_index])
        return outcome_of_error(error, spec, worker.directory, self._rerun_command)
