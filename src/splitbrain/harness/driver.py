"""Runs one test on one testbed, from start to finish.

    setup   open the testbed, start the system, wait until it is ready, open the clients
    main    clients run at their rate and the nemesis injects faults, until the time limit
    heal    stop all active faults, run the packages' final generators, restart dead nodes
    final   clients continue until every worker has had an ok; then the workload's final
            generator runs, and final reads that are missing acknowledged writes are retried
    end     close the clients, record crashes and probes, stop the system, close the testbed

Each phase after setup begins with a ``phase`` event in the history. The driver runs on the caller's
event loop and reads the time only from the testbed. Even after an error, it heals all faults, stops
all nodes and flushes the history. Whatever happens besides operations is recorded by its ``observers``.

On real nodes, an operation's recorded interval must contain its request and its response, and little
else. A worker therefore records the invocation just before it calls the client, and the completion
just after. Each event gets its time and its index in one step, so their orders agree. The driver also
starts only one operation per turn of the event loop. If the process cannot keep up, clients then
wait before their invocations, instead of their responses waiting in the sockets.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from splitbrain.checkers.first_write import CRASHES, may_write
from splitbrain.checkers.runs.earned import AWAITED_WRITES, FAILING_WRITES, OVERDUE
from splitbrain.checkers.runs.invariants import BROKEN
from splitbrain.checkers.runs.node_crash import has_decisive_crash
from splitbrain.checkers.runs.plays import SEQUENCE_STEP
from splitbrain.checkers.runs.saturation import SATURATION
from splitbrain.checkers.workloads.durability import Ledger
from splitbrain.checkers.workloads.final_reads import FINAL_READS
from splitbrain.contracts.director import ClientLoad, Director
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.contracts.system import election_s_of
from splitbrain.contracts.test import FaultPackage, Recorder, Test
from splitbrain.contracts.testbed import RunInfo
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import HarnessError, SplitbrainError
from splitbrain.harness.context import thread_bit
from splitbrain.harness.disk_ledger import DiskLedger
from splitbrain.harness.final_operations import FinalProgress, Tracked
from splitbrain.harness.garbage import short_collections
from splitbrain.harness.generator.choice import any_of
from splitbrain.harness.generator.lift import DONE, concat, lift
from splitbrain.harness.generator.limits import cycle, until_ok
from splitbrain.harness.generator.threads import clients, each_thread, nemesis, on_threads
from splitbrain.harness.heal import OpenFaults, heal_and_restart
from splitbrain.harness.interpreter import Done, Interpreter, Invoke, Pseudo, WaitUntil
from splitbrain.harness.load_gate import Gated, LoadGate
from splitbrain.harness.observers.assertions import collect_remaining_failures
from splitbrain.harness.observers.crashes import Crashes
from splitbrain.harness.observers.marks import Marks
from splitbrain.harness.observers.selection import observers_of
from splitbrain.harness.phases import (
    Campaign,
    Until,
    catch_up_rounds,
    lateness_ns,
    limit_rate,
    make_script,
    schedule_timing,
    scheduled_faults,
    without_rate,
)
from splitbrain.harness.recovery_wait import RecoveryWait
from splitbrain.harness.saturation import SaturationMeter
from splitbrain.harness.setup import Interrupted, Setup
from splitbrain.harness.spare_clients import with_spare_clients
from splitbrain.harness.validate import MistakeDetector
from splitbrain.harness.waker import Waker
from splitbrain.harness.witness_keys import WitnessKeys
from splitbrain.harness.workers import ClientWorker, NemesisWorker, Worker, one_line
from splitbrain.harness.write_recovery import WriteRecovery
from splitbrain.history.op import NEMESIS, Op

_WATCH_INTERVAL_S = 0.2
_FLUSH_DELAY_S = 0.01
_STALLED_STEPS_MAX = 1_000_000
"""This many steps without the clock advancing indicate an infinite loop in virtual time."""
_DRAIN_TIMEOUT_S = 3.0
_INTERRUPTED_RECOVERY_S = 2.0
_SLOW_RETRY_HZ = 20.0


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a running test, for the progress line.

    Attributes:
        time_s: the time since the test began, on the substrate's clock.
        phase: start, main, heal or final.
        ops: the number of client operations invoked.
        ok, fail, info: the number of completions of each type.
        faults: the kinds of the active faults.
        crashes: the number of nodes that exited on their own.
        interrupted: whether the main phase was stopped early.
        step: the current fault sequence and its latest step, or "".
        playing: the sequence that has taken that step, or "" between two plays.
        checked_s: the time up to which a long history has been checked, if that has begun.
        has_anomaly: whether that check has found one.
        slow_recovery_s: how long the cluster has been recovering, or 0 unless that is unusual.
        unserved_nodes: the nodes whose clients have not all succeeded since the last heal.
    """

    time_s: float
    phase: str
    ops: int
    ok: int
    fail: int
    info: int
    faults: tuple[str, ...]
    crashes: int
    interrupted: bool = False
    step: str = ""
    playing: str = ""
    checked_s: float | None = None
    has_anomaly: bool = False
    slow_recovery_s: float = 0.0
    unserved_nodes: tuple[str, ...] = ()


