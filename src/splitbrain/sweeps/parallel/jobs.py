"""Runs the attempts of a batch in the sweep's own process and in copies.

Each copy has a thread, which takes attempts from the batch and waits for their results. Another thread
starts the copies. One lock protects the plan, the findings and the records for as long as a batch runs.

With ``jobs="auto"``, a copy starts only if enough work remains to repay its start. No more copies
start once ``_BROKEN_MAX`` have crashed, or have failed without a fault.
"""

from __future__ import annotations

import copy
import threading
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from splitbrain.env.removal import remove_directory
from splitbrain.results.text import plural
from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.sandbox import inside
from splitbrain.sweeps.applications.application import Bypass
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.trace import AttemptTrace
from splitbrain.sweeps.calls import NO_FAULTS
from splitbrain.sweeps.parallel.copies import (
    CopyBroke,
    CopyCommand,
    CopyProcess,
    CopyReply,
    CopySetup,
)
from splitbrain.sweeps.parallel.cost import Meter
from splitbrain.sweeps.parallel.machine import FreeCores, Neighbors, automatic_jobs
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.searching.batch import AttemptBatch
from splitbrain.sweeps.searching.executor import Assignment
from splitbrain.sweeps.searching.records import SweepRecords
from splitbrain.sweeps.searching.trials import SweepTrials
from splitbrain.sweeps.settings import AUTO, PATIENCE

_TICK_S: Final = 0.05
_BROKEN_MAX: Final = 2
_DISTURBED_MAX: Final = 3
_DISTURBED_SHARE: Final = 0.1
"""The copies are given up once this share of their attempts, and that many, have passed only alone."""
_HUNG_S: Final = 600.0
"""An attempt of a copy may take this long, plus a multiple of the time that is expected."""


@dataclass(eq=False)
class Job:
    """An attempt in progress, or the start of a copy if it has no request."""

    request: NextAttempt | None
    is_parallel: bool = False


