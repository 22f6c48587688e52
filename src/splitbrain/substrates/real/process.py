"""Nodes that run as local processes, including all of their descendants."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

import msgspec

from splitbrain.contracts.testbed import ExecResult, Program, RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.clocks.client import (
    CLOCK_AGENT_ARGV,
    ProgramClocks,
    choose_method,
    problems_here,
)
from splitbrain.substrates.real.assertion_files import LocalAssertionFile
from splitbrain.substrates.real.disk import LocalDisk, needs_disk
from splitbrain.substrates.real.node import Host, Instance, Paths, ProcessState, write_files
from splitbrain.substrates.tools import data_cache, procfs
from splitbrain.substrates.tools.agent import Agent
from splitbrain.substrates.tools.cgroups import is_frozen, writable_cgroups
from splitbrain.substrates.tools.child import shortage_advice, spawn
from splitbrain.substrates.tools.keeper import KEEPER_CGROUP
from splitbrain.substrates.tools.process_tree import ProcessTree, command
from splitbrain.substrates.tools.procfs import search_path
from splitbrain.substrates.wheels import cache_directory

_END_S = 5.0


class _KeeperMessage(msgspec.Struct):
    """A line from a keeper, with the program's PID, its exit code, or the errno of a failed start."""

    pid: int = 0
    code: int | None = None
    errno: int = 0


class Keeper(Protocol):
    """A keeper's process. See ``Child``."""

    @property
    def pid(self) -> int: ...

    @property
    def start(self) -> int: ...

    async def wait(self, timeout_s: float) -> bool: ...


class ProcessInstance(Instance, asyncio.Protocol):
    """One incarnation of a node's program, launched by a keeper."""

    def __init__(self, keeper: Keeper, cgroup: str) -> None:
        super().__init__()
        self._keeper = keeper
        self._tree = ProcessTree(keeper.pid, keeper.start, cgroup)
        self._partial_line = b""
        self._launched: asyncio.Future[_KeeperMessage] = (
            asyncio.get_running_loop().create_future()
        )
        self.pid = self._start = 0

    @classmethod
    async def launch(
        cls,
        argv: Sequence[str],
        *,
        command_prefix: Sequence[str],
        cgroup: str,
        run: RunInfo,
        target: str,
        log: str,
        environment: Mapping[str, str],
    ) -> ProcessInstance:
        """Run ``argv`` under a keeper, in ``cgroup`` if set. See ``spawn`` for the other arguments.

        Raises:
            HostError: the program cannot be started.
        """
        keeper = spawn(
            (*command_prefix, *command(argv)),
            run=run,
            target=target,
            log=log,
            environment={**environment, KEEPER_CGROUP: cgroup},
            pipes=True,
            journal_fields={"argv": list(argv), "cgroup": cgroup},
        )
        assert keeper.popen.stdin is not None
        assert keeper.popen.stdout is not None
        keeper.popen.stdin.close()
        try:
            return await cls.attach(keeper, keeper.popen.stdout, cgroup)
        except ChildProcessError as error:
            why = error.strerror if error.errno else f"its keeper process exited (see {log})"
            advice = shortage_advice(error) or "Check that it is installed and executable"
            raise HostError(f"{target}: cannot start {argv[0]!r}: {why}. {advice}") from None

    @classmethod
    async def attach(cls, keeper: Keeper, messages: object, cgroup: str) -> ProcessInstance:
        """Wait until a keeper reports its program on ``messages``, which is a pipe or a socket.

        Raises:
            ChildProcessError: the program has not started. The errno is 0 if the reason is unknown.
        """
        _, instance = await asyncio.get_running_loop().connect_read_pipe(
            lambda: cls(keeper, cgroup), messages
        )
        message = await instance._launched
        if not message.pid:
            await keeper.wait(_END_S)
            raise ChildProcessError(message.errno, os.strerror(message.errno))
        process = procfs.read_process(message.pid)  # None if it has already exited
        instance.pid, instance._start = message.pid, process.start if process is not None else 0
        instance.journal_fields = {"pid": instance.pid}
        return instance

    def data_received(self, data: bytes) -> None:
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            message = msgspec.json.decode(line, type=_KeeperMessage)
            if message.code is not None:
                self.set_ended(message.code)
            elif not self._launched.done():
                self._launched.set_result(message)

    def connection_lost(self, exc: Exception | None) -> None:
        """Handle the keeper's exit. Unless it was killed, all of the node's processes have exited."""
        if not self._launched.done():
            self._launched.set_result(_KeeperMessage())
        self.set_ended(-signal.SIGKILL)

    def members(self) -> tuple[int, ...]:
        """Return the PIDs of the program and all of its descendants."""
        return tuple(process.pid for process in self._tree.members())

    def program_state(self) -> str:
        """Return the state of the main process: ``running``, ``stopped`` or ``absent``."""
        process = procfs.read_process(self.pid) if self.returncode is None else None
        if process is None or not process.alive or process.start != self._start:
            return "absent"
        return "stopped" if process.state in ("T", "t") or is_frozen(self.pid) else "running"

    async def observe(self) -> ProcessState | None:
        """Return the combined state of all of the node's processes, according to /proc."""
        state = await asyncio.to_thread(self._tree.state)
        if not state.alive:
            return None
        return ProcessState(f"{self.pid}:{self._start}", state.still, processes=state.alive)

    async def count_resources(self) -> Mapping[str, int]:
        return await asyncio.to_thread(self._tree.resource_counts)

    async def stop(self, timeout_s: float) -> None:
        """Send SIGTERM to the process group, then kill whatever remains after exit or timeout."""
        if self.program_state() != "absent":
            await self.thaw()
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGTERM)
                os.killpg(self.pid, signal.SIGCONT)  # it may have stopped itself
            await self._wait_stopped(timeout_s)
        await self.kill()

    def send_signal(self, number: int) -> None:
        """If the signal kills the main process, as it does a shell, its group gets it next."""

        def pass_on() -> None:
            if self.returncode == -number:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(self.pid, number)

        if self.program_state() != "absent":
            self.on_end(pass_on)
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    async def kill(self) -> None:
        """Send SIGKILL to all processes until none is left."""
        try:
            surviving = await asyncio.to_thread(self._tree.kill)
        except PermissionError as error:
            raise HostError(
                f"cannot kill the node's processes: a descendant of pid {self.pid} belongs "
                "to another user"
            ) from error
        if surviving or not await self._keeper.wait(_END_S):
            pids = ", ".join(map(str, surviving or (self._keeper.pid,)))
            raise HostError(
                f"pid {pids} did not exit after SIGKILL. It may be blocked on a hung disk"
            )
        await self._ended.wait()

    async def freeze(self) -> None:
        await asyncio.to_thread(self._tree.freeze)

    async def thaw(self) -> None:
        await asyncio.to_thread(self._tree.thaw)