async def drive(
    test: Test,
    run: RunInfo,
    recorder: Recorder,
    *,
    stop: asyncio.Event | None = None,
    cut_short: asyncio.Event | None = None,
    progress: Callable[[Progress], None] | None = None,
    read_marks: Callable[[], Mapping[str, str]] | None = None,
) -> Progress:
    """Run a test and return its final state. This must be called inside ``test.substrate.run``.

    Setting ``stop`` ends the main phase early. Faults are healed, everything is closed, and the
    final state is ``interrupted``. Canceling the task also cleans up, but skips the remaining
    phases. ``cut_short`` also ends the main phase early, but the final reads still take place.
    With ``Test.shortens_waits``, it also ends the wait for a slow recovery.

    ``progress`` and ``read_marks`` are called about five times per second. ``read_marks`` returns
    the external faults that the user has marked as active, as a mapping from mark name to fault
    kind.

    Raises:
        CannotError: the substrate or the system cannot run the test, for example because a node
            fails to start.
        HarnessError: the harness or a plugin failed. The history so far has been recorded.
    """
    setup = Setup(test, run, recorder)
    driver: _Driver | None = None
    failure: BaseException | None = None
    try:
        await setup.open(stop)
        driver = _Driver(setup, recorder, progress, read_marks)
        await driver.phases(stop, cut_short)
    except Interrupted:
        pass
    except BaseException as exc:  # noqa: BLE001  # re-raised after cleanup
        failure = exc
    try:
        if driver is not None:
            await driver.end(failure)
    except BaseException as exc:  # noqa: BLE001  # the testbed must still be closed
        failure = failure or exc
    try:
        if setup.has_testbed and not test.spec.is_simulated and (failure or driver is None):
            await collect_remaining_failures(setup, failed=failure is not None)
    except BaseException as exc:  # noqa: BLE001  # the testbed must still be closed
        failure = failure or exc
    try:
        await setup.close(failed=failure is not None)
        if driver is None and not test.spec.is_simulated:
            _record_early_violations(setup, recorder)
        recorder.flush()
    except BaseException as exc:  # noqa: BLE001  # only the first failure is raised
        failure = failure or exc
    if failure is not None:
        raise _error_to_raise(failure) from failure
    if driver is None:
        return Progress(
            time_s=setup.seconds(),
            phase="start",
            ops=0,
            ok=0,
            fail=0,
            info=0,
            faults=(),
            crashes=0,
            interrupted=True,
        )
    return driver.progress()


def _record_early_violations(setup: Setup, recorder: Recorder) -> None:
    """Record the failed assertions of a system that never became ready, as the whole history."""
    time_ns = round(setup.seconds() * 1e9)
    for index, violation in enumerate(setup.run.visits.violations.values()):
        value = violation._asdict()
        recorder.op(
            Op(
                index=index,
                time_ns=time_ns,
                process=NEMESIS,
                type="info",
                f=BROKEN,
                value=value,
            )
        )


def _error_to_raise(failure: BaseException) -> BaseException:
    """Wrap an exception in a HarnessError, unless it is a splitbrain error or a cancellation."""
    if isinstance(failure, SplitbrainError) or not isinstance(failure, Exception):
        return failure
    trace = failure.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    location = (
        "" if trace is None else f" at {trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}"
    )
    return HarnessError(f"{one_line(failure)}{location}")