class Jobs:
    """Its public methods are called from the test's thread.

    Args:
        meter: has measured the recordings by the time of the first batch.

    Attributes:
        most: the most attempts that have run at once.
        remarks: lines for the verdict.
    """

    def __init__(
        self,
        trials: SweepTrials,
        records: SweepRecords,
        meter: Meter,
        command: CopyCommand,
        neighbors: Neighbors,
    ) -> None:
        self._trials = trials
        self._records = records
        self._meter = meter
        self._command = command
        self._neighbors = neighbors
        self._is_automatic = trials.settings.jobs == AUTO
        self._limit = 1
        self._cores: FreeCores | None = None
        self._batch: AttemptBatch | None = None
        self._habits = trials.habits
        self._running: list[Job] = []
        self._copies: list[CopyProcess] = []
        self._threads: list[threading.Thread] = []
        self._started = 0
        self._broken = 0
        self._idle = 0
        self._is_closed = False
        self._is_given_up = False
        self._error: BaseException | None = None
        self.lock = threading.Condition()
        self.most = 1
        self.remarks: list[Remark] = []

    def open(self, fixed_ports: Collection[int]) -> None:
        """Prepare for the first batch, given the ports at which every recording has listened."""
        jobs = self._trials.settings.jobs
        if isinstance(jobs, int):
            self._limit = jobs
        else:
            self._limit = automatic_jobs(self._meter.used_bytes, self._neighbors)
            self._cores = FreeCores(self._meter.cpu_share * sum(self._meter.phases))
        if self._limit == 1:
            return
        self._start_thread(self._manage)
        with self.lock:
            if fixed_ports:
                self._give_up(f"the copies would share the port {min(fixed_ports)}")
            elif not inside.current().is_confined:
                self._give_up("the copies would share their files without the sandbox")

    @property
    def is_parallel(self) -> bool:
        """Whether the next attempts should form a batch."""
        disturbed = len(self._trials.findings.passed_alone)
        parallel = sum(attempt.is_parallel for attempt in self._records.attempts)
        if disturbed >= max(_DISTURBED_MAX, _DISTURBED_SHARE * parallel):
            with self.lock:
                self._give_up("the copies seem to disturb each other, by load or shared state")
        return self._limit > 1 and not self._is_given_up

    @property
    def running(self) -> int:
        return sum(job.request is not None for job in self._running)

    def begin(self, batch: AttemptBatch) -> None:
        with self.lock:
            self._habits = copy.deepcopy(self._trials.habits)  # local attempts change them
            self._batch = batch

    def take(self) -> Job | None:
        """Wait for an attempt for this process. Return None when the batch has ended."""
        with self.lock:
            while (job := self._take()) is None:
                if self._trials.has_escape or not (self._waiting or self.running):
                    self._batch = None
                    break
                self._wait(is_idle=True)
                self._raise_error()
            return job

    def give(self, job: Job, trace: AttemptTrace, stored: Path) -> None:
        """Accept the result of an attempt."""
        with self.lock:
            self._records.add(trace.finished, stored, is_parallel=job.is_parallel)
            self._finish(job, trace)

    def add_escapes(self, bypasses: Collection[Bypass]) -> None:
        """Interrupt the copies if an attempt has had an escape."""
        with self.lock:
            self._trials.bypasses.add_outside(bypasses)
            if self._trials.has_escape:
                self.dismiss()

    def abandon(self, job: Job, problem: str) -> None:
        """Give the copies up, because an attempt of this process could not run beside them."""
        with self.lock:
            self._give_up(f"an attempt could not run beside others: {problem}")
            self._finish(job, None)

    def await_calm(self) -> None:
        """Wait until no copy is starting, and those that have been given up have exited."""
        with self.lock:
            while self._running or (self._is_given_up and self._copies):
                if self._trials.has_escape:
                    break
                self._wait(is_idle=False)
            self._raise_error()

    def dismiss(self) -> None:
        """End all parallel work. No thread changes the plan or the records afterward."""
        with self.lock:
            self._is_closed = True
            for process in self._copies:
                process.dismiss()
            self.lock.notify_all()

    def close(self) -> None:
        """Wait until the copies have cleaned up."""
        self.dismiss()
        for thread in self._threads:
            thread.join()

    def _wait(self, *, is_idle: bool) -> None:
        idle = 1 if is_idle else 0
        self._idle += idle
        try:
            self.lock.wait(10 * _TICK_S)
        finally:
            self._idle -= idle

    def _raise_error(self) -> None:
        if self._error is not None:
            raise self._error

    @property
    def _waiting(self) -> int:
        return 0 if self._batch is None or self._is_given_up else self._batch.waiting

    def _take(self) -> Job | None:
        if self._batch is None or not self._waiting:
            return None
        if self._cores is not None and self.running and not self._cores.count:
            return None
        job = self._admit(self._batch.take())
        self.most = max(self.most, self.running)
        return job

    def _admit(self, request: NextAttempt | None) -> Job:
        if self._cores is not None:
            self._cores.admit()
        job = Job(request)
        self._running.append(job)
        if len(self._running) > 1 or self._neighbors.number > 1:
            for running in self._running:
                running.is_parallel = True
        return job

    def _finish(self, job: Job, trace: AttemptTrace | None) -> None:
        self._running.remove(job)
        if job.request is not None and self._batch is not None:
            self._batch.give(job.request, trace)
        self.lock.notify_all()

    def _start_thread(self, function: Callable[[], None]) -> None:
        def run() -> None:
            try:
                function()
            except BaseException as error:  # noqa: BLE001 - raised again in the test's thread
                with self.lock:
                    if not self._error:
                        self._error = error
                    self._running.clear()

        thread = threading.Thread(target=run, daemon=True)
        self._threads.append(thread)
        thread.start()

    def _manage(self) -> None:
        """Sample the CPU usage, and start copies while they are worthwhile."""
        while not self._is_closed:
            time.sleep(_TICK_S)
            with self.lock:
                if self._batch is None or self._is_closed:
                    continue
                is_fresh = self._cores is None or self._cores.sample()
                if self._cores is None or self._cores.count:
                    self.lock.notify_all()
                while (
                    is_fresh
                    and self._has_spare_core()
                    and self._wants_copy(self._batch.waiting)
                ):
                    self._start_copy()

    def _has_spare_core(self) -> bool:
        """The existing copies come first."""
        return self._cores is None or (self._cores.count > 0 and not self._idle)

    def _wants_copy(self, waiting: int) -> bool:
        jobs = 1 + len(self._copies)
        if self._is_given_up or self._broken >= _BROKEN_MAX or jobs >= self._limit:
            return False
        if not self._is_automatic:
            return waiting >= jobs
        has_memory = automatic_jobs(self._meter.used_bytes, Neighbors()) > 1
        work_s = self._meter.serial_s(self._trials.plan.remaining[:waiting])
        return has_memory and work_s / (jobs + 1) > self._meter.copy_start_s

    def _start_copy(self) -> None:
        assert self._records.directory is not None
        self._started += 1
        number = self._started
        directory = self._records.directory.absolute() / "copies" / str(number)
        setup = CopySetup(directory, self._trials.settings)
        try:
            process = CopyProcess(self._command, number, setup)
        except OSError as error:
            self._give_up(f"a copy could not be started ({error.strerror})")
            return
        self._copies.append(process)
        job = self._admit(None)
        self._start_thread(lambda: self._serve(process, job))

    def _serve(self, process: CopyProcess, start: Job) -> None:
        job: Job | None = start
        try:
            while job is not None:
                reply = self._make(process, job)
                with self.lock:
                    if self._is_closed:
                        return
                    self._accept(job, reply)
                    job = self._await_job()
        except CopyBroke as error:
            with self.lock:
                if not self._is_closed and job is not None:
                    self._retire(job, str(error))
        finally:
            process.close()
            with self.lock:
                self._copies.remove(process)
                self.lock.notify_all()

    def _make(self, process: CopyProcess, job: Job) -> CopyReply:
        """A copy begins with an attempt without faults, which warms up its caches."""
        request = job.request or NextAttempt(NO_FAULTS, "recording")
        with self.lock:
            self._habits.random_names = self._trials.habits.random_names
            self._habits.timing.harmless = self._trials.habits.timing.harmless
            assignment = assign(self._trials, request)._replace(habits=self._habits)
        settings = self._trials.settings
        waits_s = (
            PATIENCE * settings.period_s + settings.short_stall_s + 2 * self._meter.look_ahead_s
        )
        limit_s = _HUNG_S + 10 * (self._meter.copy_start_s + waits_s)
        with self._neighbors.running(is_alone=False):
            return process.make(assignment, limit_s)

    def _accept(self, job: Job, reply: CopyReply) -> None:
        self.remarks += [remark for remark in reply.remarks if remark not in self.remarks]
        if job.request is not None:
            self.add_escapes(reply.trace.bypasses)
            self.give(job, reply.trace, reply.stored)
            return
        for bypass in reply.trace.bypasses:
            if bypass.kind == "refused":  # it may expect its own server at a port that is taken
                raise CopyBroke(f"without any fault, it tried to reach {bypass.callee}")
        if reply.trace.result != "passed":
            raise CopyBroke(f"without any fault, {reply.trace.finished.record.text}")
        remove_directory(reply.stored)
        self._finish(job, None)

    def _await_job(self) -> Job | None:
        while not (self._is_closed or self._is_given_up):
            if (job := self._take()) is not None:
                return job
            self._wait(is_idle=True)
        return None

    def _retire(self, job: Job, problem: str) -> None:
        self._broken += 1
        if self._broken == 1:
            self.remarks.append(Remark(Label.WARNING, f"a copy was stopped: {problem}"))
        self._finish(job, None)

    def _give_up(self, reason: str) -> None:
        if self._is_given_up:
            return
        self._is_given_up = True
        made = sum(attempt.is_parallel for attempt in self._records.attempts)
        which = (
            f"after {plural(made, 'parallel attempt')}, the rest" if made else "all attempts"
        )
        self.remarks.append(
            Remark(Label.WARNING, f"{which} ran one at a time, because {reason}")
        )
        self.lock.notify_all()


def assign(trials: SweepTrials, request: NextAttempt) -> Assignment:
    known = trials.plan.ledger.recorded
    points = (step.point for step in request.schedule.steps)
    recorded = {point: known[point] for point in points if point in known}
    request = request._replace(is_traced=request.is_traced and trials.is_traced)
    return Assignment(request, trials.habits, recorded, trials.may_preload)
