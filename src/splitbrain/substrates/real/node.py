"""Nodes that are operating system processes, on this machine or another.

Substrates differ in the node's *host*, which is this machine, a container, or a machine reached
over SSH. The host can launch the node's program many times. Each launch creates an *instance*,
which is one incarnation of the node and exits only once.

``state`` reports what splitbrain has done to the node. ``observe`` reports what the kernel shows
about its processes, so that a proof of effect never depends on the code that injected the fault.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Generic, TypeVar

import msgspec

from splitbrain.contracts.node_assertions import NodeAssertions
from splitbrain.contracts.substrate_capabilities import (
    CountsResources,
    ExpectsExits,
    ReportsAssertions,
    ReportsPanics,
)
from splitbrain.contracts.testbed import (
    ExecResult,
    LostData,
    NodeCrash,
    NodeState,
    Observation,
    Program,
    RunInfo,
)
from splitbrain.env.assertions import OUTPUT_VARIABLE
from splitbrain.env.control import control_call
from splitbrain.errors import HarnessError, HostError, NodeFailed, Unsupported
from splitbrain.masking import add_variables
from splitbrain.substrates.clocks.client import ProgramClocks
from splitbrain.substrates.real.assertion_files import AssertionFile
from splitbrain.substrates.real.binaries import with_binaries
from splitbrain.substrates.real.disk import NodeDisk
from splitbrain.substrates.real.log_files import LogFiles
from splitbrain.substrates.real.log_watch import LogWatch
from splitbrain.substrates.tools.child import describe_exit

LIMITS_UNSUPPORTED = (
    "limiting a node's CPU time or memory requires a container. Use --on docker"
)

READY_S = 30.0
"""How long to wait for a node's control socket after a start. This allows for a busy machine."""
_SURVIVE_S = 0.1
_TEAR_TIMEOUT_S = 0.15
_SIGNAL_S = 2.0
_STOP_S = 5.0
_CRASH_LINES = 20
_TAIL_BYTES = 1 << 16
_CLOCK_ATTEMPTS = 3
_CLOCK_S = 0.5
_PRECISE_NS = 5_000_000

H = TypeVar("H", bound="Host")


class ProcessState(msgspec.Struct, frozen=True):
    """The state of a node's processes according to the kernel.

    Attributes:
        started: identifies the incarnation.
        stopped: whether every process is stopped or frozen.
        throttled_ns: how long the kernel has throttled the processes.
        used_ns: the CPU time that they have used.
        processes: the number of processes, or 0 if unknown.
    """

    started: str
    stopped: bool
    throttled_ns: int | None = None
    used_ns: int | None = None
    processes: int = 0


