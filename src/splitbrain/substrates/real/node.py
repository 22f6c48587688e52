"""A node that is a process of an operating system, on whichever machine.

Substrates differ in the node's *host*: this machine, a container, or a machine reached by SSH.  The
host launches the node's program, repeatedly; each launch gives an *instance*, one incarnation of the
node, which ends once.

``state`` is what splitbrain did to the node.  ``observe`` is what the kernel says of its processes,
so that proofs never depend on the code that injected the fault.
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

from splitbrain.contracts.testbed import (
    ExecResult,
    LostData,
    NodeCrash,
    NodeState,
    Observation,
    Program,
    RunInfo,
)
from splitbrain.env.control import control_call
from splitbrain.errors import HarnessError, HostError, NodeFailed, Unsupported
from splitbrain.substrates.real.disk import NodeDisk
from splitbrain.substrates.tools.child import describe_exit

LIMITS_NEED = "processor time and memory are limited by a cgroup of one's own; use --on docker"

READY_S = 30.0
"""How long a node's control socket may take to answer after a start, on a busy machine."""
_SURVIVE_S = 0.1
_TEAR_TIMEOUT_S = 0.15
_SIGNAL_S = 2.0
_STOP_S = 5.0
_CRASH_LINES = 20
_TAIL_BYTES = 1 << 16
_CLOCK_TRIES = 3
_CLOCK_S = 0.5
_PRECISE_NS = 5_000_000

H = TypeVar("H", bound="Host")


class ProcessState(msgspec.Struct, frozen=True):
    """A node's processes, as the kernel shows them.

    Attributes:
        started: identifies the incarnation.
        stopped: every process is stopped or frozen.
        throttled_ns: how long the kernel has throttled them.
        used_ns: how much CPU time they have used.
        processes: their number; 0 if unknown.
    """

    started: str
    stopped: bool
    throttled_ns: int | None = None
    used_ns: int | None = None
    processes: int = 0