class _Driver:
    """Runs the phases of one test, once its system is ready.

    It implements ``Controls`` for a fault sequence, and ``ObservedRun`` for its observers.
    """

    def __init__(
        self,
        setup: Setup,
        recorder: Recorder,
        progress: Callable[[Progress], None] | None,
        read_marks: Callable[[], Mapping[str, str]] | None,
    ) -> None:
        self.setup = setup
        self._op_counts = dict.fromkeys(("invoke", "ok", "fail", "info"), 0)
        self.is_stopped = False
        self._is_interrupted = self._is_decided = self._is_cut_short = False
        self.skips_recovery = self._has_given_up = False
        self._recovery = RecoveryWait(setup)
        self._final_period_s = setup.recovery_s
        self._nemesis_events: list[Op] = []
        self._recorder = recorder
        self._spec = setup.test.spec
        self._loop = asyncio.get_running_loop()
        self._now = setup.testbed.time_ns
        self._is_real_time = not self._spec.is_simulated
        self._meter = SaturationMeter()
        self._completions: deque[tuple[int, Op]] = deque()
        # Event loops round timers up, but scripts need 1 ns precision.
        lead_ns = 0.4 if self._spec.operations else 0.0
        self._waker = Waker(self._now, is_real_time=self._is_real_time, lead_ns=lead_ns)
        self._failure: BaseException | None = None
        self._flushing = False
        self._flush_timer: asyncio.TimerHandle | None = None
        self._packages: tuple[FaultPackage, ...] = ()
        self._nemesis_functions: frozenset[str] = frozenset()
        self._open_faults = OpenFaults()
        self._nemesis_op: Op | None = None
        self._interpreter = Interpreter(
            lift(None),
            msgspec.structs.asdict(self._spec),
            concurrency=self._spec.concurrency,
            random=setup.run.random.child("harness").stream("generator"),
            record=self._record,
            nodes=setup.test.client_nodes,
            defers_invocations=self._is_real_time,
        )
        workload = setup.test.workload
        self._mistake_detector = MistakeDetector(workload.functions, workload.answers)
        self._writes = WriteRecovery(workload.answers)
        self._write_wait: dict[str, Any] = {}
        # A ledger on disk repeats reads in another order, and a simulation must replay.
        ledger = Ledger if setup.test.spec.is_simulated else DiskLedger
        self._ledger = None if workload.durability is None else ledger(workload.durability)
        self._workers: dict[int, Worker] = {}
        self._witness_keys = WitnessKeys(setup, self._workers, lambda: self.is_stopped)
        self._concurrent_ops: dict[int, Op] = {}
        """The concurrent nemesis operations, by the number of the extra worker that runs each."""
        self._idle_workers: list[int] = []
        self._outdated_threads: set[int] = set()
        self._phase = "start"
        self._ready_ns: int | None = None
        self.heal_failed = False
        self.has_had_faults = False
        self._has_ended = False
        """Whether the workers were stopped. A client that ignored this must not add events."""
        self._progress = progress
        self._silent_node_logs: Mapping[str, Any] = {}
        self._final_shortfall: Mapping[str, Any] = {}
        self._watcher: asyncio.Task[None] | None = None
        self._stopper: asyncio.Task[None] | None = None
        self._director: asyncio.Task[None] | None = None
        nodes = setup.test.client_nodes
        self._worker_nodes = [nodes[i % len(nodes)] for i in range(self._spec.concurrency)]
        self._gate = LoadGate(
            self._worker_nodes, workload.answers, is_simulated=self._spec.is_simulated
        )
        self._fault_results: dict[int, asyncio.Future[Op]] = {}
        """The completions that the director awaits, by the index of the invocation."""
        self._playing = self._step = ""
        self._crashes = Crashes(self, on_crash=self._stop_if_decided)
        self._marks = Marks(self, read_marks or dict)
        self._observers = observers_of(self, self._crashes, self._marks)

    # --- the phases ---------------------------------------------------------------------------

    async def phases(self, stop: asyncio.Event | None, cut_short: asyncio.Event | None) -> None:
        """Create the workers, and run the main, heal and final phases."""
        setup = self.setup
        on_start = self._started if self._is_real_time else None
        self._workers |= await setup.make_client_workers(self._finished, self._fail, on_start)
        if not self._is_real_time:  # stored simulations depend on this order
            await self._make_nemesis()
        for worker in self._workers.values():
            worker.start()
        self._watcher = self._loop.create_task(self._watch(cut_short), name="watch")
        if stop is not None:
            self._stopper = self._loop.create_task(self._await_stop(stop))
        await self._witness_keys.write()
        for observer in self._observers:
            await observer.before_main()
        if self._is_real_time:
            with short_collections():
                # This comes last, so that no other step uses up the time before the first fault.
                await self._make_nemesis()
                self._workers[NEMESIS].start()
                with self._meter.sampling():
                    remaining = await self._main()
        else:
            remaining = await self._main()
        await self._heal()
        await self.await_cluster()
        for observer in self._observers:
            observer.after_heal()
        await self._final(remaining)
        for observer in self._observers:
            if observer.awaits_recovery:
                self._recovery.begin()
            else:
                self._recovery.end()
            await observer.after_final()

    async def await_cluster(self) -> bool:
        have_settled = [await observer.settle() for observer in self._observers]
        return all(have_settled)

    async def _make_nemesis(self) -> None:
        setup = self.setup
        self._workers[NEMESIS] = await setup.make_nemesis_worker(self._finished, self._fail)
        self._packages = setup.packages
        self._nemesis_functions = setup.nemesis.functions

    async def _main(self) -> Campaign:
        self._begin_phase("main")
        spec, workload = self._spec, self.setup.test.workload
        faults = [lift(package.generator) for package in self._packages]
        final_generator = lift(workload.final_generator)
        for op in self._witness_keys.side_effects:
            event = self._interpreter.record_event(op, self._now())
            final_generator = self._interpreter.notify(final_generator, event)
        now_ns = self._now()
        self._ready_ns = now_ns if self.setup.test.starts_programs else None
        shift_ns, end_ns = schedule_timing(spec, now_ns)
        if lateness_ns((*spec.schedule, *spec.operations), now_ns):
            scheduled_steps = "faults and operations" if spec.operations else "faults"
            self.setup.record_message(
                f"the system became ready late, so all scheduled {scheduled_steps} are "
                f"delayed by {shift_ns / 1e9:.3f} s"
            )
        if spec.operations:
            work: Generator = make_script(spec.operations, shift_ns)
            min_end_ns = shift_ns + max((fault.time_ns for fault in spec.schedule), default=0)
        elif director := next((p.director for p in self._packages if p.director), None):
            work, min_end_ns = Gated(lift(workload.generator), self._gate), 0
            self._director = self._loop.create_task(self._direct(director), name="director")
        else:
            size = self.setup.test.burst_size
            work, min_end_ns = limit_rate(spec.rate_hz, lift(workload.generator), size), 0
            if self.setup.test.has_spare_clients:
                election_s = election_s_of(self.setup.test.system, spec)
                work = with_spare_clients(work, self._worker_nodes, election_s)
        campaign = Campaign(
            work=work,
            faults=any_of(*faults, scheduled_faults(spec.schedule, shift_ns)),
            final_generator=final_generator,
            end_ns=end_ns,
            min_end_ns=min_end_ns,
            write_awaited_until_ns=self._first_write_deadline_ns(now_ns),
        )
        tasks = [self._director] if self._director else []
        for observer in self._observers:
            tasks += map(self._loop.create_task, observer.during_main())
        # Operations that are still waiting for their effect must not delay the heal phase.
        try:
            await self._execute(campaign, await_concurrent=False)
        finally:
            await end_tasks(tasks)
        return self._campaign()

    def _first_write_deadline_ns(self, now_ns: int) -> int:
        """Return until when random faults wait for a write that a crash could lose, or 0."""
        spec = self._spec
        if not self._is_real_time or spec.schedule or spec.operations:
            return 0  # these must repeat at their recorded times
        crashes = any(
            fault in CRASHES for package in self._packages for fault in package.faults
        )
        if not (crashes and any(map(may_write, self.setup.test.workload.functions))):
            return 0
        return now_ns + round(min(spec.time_limit_s / 2, self.setup.recovery_s) * 1e9)

    async def _heal(self) -> None:
        self._begin_phase("heal")
        is_healed = not (self._open_faults.names or self._crashes.count)
        if self.setup.test.shortens_waits and is_healed:
            # The wait after the last play counts toward the limit.
            self.setup.recovery_s -= min(self._recovery.slow_s, self.setup.recovery_s / 2)
        self._recovery.end()
        for package in self._packages:
            if package.end_waits is not None:
                package.end_waits()
        # Stop each active fault individually first, because the stop may supply its proof of
        # effect.
        stops = self._open_faults.stops(self._nemesis_functions)
        await self._execute(nemesis(lift(stops)), interruptible=False)
        final_generators = [
            p.final_generator for p in self._packages if p.final_generator is not None
        ]
        await self._execute(nemesis(concat(*final_generators)), interruptible=False)
        self._crashes.poll()
        crashes, errors = await heal_and_restart(self.setup.testbed, self._now())
        self._crashes.record(crashes)
        for error in errors:
            self.setup.record_message(error)
        self._crashes.poll()

    async def _final(self, main_campaign: Campaign) -> None:
        self._begin_phase("final")
        if self._is_decided:
            return
        self._recovery.begin()
        workload = self.setup.test.workload
        limit_s = _INTERRUPTED_RECOVERY_S if self.skips_recovery else self.setup.recovery_s
        concurrency = self._spec.concurrency
        # Use at least ten operations per second per worker, so that a low rate does not delay
        # recovery.
        rate = max(self._spec.rate_hz, 10.0 * concurrency) if self._spec.rate_hz > 0 else 0.0
        # Once a finite workload is exhausted, use its final generator, or restart the workload if
        # it has none.
        repeated_work = cycle(
            workload.generator
            if workload.final_generator is None
            else main_campaign.final_generator
        )
        end_ns = self._now() + round(limit_s * 1e9)
        final_generator, unserved_mask = main_campaign.final_generator, 0
        if self._spec.operations:
            workers = {operation.worker for operation in self._spec.operations}
            until_served = on_threads(workers, each_thread(until_ok(repeated_work)))
            await self._execute(Until(limit_rate(rate, until_served), end_ns))
        else:
            rests = self.setup.test.served_rest
            recovery = Campaign(
                work=limit_rate(rate, concat(without_rate(main_campaign.work), repeated_work)),
                final_generator=final_generator,
                end_ns=end_ns,
                unserved_mask=((1 << concurrency) - 1) << 1,
                ends_when_served=True,
                served_rest=rests,
                relief_from_ns=self._now() if rests and not self._spec.is_simulated else 0,
                is_over=lambda: self._has_given_up,
            )
            if self.setup.test.shortens_waits and not self.is_stopped:
                await self._recover_cheaply(recovery, rate)
            else:
                await self._execute(recovery, interruptible=not self.is_stopped)
            if self.is_stopped and not self.skips_recovery:
                await self._execute(self._interpreter.generator, interruptible=False)
            ended_recovery = await self._await_write(self._campaign())
            final_generator = ended_recovery.final_generator
            unserved_mask = ended_recovery.unserved_mask
            has_waited = not (self.is_stopped or self._has_given_up)
            if unserved_mask and self.setup.run.power and has_waited:
                self._silent_node_logs = await self._logs_of_silent_nodes(unserved_mask)
        if self.is_stopped:
            return
        is_stuck = unserved_mask or self._has_given_up or FAILING_WRITES in self._write_wait
        if not is_stuck:
            self._recovery.end()
        if self.setup.test.shortens_waits and (is_stuck or self._is_cut_short):
            self._final_period_s = min(self._final_period_s, self._recovery.usual_s)
        if workload.final_generator is not None:
            operations = clients(limit_rate(rate, final_generator))
            progress = await self._final_operations(operations, workload.final_wait_s)
            if not workload.final_reads:  # otherwise the operations show what is missing
                self._final_shortfall = progress.shortfall()
            await self._catch_up(rate, unserved_mask)
        await self._witness_keys.read(unserved_mask)

    async def _recover_cheaply(self, recovery: Campaign, rate: float) -> None:
        """Lower the rate of retries once a recovery is slow, to leave the CPUs to other runs."""
        replace = msgspec.structs.replace
        await self._execute(replace(recovery, is_over=lambda: self._recovery.slow_s > 0))
        slow = self._campaign()
        work = limit_rate(max(_SLOW_RETRY_HZ, self._spec.concurrency), without_rate(slow.work))
        await self._execute(replace(slow, work=work, is_over=recovery.is_over))
        ended = self._campaign()
        self._interpreter.begin(replace(ended, work=limit_rate(rate, without_rate(ended.work))))

    def _campaign(self) -> Campaign:
        """Return the state of the campaign that has just ended."""
        campaign = self._interpreter.generator
        assert isinstance(campaign, Campaign)
        return campaign

    async def _await_write(self, recovery: Campaign) -> Campaign:
        """Continue a successful recovery while the system rejects writes."""
        writes = self._writes
        if recovery.unserved_mask or self.skips_recovery or writes.is_complete:
            return recovery
        writes.begin_wait()
        begin_ns = self._now()
        await self._execute(
            Campaign(
                work=recovery.work,
                final_generator=recovery.final_generator,
                end_ns=self._now() + round(self.setup.recovery_s * 1e9),
                is_over=lambda: self.skips_recovery or writes.is_complete,
            ),
            interruptible=False,
        )
        if writes.is_complete:
            self._write_wait = {AWAITED_WRITES: (begin_ns, self._now())}
        elif writes.lasting_error and not self.skips_recovery:
            self._write_wait = {FAILING_WRITES: writes.lasting_error}
        return self._campaign()

    async def _final_operations(
        self, generator: Generator, wait_s: float = 0.0
    ) -> FinalProgress:
        """Run a generator for one period after another, until it ends or stops making progress.

        The first period is longer by ``wait_s``, the time for which the generator waits on purpose.
        """
        limit = self._spec.concurrency * self._interpreter.count
        # Stored simulations must replay identically, and their operations were not paced.
        pause_ns = 0 if self._spec.is_simulated else round(self._final_period_s * 1e9 / 200)
        progress = FinalProgress(self.setup.test.workload.answers, limit, pause_ns)
        generator = Tracked(generator, progress)
        while True:
            begin_ns = self._now()
            end_ns = begin_ns + round((wait_s + self._final_period_s) * 1e9)
            wait_s = 0.0
            await self._execute(Until(generator, end_ns))
            if self.is_stopped or not progress.continues(begin_ns, end_ns):
                return progress
            remaining = self._interpreter.generator
            assert isinstance(remaining, Until)
            generator = remaining.generator

    async def _catch_up(self, rate: float, unserved_mask: int) -> None:
        """Repeat final reads until they contain all acknowledged writes, or stop changing."""
        if self._ledger is None:
            return
        nodes = self.setup.test.client_nodes
        workers = {
            thread: nodes[thread % len(nodes)]
            for thread in range(self._spec.concurrency)
            if not unserved_mask & thread_bit(thread)
        }
        for pause_s, reads in catch_up_rounds(self._ledger, workers, self._now):
            if self.is_stopped:
                return
            await asyncio.sleep(pause_s)
            await self._final_operations(clients(limit_rate(rate, reads)))

    async def _logs_of_silent_nodes(self, unserved_mask: int) -> Mapping[str, Any]:
        """Return the last log lines of the nodes that have not served any of their clients."""
        nodes = self.setup.test.client_nodes
        served_nodes = {
            nodes[thread % len(nodes)]
            for thread in range(self._spec.concurrency)
            if not unserved_mask & thread_bit(thread)
        }
        silent_nodes = [name for name in dict.fromkeys(nodes) if name not in served_nodes]
        return {name: await self.setup.read_log_tail(name) for name in silent_nodes}

    async def end(self, failure: BaseException | None) -> None:
        """Stop the workers, close the clients, record crashes and probes, and end the history."""
        setup = self.setup
        if self._stopper is not None:
            self._stopper.cancel()
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.wait([self._watcher])
        if failure is not None:
            await setup.force_heal()
        for worker in self._workers.values():
            await worker.stop()
        self._has_ended = True
        self._record_late_completions(failure)
        for op in (self._nemesis_op, *self._concurrent_ops.values()):
            self._record_fault(op, None)
        for observer in self._observers:
            observer.before_teardown()
        await setup.close_clients()
        for observer in self._observers:
            observer.finish()
        if failure is None:
            probes = await setup.probes()
            self.record_event("probes", probes)
            for event in setup.system_events():
                self._recorder.event({"time_ns": self._now(), **event})
            for observer in self._observers:
                await observer.before_end()
        self.record_event("phase", self._end_marker(failure))
        if self._flush_timer is not None:
            self._flush_timer.cancel()
        self._recorder.flush()

    def _end_marker(self, failure: BaseException | None) -> dict[str, Any]:
        value: dict[str, Any] = {"phase": "end"}
        if self._silent_node_logs:
            value["silent"] = self._silent_node_logs
        for observer in self._observers:
            value |= observer.end_marker()
        value |= self._write_wait
        if self._final_shortfall:
            value[FINAL_READS] = self._final_shortfall
        if saturation := self._meter.result():
            value[SATURATION] = msgspec.structs.asdict(saturation)
        value |= self._witness_keys.marker()
        stops = {
            "interrupted": self._is_interrupted,
            "crashed": self._is_decided,
            "cut_short": self._is_cut_short,
        }
        value |= {name: True for name, applies in stops.items() if applies}
        if failure is not None:
            value["error"] = one_line(failure)
        return value

    def _record_late_completions(self, failure: BaseException | None) -> None:
        """Record the completions that arrived during the shutdown."""
        self._interpreter.begin(DONE)
        try:
            while self._completions:
                self._complete(*self._completions.popleft())
        except HarnessError:
            if failure is None:
                raise

    # --- fault sequences (see ``contracts.director``) -------------------------------------------

    async def _direct(self, director: Director) -> None:
        try:
            await director(self)
        except Exception as exc:  # noqa: BLE001  # aborts the test
            self._fail(exc)
        finally:
            self._gate.is_closed = True
            self._playing = self._step = ""
            self.set_load(None)

    def set_load(self, load: ClientLoad | None) -> None:
        self._gate.set_load(load)
        self._interpreter.begin(self._interpreter.generator)  # discards a waiting operation
        self._waker.wake()

    def invoke_fault(self, op: Op) -> asyncio.Future[Op]:
        op = self._interpreter.invoke_released(op, self._now())
        self._open_faults.observe(op)
        result = self._fault_results[op.index] = self._loop.create_future()
        self._execute_concurrently(op, op.time_ns)
        return result

    def record_step(self, value: Mapping[str, Any]) -> None:
        self._step = ": ".join(filter(None, (value["sequence"], value.get("text"))))
        self._playing = value["sequence"] if value.get("text") else ""
        if "problem" in value:  # the last record of a play, whose faults have been healed
            self._recovery.begin()
        else:
            self._recovery.end()
        self.record_event(SEQUENCE_STEP, value)
        self._recorder.flush()  # the step's first operation may crash a native driver

    # --- running one generator ----------------------------------------------------------------

    async def _execute(
        self, generator: Generator, *, interruptible: bool = True, await_concurrent: bool = True
    ) -> None:
        """Run a generator until it is exhausted and no operation is in flight.

        If ``await_concurrent`` is true, also wait for concurrent nemesis operations.
        """
        interpreter = self._interpreter
        interpreter.begin(generator)
        last_ns = stalled_steps = 0
        while True:
            completions = self._completions
            while completions:
                self._complete(*completions.popleft())
            if self._failure is not None:
                raise self._failure
            if self.is_stopped and interruptible:
                await self._drain()
                return
            now = self._now()
            stalled_steps = stalled_steps + 1 if now == last_ns else 0
            last_ns = now
            if stalled_steps > _STALLED_STEPS_MAX:
                raise HarnessError(
                    f"the test's clock is stuck at {now} ns: it did not advance during "
                    f"{_STALLED_STEPS_MAX} consecutive scheduling steps, probably because "
                    "operations complete instantly. Limit the rate of operations, or make "
                    "the client's operations take time"
                )
            if self._outdated_threads:
                self._replace_idle_clients()
            action = interpreter.poll(now)
            kind = type(action)
            if kind is Invoke or kind is Pseudo:
                self._dispatch(action, now)
                if self._is_real_time:
                    await asyncio.sleep(0)  # responses that have arrived go first
            elif kind is Done:
                if not (await_concurrent and self._concurrent_ops):
                    return
                await self._wait(None)
            else:
                await self._wait(action.time_ns if isinstance(action, WaitUntil) else None)

    def replace_client(self, thread: int) -> None:
        self._outdated_threads.add(thread)

    def _replace_idle_clients(self) -> None:
        for thread in tuple(self._outdated_threads):
            if self._interpreter.op_in_flight(thread) is None:
                self._outdated_threads.remove(thread)
                self._interpreter.replace_process(thread)
                worker = self._workers[thread]
                assert isinstance(worker, ClientWorker)
                worker.is_outdated = True

    def _dispatch(self, action: Any, now: int) -> None:
        thread, op = action.thread, action.op
        if op.index < 0 and op.f == "log":
            self._recorder.event(
                {"time_ns": now, "node": None, "kind": "log", "text": op.value}
            )
            self._interpreter.complete(thread, op, now)
            return
        if thread == NEMESIS and op.index >= 0:
            self._open_faults.observe(op)
            if any(package.waits and package.waits(op) for package in self._packages):
                self._interpreter.release(NEMESIS)
                self._execute_concurrently(op, now)
                return
            self._nemesis_op = op
        elif self._director is not None and op.index >= 0:
            # The gate must count the invocation before the next poll, and it counts recorded ones.
            self._interpreter.start(thread, now)
        limit_ns = self.setup.nemesis_limit_ns if thread == NEMESIS else self.setup.op_limit_ns
        self._workers[thread].give(op, now + limit_ns if op.index >= 0 else 1 << 62)

    def _execute_concurrently(self, op: Op, now: int) -> None:
        """Run the operation on an extra worker, so that the nemesis is free for the next one."""
        if self._idle_workers:
            number = self._idle_workers.pop()
        else:
            number = min(self._workers) - 1
            worker = NemesisWorker(number, self._finished, self._fail, self.setup.nemesis)
            self._workers[number] = worker
            worker.start()
        self._concurrent_ops[number] = op
        self._workers[number].give(op, now + self.setup.nemesis_limit_ns)

    def _complete(self, thread: int, op: Op) -> None:
        if thread < NEMESIS:
            event = self._interpreter.report(op, self._now())
            self._idle_workers.append(thread)
            started = self._concurrent_ops.pop(thread)
            self._finish_nemesis_op(started, event)
            if (result := self._fault_results.pop(started.index, None)) and not result.done():
                result.set_result(event)
            return
        event = self._interpreter.complete(thread, op, self._now())
        reason = self._mistake_detector.observe(event) if event.index >= 0 else None
        if reason is not None:
            self._fail(HarnessError(reason))
        if thread == NEMESIS and event.index >= 0:
            invocation, self._nemesis_op = self._nemesis_op, None
            self._finish_nemesis_op(invocation, event)

    def _finish_nemesis_op(self, invocation: Op | None, event: Op) -> None:
        """Update the active faults and record the fault after a nemesis operation completes."""
        self._open_faults.observe(event)
        self.has_had_faults = True
        self.heal_failed |= event.f == "heal-all" and event.error is not None
        self._record_fault(invocation, event)
        self._open_faults.forget_one_shots(self._nemesis_functions)

    def _started(self, thread: int) -> Op:
        if self._has_ended:
            raise asyncio.CancelledError
        try:
            return self._interpreter.start(thread, self._now())
        except Exception as exc:
            # The worker would take any other exception for an error of its client.
            self._fail(exc)
            raise HarnessError(one_line(exc)) from exc

    def _finished(self, thread: int, op: Op) -> None:
        if self._is_real_time and thread >= 0 and not self._has_ended:
            self._complete(thread, op)
        else:
            self._completions.append((thread, op))
        self._waker.wake()

    async def _wait(self, until_ns: int | None) -> None:
        if self._completions or self._failure is not None:
            return
        await self._waker.wait(until_ns)

    async def _drain(self) -> None:
        """Wait briefly for the operations in flight, and then complete them as info."""
        interpreter = self._interpreter
        deadline = self._now() + round(_DRAIN_TIMEOUT_S * 1e9)
        while interpreter.outstanding_count:
            if self._now() >= deadline:
                for thread, worker in self._workers.items():
                    if thread != NEMESIS:
                        worker.expire("interrupted: the test was stopped")
                deadline = self._now() + round(_DRAIN_TIMEOUT_S * 1e9)
            await self._wait(deadline)
            while self._completions:
                self._complete(*self._completions.popleft())
            if self._failure is not None:
                raise self._failure

    async def _await_stop(self, stop: asyncio.Event) -> None:
        await stop.wait()
        self._is_interrupted = True
        self._stop()

    def _stop_if_decided(self) -> None:
        if self.setup.test.ends_at_crash and has_decisive_crash(self._nemesis_events):
            self._is_decided = True
            self._stop()

    def _stop(self) -> None:
        self.is_stopped = True
        self.skips_recovery |= self._is_decided or not self.setup.test.recovers_when_stopped()
        if self._director is not None:
            self._director.cancel()
        self._waker.wake()

    def _cut_short(self) -> None:
        if self._phase == "main":
            self._end_main_phase()
        elif self.setup.test.shortens_waits and self._recovery.slow_s:
            self._is_cut_short = self._has_given_up = self.skips_recovery = True
            self._waker.wake()

    def _end_main_phase(self) -> None:
        self._is_cut_short = True
        if self._director is not None:
            self._director.cancel()
        if isinstance(campaign := self._interpreter.generator, Campaign):
            self._interpreter.begin(msgspec.structs.replace(campaign, end_ns=0))
        self._waker.wake()

    def _fail(self, exc: BaseException) -> None:
        """Abort the test with an error. Workers and ``_watch`` call this."""
        self._failure = self._failure or exc
        self._waker.wake()

    # --- monitoring ---------------------------------------------------------------------------

    async def _watch(self, cut_short: asyncio.Event | None) -> None:
        """Periodically poll the observers, expire overdue operations, and report progress."""
        try:
            while True:
                await asyncio.sleep(_WATCH_INTERVAL_S)
                for observer in self._observers:
                    observer.poll()
                now = self._now()
                self._record_slow_connections(now)
                for worker in self._workers.values():
                    if worker.deadline_ns <= now:
                        worker.expire(OVERDUE)
                self._recorder.flush()
                if self._progress is not None:
                    self._progress(self.progress())
                if cut_short is not None and cut_short.is_set():
                    self._cut_short()
        except Exception as exc:  # noqa: BLE001  # aborts the test
            self._fail(exc)

    def _record_slow_connections(self, now: int) -> None:
        """Record the invocations of clients that are still connecting, since they are unavailable."""
        for thread in self._interpreter.deferred_threads:
            worker = self._workers[thread]
            if isinstance(worker, ClientWorker) and worker.client is None:
                self._interpreter.start(thread, now)

    def progress(self) -> Progress:
        return Progress(
            time_s=self._now() / 1e9,
            phase=self._phase,
            ops=self._op_counts["invoke"],
            ok=self._op_counts["ok"],
            fail=self._op_counts["fail"],
            info=self._op_counts["info"],
            faults=(*self._open_faults.names, *self._marks.active_faults),
            crashes=self._crashes.count,
            interrupted=self._is_interrupted,
            step=self._step,
            playing=self._playing,
            slow_recovery_s=self._recovery.slow_s,
            unserved_nodes=self._unserved_nodes(),
        )

    def _unserved_nodes(self) -> tuple[str, ...]:
        campaign, nodes = self._interpreter.generator, self.setup.test.client_nodes
        if not isinstance(campaign, Campaign):
            return ()
        unserved = {
            nodes[thread % len(nodes)]
            for thread in range(self._spec.concurrency)
            if campaign.unserved_mask & thread_bit(thread)
        }
        return tuple(sorted(unserved))

    # --- recording ----------------------------------------------------------------------------

    def _record(self, op: Op) -> None:
        try:
            self._recorder.op(op)
        except (TypeError, ValueError, OverflowError) as exc:
            raise HarnessError(
                f"operation {op.f!r} of process {op.process} cannot be serialized as JSON "
                f"({exc}). Its value is {op.value!r}"
            ) from exc
        if op.process >= 0:
            self._op_counts[op.type] += 1
            self._writes.observe(op)
            if self._director is not None:
                self._gate.observe(op)
        elif self.setup.test.ends_at_crash:
            self._nemesis_events.append(op)
        if self._ledger is not None:
            try:
                self._ledger.observe(op)
            except (TypeError, LookupError, ValueError, AttributeError) as exc:
                # The checker will encounter the same malformed value and report it.
                self._ledger = None
                self.setup.record_message(
                    "the final reads will not be retried, because an operation has a "
                    f"malformed value: {one_line(exc)}"
                )
        if not self._flushing:
            self._flushing = True
            self._flush_timer = self._loop.call_later(_FLUSH_DELAY_S, self._flush)

    def _flush(self) -> None:
        self._flushing = False
        try:
            self._recorder.flush()
        except Exception as exc:  # noqa: BLE001  # for example, a full disk; aborts the test
            self._fail(exc)

    def _record_fault(self, invocation: Op | None, completion: Op | None) -> None:
        """Record a nemesis operation as a fault, using its invocation if it never completed."""
        if invocation is not None and invocation.f.startswith(("start-", "stop-")):
            self._recorder.fault(
                _scheduled_fault(invocation, completion or invocation, self._ready_ns)
            )

    def _begin_phase(self, phase: str) -> None:
        self._phase = phase
        self.record_event("phase", {"phase": phase})

    def record_event(self, f: str, value: Any, node: str | None = None) -> None:
        op = Op(process=NEMESIS, type="info", f=f, node=node, value=value)
        self._interpreter.record_event(op, self._now())


def _scheduled_fault(invocation: Op, completion: Op, ready_ns: int | None) -> ScheduledFault:
    """Return a schedule entry that repeats a fault, with its start time and resolved targets.

    The completion has nodes where the invocation had roles, and links where it had a partition
    shape.
    """
    value = completion.value if isinstance(completion.value, dict) else {}
    return ScheduledFault(
        time_ns=invocation.time_ns,
        f=invocation.f,
        targets=tuple(value.get("targets") or ()),
        parameters=value.get("parameters") or {},
        id=str(value.get("id", "")),
        ready_ns=ready_ns,
    )