class Instance(abc.ABC):
    """One incarnation of a node's program, including all processes that it has started.

    The instance ends when its main process exits. Any processes that outlive the main process are
    still observed, frozen and killed.

    Attributes:
        journal_fields: the fields that identify the instance in the journal.
        returncode: None until an exit has been detected. A negative value is the signal that killed
            the process.
        ended_by: the reason for the exit, if the kernel or Docker reports one.
        awaits_children: whether ``stop`` also gives the other processes time to exit.
        was_forced: whether some were then still left, and had to be killed.
    """

    def __init__(self, **journal_fields: Any) -> None:
        self.journal_fields: Mapping[str, Any] = journal_fields
        self.returncode: int | None = None
        self.ended_by = ""
        self.awaits_children = self.was_forced = False
        self._ended = asyncio.Event()
        self._listeners: list[Callable[[], None]] = []

    def set_ended(self, code: int) -> None:
        """Record that the main process has exited. Later calls are ignored."""
        if self.returncode is None:
            self.returncode = code
            self._ended.set()
            for listener in self._listeners:
                listener()

    def on_end(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` on the event loop once the instance has exited."""
        if self.returncode is not None:
            asyncio.get_running_loop().call_soon(listener)
        else:
            self._listeners.append(listener)

    async def wait(self, timeout_s: float) -> bool:
        """Wait for the instance to exit. Return False on a timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._ended.wait()
        except TimeoutError:
            return False
        return True

    async def _wait_stopped(self, timeout_s: float) -> None:
        """Wait for the effect of SIGTERM."""
        deadline = time.monotonic() + timeout_s
        await self.wait(timeout_s)
        while self.awaits_children and await self.observe() is not None:
            if time.monotonic() > deadline:
                self.was_forced = True
                return
            await asyncio.sleep(0.02)

    @abc.abstractmethod
    async def observe(self) -> ProcessState | None:
        """Return the current state of the instance's processes, or None if there are none."""

    async def count_resources(self) -> Mapping[str, int]:
        """See ``CountsResources``."""
        return {}

    @abc.abstractmethod
    async def stop(self, timeout_s: float) -> None:
        """Request a graceful shutdown, and kill the instance after ``timeout_s``."""

    @abc.abstractmethod
    async def kill(self) -> None:
        """Send SIGKILL to all processes, and wait until they have exited."""

    def send_signal(self, number: int) -> None:
        """Signal the main process, without waiting for the effect."""
        raise Unsupported("only a process on this machine can get a chosen signal")

    async def kill_leftovers(self) -> None:
        """Kill any processes that have outlived the main process."""
        await self.kill()

    @abc.abstractmethod
    async def freeze(self) -> None:
        """Suspend all processes until ``thaw`` is called."""

    @abc.abstractmethod
    async def thaw(self) -> None:
        """Resume all processes."""


class Paths(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses and files of a node.

    Attributes:
        address: the advertised host:port.
        ports: the addresses of additional ports, by name.
        data_dir: the data directory as the program sees it. ``config_dir``, ``control_path`` and
            ``events_path`` are also paths on the node's host.
        python: an interpreter on the node's host that can import splitbrain.
        log: the local file that receives the node's output.
        events: the local file that receives the node's events.
        control_file: the local path of the control socket.
    """

    address: str
    ports: Mapping[str, str] = {}
    data_dir: str = ""
    config_dir: str = ""
    control_path: str = ""
    events_path: str = ""
    python: str = "python3"
    log: str
    events: str
    control_file: str = ""


class Host(abc.ABC):
    """Where one node runs: this machine, a container, or another machine.

    Attributes:
        disk: the node's lossy disk, if it has one.
        clocks: the node's clock agent, if it has one.
        assertion_file: where the node's program writes its assertions.
        log_files: follows the log files in the node's data directory, if the test names any.
        is_borrowed: whether it is the user's container, with its own program and data, and with a
            log that Docker timestamps.
    """

    disk: NodeDisk | None = None
    clocks: ProgramClocks | None = None
    log_files: LogFiles | None = None
    is_borrowed = False

    def __init__(self, name: str, paths: Paths) -> None:
        self.name = name
        self.paths = paths
        self.assertion_file = AssertionFile(name)

    def has_variable(self, program: Program, name: str) -> bool:
        """Whether the user has set an environment variable for a program on this host."""
        return name in program.environment

    def pids(self) -> tuple[int, ...]:
        """Return the node's known processes on this machine."""
        return ()

    @abc.abstractmethod
    async def launch(self, program: Program, environment: Mapping[str, str]) -> Instance:
        """Write the program's files and start it.

        Raises:
            HostError: the program cannot be started on this host.
        """

    async def start_clock_agent(self, log: str) -> ProgramClocks:
        """Start the agent that changes the clocks of the node's program, before its first launch."""
        raise Unsupported(f"node {self.name}: this substrate cannot change a program's clocks")

    async def throttle(self, cores: float | None) -> None:
        """Limit the node's CPU time. Raise Unsupported if the host cannot do this."""
        if cores is not None:
            raise Unsupported(f"node {self.name}: {LIMITS_UNSUPPORTED}")

    async def starve(self) -> None:
        """Exhaust the node's memory until the kernel kills it, or raise Unsupported."""
        raise Unsupported(f"node {self.name}: {LIMITS_UNSUPPORTED}")

    async def lose_power(self, seed: int) -> LostData | None:
        """Discard unsynced data. Return None if the node has no lossy disk.

        All of the node's processes must have exited. ``seed`` determines which unsynced data
        survives.
        """
        if self.disk is None:
            return None
        files = self.log_files
        async with contextlib.nullcontext() if files is None else files.during_power_loss():
            return await self.disk.lose_power(seed)

    async def unmount_disk(self, *, keep: bool) -> None:
        """Unmount the node's lossy disk, if it has one. With ``keep``, preserve its data."""
        if self.disk is not None:
            disk, self.disk = self.disk, None
            await disk.close(keep=keep)

    @abc.abstractmethod
    async def exec(self, argv: Sequence[str], *, timeout_s: float) -> ExecResult:
        """Run a command on the node's host, and kill it after ``timeout_s``.

        Raises:
            HostError: the command cannot be started.
            TimeoutError: the command took longer than ``timeout_s``.
        """

    @abc.abstractmethod
    async def put(self, path: str, content: bytes) -> None:
        """Write a file on the node's host."""

    @abc.abstractmethod
    async def get(self, path: str) -> bytes:
        """Read a file on the node's host. Raise FileNotFoundError if it does not exist."""


def write_files(node: str, directory: str, files: Mapping[str, bytes]) -> None:
    """Write a program's files to a local directory.

    Raises:
        HostError: a file cannot be written. The message names the node and the file.
    """
    try:
        for name, content in files.items():
            path = Path(directory) / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
    except OSError as error:
        raise _not_written(node, error.filename, error) from error


def _not_written(node: str, path: object, error: OSError) -> HostError:
    return HostError(
        f"node {node}: cannot write {path}: {error.strerror}. Free some disk space, or "
        "choose another directory with --results-dir"
    )


class RealNode(CountsResources, ReportsPanics, ReportsAssertions, ExpectsExits, Generic[H]):
    """A node that runs as real processes. See ``contracts.testbed.Node``.

    If a node exits during a restart, ``NodeFailed`` is raised and the exit is also reported as a
    crash, because the run produced the data that the node failed to recover from.

    Args:
        run: the run that the node belongs to.
        time_ns: returns the nanoseconds since the test began.
        on_crash: called when the node exits by itself.

    Attributes:
        may_exit: returns whether an exit would now be normal, as it is for a removed member.
        programs: the distinct programs that the node has run, in order.
    """

    def __init__(
        self,
        host: H,
        run: RunInfo,
        *,
        time_ns: Callable[[], int],
        on_crash: Callable[[NodeCrash], None],
    ) -> None:
        self.name = host.name
        self.host = host
        self.may_exit: Callable[[], bool] = lambda: False
        self.programs: list[Program] = []
        self._run = run
        self._random = run.random.child("substrate")
        self._time_ns = time_ns
        self._on_crash = on_crash
        self._program: Program | None = None
        self._upgrade_id = ""
        self._instance: Instance | None = None
        self._status = "new"
        self._incarnation = 0
        self._last_command = ""
        self._lost_data: LostData | None = None
        self._log_start = 0
        self._log_watch: LogWatch | None = None
        self._panics: list[NodeCrash] = []
        self._pause_act: int | None = None
        self.has_been_paused = False
        self._throttle_act: int | None = None
        self._launch_lock = asyncio.Lock()
        self._report_task: asyncio.Task[None] | None = None

    @property
    def address(self) -> str:
        return self.host.paths.address

    @property
    def ports(self) -> Mapping[str, str]:
        return self.host.paths.ports

    @property
    def data_dir(self) -> str:
        return self.host.paths.data_dir

    @property
    def config_dir(self) -> str:
        return self.host.paths.config_dir

    @property
    def control_path(self) -> str:
        return self.host.paths.control_path

    @property
    def python(self) -> str:
        return self.host.paths.python

    @property
    def controllable(self) -> bool:
        """Whether the node's program has a control socket."""
        return self._program is not None and self._program.control

    def state(self) -> NodeState:
        return NodeState(status=self._status, incarnation=self._incarnation)

    async def start(self, program: Program) -> None:
        """Start ``program`` and wait for its control socket. Do nothing if it is already running.

        Raises:
            NodeFailed: the program exited or did not respond. The error includes the end of its
                log.
            HostError: the port is in use, the program cannot be run, or a file cannot be written.
        """
        self._program = program
        await self.restart()

    async def restart(self) -> None:
        """Restart the last program unless it is running, first killing any leftover processes."""
        if self._program is None:
            raise HarnessError(
                f"cannot restart node {self.name}, because it has never been started"
            )
        async with self._launch_lock:
            if self._instance is not None:
                if self._instance.returncode is None:
                    return
                self._read_log(is_last=True)
                self.host.assertion_file.before_kill()
                await self._instance.kill_leftovers()
            instance = await self._launch(self._program)
        await self._wait_ready(instance, self._program)

    def select_upgrade(self) -> tuple[str, str]:
        """Use the second version in all later starts. Return their ``LAUNCH_ID`` and directory."""
        if self._run.binaries is None or not self._run.binaries.upgrade_directory:
            raise Unsupported(
                f"cannot upgrade node {self.name}: the test has no second version"
            )
        directory = self._run.binaries.upgrade_directory
        act = self._run.intend("upgrade", self.name, directory=directory, undo="")
        self._upgrade_id = f"{self._run.label}/{self.name}/"
        self._run.journal.done(act)
        return self._upgrade_id, directory

    async def stop(self) -> None:
        """Send SIGTERM, followed by SIGKILL if the node does not exit in time."""
        instance = await self._launched_instance()
        if instance is None or instance.returncode is not None:
            return
        self._read_log(is_last=True)
        self._last_command = "stop"
        file = self.host.assertion_file
        buffering = file.buffering()
        instance.awaits_children = bool(buffering) or file.needs_stop
        await instance.stop(_STOP_S)
        self._mark_killed()
        if buffering:
            has_exited = (instance.returncode or 0) >= 0 and not instance.was_forced
            await file.after_stop(buffering, has_exited=has_exited)

    async def begin_stop(self, stop_signal: int) -> None:
        """Send a signal after which the program may exit. ``kill`` must follow."""
        instance = await self._launched_instance()
        if instance is not None and instance.returncode is None:
            self._last_command = "stop"
            instance.send_signal(stop_signal)

    async def kill(self) -> None:
        """Send SIGKILL to all of the node's processes. Everything that it has written is kept."""
        instance = await self._launched_instance()
        if instance is None:
            return
        self._read_log(is_last=True)
        self.host.assertion_file.before_kill()
        if instance.returncode is not None:
            await instance.kill_leftovers()
            return
        act = self._run.intend("kill", self.name, undo="", **instance.journal_fields)
        self._last_command = "kill"
        disk = self.host.disk
        async with contextlib.nullcontext() if disk is None else disk.without_delay():
            await instance.kill()
        self._run.journal.done(act)
        self._mark_killed()

    async def power(self) -> None:
        """Kill the node and discard its unsynced data.

        A node with a control socket discards that data itself, before it is killed.
        """
        if self.controllable and self._status == "running":
            seed = self._random.draw("tear", self.name, self._incarnation) >> 12
            # This is best effort, because the node may be hung or dead.
            with contextlib.suppress(OSError, ValueError):
                await self.control("tear", {"seed": seed}, timeout_s=_TEAR_TIMEOUT_S)
        await self.kill()
        async with self._launch_lock:  # the node must not restart until the data is discarded
            seed = self._random.draw("forget", self.name, self._incarnation) >> 12
            self._lost_data = await self.host.lose_power(seed)

    async def pause(self) -> None:
        """Suspend the node's processes, and wait until the kernel shows them as stopped."""
        instance = await self._launched_instance()
        if instance is None or instance.returncode is not None or self._status == "paused":
            return
        self._pause_act = self._run.intend(
            "pause", self.name, undo="resume", **instance.journal_fields
        )
        self._status = "paused"
        self.has_been_paused = True
        await instance.freeze()
        if self._pause_act is not None:  # the node may have exited during the freeze
            self._run.journal.done(self._pause_act)
        await self._wait_for_signals(instance, stopped=True)

    async def resume(self) -> None:
        instance = self._instance
        if self._status != "paused" or instance is None:
            return
        self._status = "running"
        await instance.thaw()
        self._end_pause_act()
        await self._wait_for_signals(instance, stopped=False)

    async def throttle(self, cores: float | None) -> None:
        """Limit the node to this many CPU cores. None restores the original limit."""
        if cores is None:
            if self._throttle_act is not None:
                await self.host.throttle(None)
                self._run.journal.undone(self._throttle_act)
                self._throttle_act = None
            return
        journal_fields = self._instance.journal_fields if self._instance is not None else {}
        act = self._run.intend(
            "throttle", self.name, cores=cores, undo="unthrottle", **journal_fields
        )
        if self._throttle_act is not None:
            self._run.journal.undone(self._throttle_act)
        self._throttle_act = act
        await self.host.throttle(cores)
        self._run.journal.done(act)

    async def starve(self) -> None:
        """Exhaust the node's memory until the kernel kills it."""
        instance = self._instance
        if instance is None or instance.returncode is not None:
            return
        act = self._run.intend("starve", self.name, undo="", **instance.journal_fields)
        self._read_log(is_last=True)
        self._last_command = "kill"
        self.host.assertion_file.before_kill()
        await self.host.starve()
        self._run.journal.done(act)
        self._mark_killed()

    async def exec(self, argv: Sequence[str], *, timeout_s: float = 10.0) -> ExecResult:
        """Run a command on the node's host."""
        return await self.host.exec(argv, timeout_s=timeout_s)

    async def put(self, path: str, content: bytes) -> None:
        """Write a file on the node's host."""
        await self.host.put(path, content)

    async def get(self, path: str) -> bytes:
        """Read a file on the node's host. Raise FileNotFoundError if it does not exist."""
        return await self.host.get(path)

    async def control(
        self, verb: str, arguments: Mapping[str, Any], *, timeout_s: float = 1.0
    ) -> Mapping[str, Any]:
        """Send a request to the node's control socket.

        If the node has a lossy disk, the disk handles ``disk-seen``, even while the node is down.

        Raises:
            ConnectionError: the node is down, or has not been started.
            TimeoutError: no response arrived in time.
            Unsupported: the program has no control socket.
            ValueError: the node rejected the request. The message comes from the node.
        """
        if verb == "disk-seen" and self.host.disk is not None:
            return await self.host.disk.sync_counts()
        if self._program is not None and not self.controllable:
            raise Unsupported(
                f"cannot send the control request {verb!r} to node {self.name}, because the "
                "node has no control socket. Only some systems, such as minitikv, support "
                "control requests"
            )
        if self._instance is None or self._instance.returncode is not None:
            raise ConnectionRefusedError(f"node {self.name} is down")
        return await control_call(self.host.paths.control_file, verb, arguments, timeout_s)

    async def observe(self) -> Observation:
        """Return the state of the node's processes, and its clocks relative to this machine's."""
        state = await self._instance.observe() if self._instance is not None else None
        if state is None:
            ended = self._instance.ended_by if self._instance is not None else ""
            return Observation(process="absent", ended=ended, lost=self._lost_data)
        has_clocks = self.controllable and not state.stopped
        return Observation(
            process="stopped" if state.stopped else "running",
            started=state.started,
            throttled_ns=state.throttled_ns,
            used_ns=state.used_ns,
            processes=state.processes,
            **(await self._read_clocks() if has_clocks else {}),
        )

    async def count_resources(self) -> Mapping[str, int]:
        return {} if self._instance is None else await self._instance.count_resources()

    async def _read_clocks(self) -> dict[str, Any]:
        """Read the clocks a few times, and return the fastest and therefore most precise reading.

        The result is empty if the node does not respond.
        """
        clocks: dict[str, int] = {}
        shortest_ns = 1 << 62
        for _ in range(_CLOCK_ATTEMPTS):
            sent_ns, sent_wall_ns = (
                time.monotonic_ns(),
                time.clock_gettime_ns(time.CLOCK_REALTIME),
            )
            try:
                response = await self.control("clock-read", {}, timeout_s=_CLOCK_S)
            except (OSError, ValueError):
                break
            trip_ns = time.monotonic_ns() - sent_ns
            if trip_ns < shortest_ns:
                shortest_ns = trip_ns
                clocks = {
                    "base_ns": sent_ns + trip_ns // 2,
                    "base_wall_ns": sent_wall_ns + trip_ns // 2,
                    "monotonic_ns": int(response["monotonic_ns"]),
                    "wall_ns": int(response["wall_ns"]),
                }
            if trip_ns < _PRECISE_NS:
                break
        return clocks

    async def exit_code(self) -> int:
        """Return the status of a process that has exited. A negative one is a signal."""
        return (self._instance.returncode or 0) if self._instance is not None else 0

    async def log_tail(self, lines: int = 20) -> Sequence[str]:
        """Return the last lines of the node's log, across all incarnations."""
        return self._tail(lines, 0)

    def panics(self, *, is_last: bool = False) -> Sequence[NodeCrash]:
        """Return the failures that the node has logged since the previous call."""
        self._read_log(is_last=is_last)
        panics, self._panics = self._panics, []
        return panics

    def begin_run(self) -> None:
        self.host.assertion_file.begin_run()

    async def collect_assertions(self) -> None:
        await self.host.assertion_file.collect()
        await self.host.assertion_file.check_variable(self.host.pids())

    def begin_shutdown(self) -> bool:
        self.host.assertion_file.begin_shutdown()
        return self.host.assertion_file.needs_stop

    async def finish_assertions(self) -> None:
        file = self.host.assertion_file
        if file.needs_stop:
            await self.stop()
            await file.collect()
        file.finish()

    def assertions(self) -> NodeAssertions:
        return self.host.assertion_file.take()

    def _read_log(self, *, is_last: bool) -> None:
        """Collect logged failures. The last read precedes a stop or a kill, which may cause some."""
        if self._log_watch is None:
            return
        for message, lines in self._log_watch.read(is_last=is_last):
            if not self.may_exit():
                self._panics.append(
                    NodeCrash(
                        node=self.name,
                        time_ns=self._time_ns(),
                        incarnation=self._incarnation,
                        reason=message,
                        log=lines,
                    )
                )
        if is_last:
            self._log_watch = None

    async def _launched_instance(self) -> Instance | None:
        """Return the latest instance, after waiting for any launch in progress."""
        async with self._launch_lock:
            return self._instance

    async def _launch(self, program: Program) -> Instance:
        if program not in self.programs:
            self.programs.append(program)
            add_variables(program.environment)
        if self._run.binaries is not None:
            program = with_binaries(program, self._run.binaries, self._upgrade_id)
        log = self.host.paths.log
        self._log_start = os.path.getsize(log) if os.path.exists(log) else 0  # noqa: ASYNC240 - quick
        self._end_torn_line()
        environment = {
            "SPLITBRAIN_POWER": "1" if self._run.power else "0",
            **await self._prepare_assertions(program),
            **program.environment,
            **await self._clock_environment(program),
            "SPLITBRAIN_NODE": self.name,
            "SPLITBRAIN_CONTROL": self.control_path,
            "SPLITBRAIN_EVENTS": self.host.paths.events_path,
        }
        self._last_command, self._lost_data = "start", None
        instance = await self.host.launch(program, environment)
        self._incarnation += 1
        self._log_watch = LogWatch(log, self._log_start, self._run.log_failures)
        self._instance, self._status = instance, "running"
        instance.on_end(lambda: self._on_end(instance))
        return instance

    async def _prepare_assertions(self, program: Program) -> Mapping[str, str]:
        """Prepare the file for the next start's assertions, and return the variable that names it."""
        file = self.host.assertion_file
        if not (self._run.reads_assertions and file.path):
            return {}
        if self.host.has_variable(program, OUTPUT_VARIABLE):
            file.skip(
                f"the assertions of {program.name}, because {OUTPUT_VARIABLE} was already set"
            )
            return {}
        await file.before_start()
        return {OUTPUT_VARIABLE: file.path}

    async def _clock_environment(self, program: Program) -> Mapping[str, str]:
        """Start the clock agent if the program needs one, and return the variables that enable it."""
        host = self.host
        if program.control or not self._run.clock_faults:
            return {}
        if host.clocks is None:
            log = Path(host.paths.log).with_name("clocks.log")
            host.clocks = await host.start_clock_agent(str(log))
        await host.clocks.check_alive()
        environment = dict(host.clocks.environment)
        if "LD_PRELOAD" in environment and "LD_PRELOAD" in program.environment:
            environment["LD_PRELOAD"] += f":{program.environment['LD_PRELOAD']}"
        return environment

    def _end_torn_line(self) -> None:
        """Terminate a line truncated by a kill, so that the next event starts on a new line."""
        path = Path(self.host.paths.events)
        try:
            data = path.read_bytes()[-1:] if path.exists() else b""
            if data not in (b"", b"\n"):
                with path.open("ab") as file:
                    file.write(b"\n")
        except OSError as error:
            raise _not_written(self.name, path, error) from error

    async def _wait_ready(self, instance: Instance, program: Program) -> None:
        """Wait until the node is ready, or until it is stopped, killed or paused."""
        deadline = time.monotonic() + (READY_S if program.control else _SURVIVE_S)
        while self._last_command == "start" and instance.returncode is None:
            if self._status == "paused" or (program.control and await self._is_responding()):
                break
            if time.monotonic() > deadline:
                if not program.control:
                    break
                tail = self._tail(_CRASH_LINES, self._log_start)
                await self.kill()
                raise NodeFailed(
                    self.name,
                    "the program started, but its control socket did not respond within "
                    f"{READY_S:.0f} s",
                    tail,
                )
            await asyncio.sleep(0.02)
        if self._last_command == "start" and instance.returncode is not None:
            reason = f"exited with {describe_exit(instance.returncode)} before it was ready"
            if instance.returncode == 0:
                reason += ". The program must stay in the foreground instead of daemonizing"
            tail = self._tail(_CRASH_LINES, self._log_start)
            raise NodeFailed(self.name, reason, tail)
        if self._last_command == "start":
            self._last_command = ""

    async def _is_responding(self) -> bool:
        try:
            await self.control("ping", {}, timeout_s=1.0)
        except (OSError, ValueError):
            return False
        return True

    def _on_end(self, instance: Instance) -> None:
        """Handle the program's exit, and report a crash unless splitbrain stopped or killed it."""
        if instance is not self._instance or instance.returncode is None:
            return
        self._end_pause_act()
        by_kill = instance.returncode == -signal.SIGKILL
        was_commanded = self._last_command == "stop" or (
            self._last_command == "kill" and by_kill
        )
        self._status = "killed" if was_commanded else "exited"
        is_first_start = self._last_command == "start" and self._incarnation == 1
        if was_commanded or is_first_start or self.may_exit():
            self._log_watch = None
            return  # a failed first start raises NodeFailed
        crash = NodeCrash(
            node=self.name,
            time_ns=self._time_ns(),
            incarnation=self._incarnation,
            reason=describe_exit(instance.returncode),
            log=self._tail(_CRASH_LINES, self._log_start),
        )
        if self.host.disk is None:
            self._on_crash(crash)
        else:
            self._report_task = asyncio.create_task(self._report(crash, self.host.disk))

    async def _report(self, crash: NodeCrash, disk: NodeDisk) -> None:
        """Report a crash together with the disk's last error, which may have caused it."""
        with contextlib.suppress(HostError):
            error = str((await disk.sync_counts())["error"])
            crash = msgspec.structs.replace(crash, disk_error=error)
        self._on_crash(crash)

    def _mark_killed(self) -> None:
        if self._instance is not None and self._instance.returncode is not None:
            self._status = "killed"

    def _end_pause_act(self) -> None:
        if self._pause_act is not None:
            self._run.journal.undone(self._pause_act)
            self._pause_act = None

    async def _wait_for_signals(self, instance: Instance, *, stopped: bool) -> None:
        """Wait for a stop or continue signal to take effect, which can be slow on a busy machine."""
        deadline = time.monotonic() + _SIGNAL_S
        while time.monotonic() < deadline:
            state = await instance.observe()
            if state is None or state.stopped == stopped:
                return
            await asyncio.sleep(0.002)

    def _tail(self, lines: int, start: int) -> tuple[str, ...]:
        """Return the last lines of the log after byte ``start``, or nothing if it is unreadable."""
        try:
            with open(self.host.paths.log, "rb") as file:
                end = file.seek(0, 2)
                file.seek(max(start, end - _TAIL_BYTES))
                text = file.read().decode("utf-8", errors="replace")
        except OSError:
            return ()
        return tuple(text.splitlines()[-lines:])