class ProcessHost(Host):
    """A node's host on this machine.

    Attributes:
        command_prefix: the prefix that runs a command in the node's network namespace, or empty if
            the node shares the default namespace.
        launcher: ``ProcessInstance.launch``, or a replacement with the same arguments.
    """

    command_prefix: tuple[str, ...] = ()

    def __init__(self, name: str, paths: Paths, run: RunInfo) -> None:
        super().__init__(name, paths)
        self._run = run
        self.instance: ProcessInstance | None = None
        self.launcher: Callable[..., Awaitable[ProcessInstance]] = ProcessInstance.launch
        assertions = f"{paths.control_file}.assertions"
        self.assertion_file = LocalAssertionFile(name, assertions, assertions)

    def has_variable(self, program: Program, name: str) -> bool:
        """Local programs also inherit the environment of splitbrain."""
        return name in program.environment or name in os.environ

    async def launch(self, program: Program, environment: Mapping[str, str]) -> ProcessInstance:
        """Start the program, in a separate cgroup if one can be created.

        If the run uses disk faults that the program cannot simulate itself, the first start also
        mounts a lossy disk.
        """
        if self.disk is None and needs_disk(self._run, program):
            self.disk = await LocalDisk.mount(self.paths.data_dir, self._run)
        write_files(self.name, self.paths.config_dir, program.files)
        cached_init = data_cache.shell_command(cache_directory().absolute() / "data")
        self.instance = await self.launcher(
            program.argv,
            command_prefix=self.command_prefix,
            cgroup=self._cgroup(),
            run=self._run,
            target=self.name,
            log=self.paths.log,
            environment={
                "PATH": search_path(),
                data_cache.CACHED_INIT: cached_init,
                **environment,
            },
        )
        return self.instance

    async def start_clock_agent(self, log: str) -> ProgramClocks:
        argv = (*CLOCK_AGENT_ARGV, choose_method(self._run.spec, problems_here()))
        target = f"clock agent of {self.name}"
        clocks = ProgramClocks(
            await Agent.start(argv, run=self._run, target=target, log=log), self._run
        )
        await clocks.listen(self.paths.control_path, self.paths.config_dir)
        return clocks

    def _cgroup(self) -> str:
        """Return the path of the node's cgroup, which is derived from the run and the node name."""
        digest = hashlib.sha256(f"{self._run.label}\0{self.name}".encode()).hexdigest()[:16]
        return next((f"{parent}/splitbrain-{digest}" for parent in writable_cgroups()), "")

    def program_state(self) -> str:
        """Return the state of the main process: ``running``, ``stopped`` or ``absent``."""
        return self.instance.program_state() if self.instance is not None else "absent"

    def pids(self) -> tuple[int, ...]:
        """Return the PIDs of the program and all of its descendants."""
        return self.instance.members() if self.instance is not None else ()

    async def exec(self, argv: Sequence[str], *, timeout_s: float) -> ExecResult:
        """Run a command in the node's data directory and network namespace."""
        try:
            process = await asyncio.create_subprocess_exec(
                *self.command_prefix,
                *argv,
                cwd=self.paths.data_dir,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                process_group=0,
            )
        except OSError as error:
            advice = shortage_advice(error) or "Check that it is installed"
            raise HostError(
                f"node {self.name}: cannot run {argv[0]!r}: {error.strerror}. {advice}"
            ) from error
        try:
            async with asyncio.timeout(timeout_s):
                out, err = await process.communicate()
        except BaseException:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
            raise
        if process.returncode:  # a failed command leaves no children behind
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        return ExecResult(code=process.returncode or 0, out=out, err=err)

    async def put(self, path: str, content: bytes) -> None:
        target = Path(path)
        write_files(self.name, str(target.parent), {target.name: content})

    async def get(self, path: str) -> bytes:
        return await asyncio.to_thread(Path(path).read_bytes)