class Instance(abc.ABC):
    """One incarnation of a node's program, with all processes that it has started.

    It ends with its first process.  Processes that outlive the first one are observed, frozen and
    killed, too.

    Attributes:
        journal_fields: identifies it in the journal.
        returncode: None while it runs, as far as we know; negative: ended by that signal.
        ended_by: why it has ended, if the kernel or the engine says so.
    """

    def __init__(self, **journal_fields: Any) -> None:
        self.journal_fields: Mapping[str, Any] = journal_fields
        self.returncode: int | None = None
        self.ended_by = ""
        self._ended = asyncio.Event()
        self._listeners: list[Callable[[], None]] = []

    def set_ended(self, code: int) -> None:
        """Record that its first process has ended; later calls change nothing."""
        if self.returncode is None:
            self.returncode = code
            self._ended.set()
            for listener in self._listeners:
                listener()

    def on_end(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` on the event loop once it has ended."""
        if self.returncode is not None:
            asyncio.get_running_loop().call_soon(listener)
        else:
            self._listeners.append(listener)

    async def wait(self, timeout_s: float) -> bool:
        """Wait for its end; False if it did not come in time."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._ended.wait()
        except TimeoutError:
            return False
        return True

    @abc.abstractmethod
    async def observe(self) -> ProcessState | None:
        """Its processes as the kernel shows them now; None if there are none."""

    @abc.abstractmethod
    async def stop(self, timeout_s: float) -> None:
        """Ask it to end, and kill it if that takes longer than ``timeout_s``."""

    @abc.abstractmethod
    async def kill(self) -> None:
        """SIGKILL all processes, and wait until they are gone."""

    async def kill_leftovers(self) -> None:
        """End processes that have outlived the program."""
        await self.kill()

    @abc.abstractmethod
    async def freeze(self) -> None:
        """Stop all processes until ``thaw``."""

    @abc.abstractmethod
    async def thaw(self) -> None:
        """Let all processes continue."""


class Paths(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses and files of a node.

    Attributes:
        address: the advertised host:port.
        ports: the addresses of further ports, by name.
        data_dir: as the program sees it, like ``config_dir``, ``control_path``, ``events_path``.
        python: the interpreter there that has splitbrain.
        log: file on this machine with the node's output.
        events: file on this machine with the events that the node reports.
        control_file: the control socket on this machine.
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
        disk: its data directory, if that is on a disk with faults of its own.
    """

    disk: NodeDisk | None = None

    def __init__(self, name: str, paths: Paths) -> None:
        self.name = name
        self.paths = paths

    @abc.abstractmethod
    async def launch(self, program: Program, environment: Mapping[str, str]) -> Instance:
        """Write the program's files and run it.

        Raises:
            HostError: it cannot be run here.
        """

    async def throttle(self, cores: float | None) -> None:
        """Limit the node's CPU time; raises Unsupported if that is not possible."""
        if cores is not None:
            raise Unsupported(f"node {self.name}: {LIMITS_NEED}")

    async def starve(self) -> None:
        """Use up its memory until the kernel kills it; raises Unsupported if that is not possible."""
        raise Unsupported(f"node {self.name}: {LIMITS_NEED}")

    async def lose_power(self, seed: int) -> LostData | None:
        """Lose the data that are not synced; None if its disk cannot do that.

        Call it while no process of the node is left.  ``seed`` decides which part of them survives.
        """
        return None if self.disk is None else await self.disk.lose_power(seed)

    async def unmount_disk(self, *, keep: bool) -> None:
        """Unmount the node's disk, if it has its own; with ``keep`` its data stay."""
        if self.disk is not None:
            disk, self.disk = self.disk, None
            await disk.close(keep=keep)

    @abc.abstractmethod
    async def exec(self, argv: Sequence[str], *, timeout_s: float) -> ExecResult:
        """Run a command beside the program; it is ended after ``timeout_s``.

        Raises:
            HostError: it cannot be started.
            TimeoutError: it took longer than ``timeout_s``.
        """

    @abc.abstractmethod
    async def put(self, path: str, content: bytes) -> None:
        """Write a file as the program sees it."""

    @abc.abstractmethod
    async def get(self, path: str) -> bytes:
        """Read a file as the program sees it; FileNotFoundError if there is none."""


def write_files(node: str, directory: str, files: Mapping[str, bytes]) -> None:
    """Write a program's files below a directory of this machine.

    Raises:
        HostError: it cannot be done; the message names the node and the file.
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
        f"node {node}: cannot write {path}: {error.strerror}; "
        "free space, or choose another --store"
    )


class RealNode(Generic[H]):
    """A node; see ``contracts.testbed.Node``.

    If a node ends while it *re*starts, that raises ``NodeFailed`` and is also reported as a crash,
    because the run is responsible for what is on its disk.

    Args:
        run: the run that it belongs to.
        time_ns: nanoseconds since the test began.
        on_crash: called when the node ends by itself.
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
        self._run = run
        self._random = run.random.child("substrate")
        self._time_ns = time_ns
        self._on_crash = on_crash
        self._program: Program | None = None
        self._instance: Instance | None = None
        self._status = "new"
        self._incarnation = 0
        self._last_command = ""
        self._lost_data: LostData | None = None
        self._log_start = 0
        self._pause_act: int | None = None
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
        """True if its program opens the control socket."""
        return self._program is not None and self._program.control

    def state(self) -> NodeState:
        return NodeState(status=self._status, incarnation=self._incarnation)

    async def start(self, program: Program) -> None:
        """Start ``program`` and wait until its control socket answers; do nothing if it runs.

        Raises:
            NodeFailed: it ended, or did not answer; has the end of its log.
            HostError: the port is in use, the program cannot be run, or a file cannot be written.
        """
        self._program = program
        await self.restart()

    async def restart(self) -> None:
        """Start the last program again, unless it runs; processes that outlived it are ended first."""
        if self._program is None:
            raise HarnessError(f"node {self.name}: restart before any start; start it first")
        async with self._launch_lock:
            if self._instance is not None:
                if self._instance.returncode is None:
                    return
                await self._instance.kill_leftovers()
            instance = await self._launch(self._program)
        await self._wait_ready(instance, self._program)

    async def stop(self) -> None:
        """SIGTERM; SIGKILL when it takes too long."""
        instance = await self._launched_instance()
        if instance is None or instance.returncode is not None:
            return
        self._last_command = "stop"
        await instance.stop(_STOP_S)
        self._mark_killed()

    async def kill(self) -> None:
        """SIGKILL all its processes; everything that it has written stays."""
        instance = await self._launched_instance()
        if instance is None:
            return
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
        """Kill it, and lose what is not synced.

        A node with a control socket drops such data itself, before it is killed.
        """
        if self.controllable and self._status == "running":
            seed = self._random.draw("tear", self.name, self._incarnation) >> 12
            # Best effort: it may be hung or dead.
            with contextlib.suppress(OSError, ValueError):
                await self.control("tear", {"seed": seed}, timeout_s=_TEAR_TIMEOUT_S)
        await self.kill()
        async with self._launch_lock:  # nothing may start before its disk has lost them
            seed = self._random.draw("forget", self.name, self._incarnation) >> 12
            self._lost_data = await self.host.lose_power(seed)

    async def pause(self) -> None:
        """Stop its processes, and wait until the kernel shows them as stopped."""
        instance = await self._launched_instance()
        if instance is None or instance.returncode is not None or self._status == "paused":
            return
        self._pause_act = self._run.intend(
            "pause", self.name, undo="resume", **instance.journal_fields
        )
        self._status = "paused"
        await instance.freeze()
        if self._pause_act is not None:  # it may have ended meanwhile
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
        """Limit it to so many cores; None: the limit at its start."""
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
        """Use up its memory until the kernel kills it."""
        instance = self._instance
        if instance is None or instance.returncode is not None:
            return
        act = self._run.intend("starve", self.name, undo="", **instance.journal_fields)
        self._last_command = "kill"
        await self.host.starve()
        self._run.journal.done(act)
        self._mark_killed()

    async def exec(self, argv: Sequence[str], *, timeout_s: float = 10.0) -> ExecResult:
        """Run a command beside the node's program."""
        return await self.host.exec(argv, timeout_s=timeout_s)

    async def put(self, path: str, content: bytes) -> None:
        """Write a file, by its path as the node sees it."""
        await self.host.put(path, content)

    async def get(self, path: str) -> bytes:
        """Read a file, by its path as the node sees it; FileNotFoundError if there is none."""
        return await self.host.get(path)

    async def control(
        self, verb: str, arguments: Mapping[str, Any], *, timeout_s: float = 1.0
    ) -> Mapping[str, Any]:
        """Ask the node's control socket.

        A mounted disk answers ``disk-seen`` itself, also while the node is down.

        Raises:
            ConnectionError: the node is down.
            TimeoutError: no answer in time.
            Unsupported: the program has no control socket.
            ValueError: the node refuses, with its own message.
        """
        if verb == "disk-seen" and self.host.disk is not None:
            return await self.host.disk.sync_counts()
        if not self.controllable:
            raise Unsupported(
                f"node {self.name}: its program has no control socket for {verb!r}; "
                "use a system whose nodes open one"
            )
        if self._instance is None or self._instance.returncode is not None:
            raise ConnectionRefusedError(f"node {self.name} is down")
        return await control_call(self.host.paths.control_file, verb, arguments, timeout_s)

    async def observe(self) -> Observation:
        """The state of its processes, and its clocks compared with ours."""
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

    async def _read_clocks(self) -> dict[str, Any]:
        """The fastest, so most precise of a few readings; empty if the node does not answer."""
        clocks: dict[str, int] = {}
        shortest_ns = 1 << 62
        for _ in range(_CLOCK_TRIES):
            sent_ns, sent_wall_ns = (
                time.monotonic_ns(),
                time.clock_gettime_ns(time.CLOCK_REALTIME),
            )
            try:
                answer = await self.control("clock-read", {}, timeout_s=_CLOCK_S)
            except (OSError, ValueError):
                break
            trip_ns = time.monotonic_ns() - sent_ns
            if trip_ns < shortest_ns:
                shortest_ns = trip_ns
                clocks = {
                    "base_ns": sent_ns + trip_ns // 2,
                    "base_wall_ns": sent_wall_ns + trip_ns // 2,
                    "monotonic_ns": int(answer["monotonic_ns"]),
                    "wall_ns": int(answer["wall_ns"]),
                }
            if trip_ns < _PRECISE_NS:
                break
        return clocks

    async def log_tail(self, lines: int = 20) -> Sequence[str]:
        """The last lines of the node's log, over all its incarnations."""
        return self._tail(lines, 0)

    async def _launched_instance(self) -> Instance | None:
        """The latest instance; waits for one that is being launched."""
        async with self._launch_lock:
            return self._instance

    async def _launch(self, program: Program) -> Instance:
        log = self.host.paths.log
        self._log_start = os.path.getsize(log) if os.path.exists(log) else 0  # noqa: ASYNC240 - quick
        self._end_torn_line()
        environment = {
            "SPLITBRAIN_POWER": "1" if self._run.power else "0",
            **program.environment,
            "SPLITBRAIN_NODE": self.name,
            "SPLITBRAIN_CONTROL": self.control_path,
            "SPLITBRAIN_EVENTS": self.host.paths.events_path,
        }
        self._last_command, self._lost_data = "start", None
        instance = await self.host.launch(program, environment)
        self._incarnation += 1
        self._instance, self._status = instance, "running"
        instance.on_end(lambda: self._on_end(instance))
        return instance

    def _end_torn_line(self) -> None:
        """End a line that a kill has cut off, so that the next event starts a new one."""
        path = Path(self.host.paths.events)
        try:
            data = path.read_bytes()[-1:] if path.exists() else b""
            if data not in (b"", b"\n"):
                with path.open("ab") as file:
                    file.write(b"\n")
        except OSError as error:
            raise _not_written(self.name, path, error) from error

    async def _wait_ready(self, instance: Instance, program: Program) -> None:
        """Wait until it answers; it is no failure if it is stopped or killed meanwhile."""
        deadline = time.monotonic() + (READY_S if program.control else _SURVIVE_S)
        while self._last_command == "start" and instance.returncode is None:
            if program.control and await self._is_answering():
                break
            if time.monotonic() > deadline:
                if not program.control:
                    break
                tail = self._tail(_CRASH_LINES, self._log_start)
                await self.kill()
                raise NodeFailed(
                    self.name, f"its control socket did not answer in {READY_S:.0f} s", tail
                )
            await asyncio.sleep(0.02)
        if self._last_command == "start" and instance.returncode is not None:
            reason = f"ended with {describe_exit(instance.returncode)} before it was ready"
            if instance.returncode == 0:
                reason += "; a program must stay in the foreground"
            tail = self._tail(_CRASH_LINES, self._log_start)
            raise NodeFailed(self.name, reason, tail)
        if self._last_command == "start":
            self._last_command = ""

    async def _is_answering(self) -> bool:
        try:
            await self.control("ping", {}, timeout_s=1.0)
        except (OSError, ValueError):
            return False
        return True

    def _on_end(self, instance: Instance) -> None:
        """The program has ended; report a crash unless it was stopped or killed."""
        if instance is not self._instance or instance.returncode is None:
            return
        self._end_pause_act()
        by_kill = instance.returncode == -signal.SIGKILL
        was_commanded = self._last_command == "stop" or (
            self._last_command == "kill" and by_kill
        )
        self._status = "killed" if was_commanded else "exited"
        is_first_start = self._last_command == "start" and self._incarnation == 1
        if was_commanded or is_first_start:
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
        """Report a crash with the last error of the node's disk, which may be the reason."""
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
        """Wait until signals have taken effect, which may take long on a busy machine."""
        deadline = time.monotonic() + _SIGNAL_S
        while time.monotonic() < deadline:
            state = await instance.observe()
            if state is None or state.stopped == stopped:
                return
            await asyncio.sleep(0.002)

    def _tail(self, lines: int, start: int) -> tuple[str, ...]:
        """The last lines of the log after byte ``start``; none if it cannot be read."""
        try:
            with open(self.host.paths.log, "rb") as file:
                end = file.seek(0, 2)
                file.seek(max(start, end - _TAIL_BYTES))
                text = file.read().decode("utf-8", errors="replace")
        except OSError:
            return ()
        return tuple(text.splitlines()[-lines:])
