"""Child processes, and a client for line-based request protocols.

Each child leads its own session, is recorded in the journal, and is reaped as soon as it exits. A
PID is not reused until the child is reaped, so a signal cannot reach an unrelated process. The
event loop watches a pidfd, so exits are noticed immediately and no zombies remain.

On macOS, the only child is the proxy for clients. That platform has neither pidfds nor /proc, so
the event loop polls the child.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.contracts.testbed import RunInfo
from splitbrain.env.platforms import is_linux
from splitbrain.errors import HostError
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.syscalls import pidfd_open

_LINE_BYTES_MAX = 1 << 22
_POLL_S = 0.02
_TEST_HOOKS = ("SPLITBRAIN_FAIL_AT_JOURNAL", "SPLITBRAIN_FAIL_BEFORE_JOURNAL")


class Child:
    """A child process.

    Attributes:
        pid: the process ID, which is also its session ID and process group ID.
        start: the process's start time (see ``procfs``).
        returncode: None while the process is running. A negative value is the signal that killed
            it.
    """

    def __init__(self, popen: subprocess.Popen[bytes], on_reaped: Callable[[], None]) -> None:
        self.pid = popen.pid
        process = procfs.read_process(popen.pid)
        self.start = process.start if process is not None else 0
        self.popen = popen
        self.returncode: int | None = None
        self._on_reaped = on_reaped
        self._exited = asyncio.Event()
        self._listeners: list[Callable[[], None]] = []
        self._loop = asyncio.get_running_loop()
        if is_linux():
            pidfd = pidfd_open(popen.pid)
            self._loop.add_reader(pidfd, self._on_readable, pidfd)
        else:
            self._loop.call_soon(self._poll)

    def on_end(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` on the event loop once the process has exited."""
        if self.returncode is not None:
            self._loop.call_soon(listener)
        else:
            self._listeners.append(listener)

    def running_process(self) -> procfs.Process | None:
        """Return the process's state from /proc, or None if it has exited."""
        process = procfs.read_process(self.pid) if self.returncode is None else None
        if process is None or not process.alive or process.start != self.start:
            return None
        return process

    def signal(self, signum: signal.Signals) -> None:
        """Send a signal to the process group, if the process is still running."""
        if self._is_running():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signum)

    async def wait(self, timeout_s: float) -> bool:
        """Wait for the process to exit. Return False on a timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._exited.wait()
        except TimeoutError:
            return False
        return True

    async def kill(self) -> None:
        """Send SIGKILL to the process group, and wait for the process to exit.

        Raises:
            HostError: the process did not exit.
        """
        self.signal(signal.SIGKILL)
        if not await self.wait(10.0):
            raise HostError(
                f"pid {self.pid} did not exit within 10 s of SIGKILL. It may be blocked on a "
                "hung disk"
            )

    def _is_running(self) -> bool:
        if is_linux():
            return self.running_process() is not None
        return self.popen.poll() is None

    def _on_readable(self, pidfd: int) -> None:
        if self.popen.poll() is not None:
            self._loop.remove_reader(pidfd)
            os.close(pidfd)
            self._report_exit()

    def _poll(self) -> None:
        if self.popen.poll() is None:
            self._loop.call_later(_POLL_S, self._poll)
        else:
            self._report_exit()

    def _report_exit(self) -> None:
        self.returncode = self.popen.returncode
        self._on_reaped()
        self._exited.set()
        for listener in self._listeners:
            listener()


def shortage_advice(error: OSError) -> str | None:
    """Return advice if a process could not start because this machine ran out of something."""
    if error.errno in (errno.EMFILE, errno.ENFILE):
        return "Raise the limit on open files (ulimit -n)"
    if error.errno == errno.EAGAIN:
        return "Raise the limit on processes (ulimit -u), or run fewer tests at a time"
    if error.errno == errno.ENOMEM:
        return "Free some memory, or run fewer tests at a time"
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "Free some disk space"
    return None


def spawn(
    argv: Sequence[str],
    *,
    run: RunInfo,
    target: str,
    log: str,
    environment: Mapping[str, str] = {},
    pipes: bool = False,
    journal_fields: Mapping[str, Any] = {},
) -> Child:
    """Start ``argv`` in a new session with the run's label. This requires a running event loop.

    Args:
        argv: the command line.
        run: the run that the process belongs to. The start is first recorded in its journal.
        target: the process's name in the journal, such as a node name.
        log: the file to which standard error is appended. Without ``pipes``, it also receives
            standard output.
        environment: variables to add to this process's environment.
        pipes: whether to connect standard input and output to pipes in ``popen``.
        journal_fields: fields that override the defaults in the journal record.

    Raises:
        HostError: the process cannot be started.
    """
    inherited = {k: v for k, v in os.environ.items() if k not in _TEST_HOOKS}
    fields = {"argv": list(argv), "undo": "end-process", **journal_fields}
    act = run.intend("start-process", target, **fields)
    try:
        with open(log, "ab") as output:
            popen = subprocess.Popen(
                list(argv),
                env={**inherited, **environment, procfs.LABEL: run.label},
                stdin=subprocess.PIPE if pipes else subprocess.DEVNULL,
                stdout=subprocess.PIPE if pipes else output,
                stderr=output if pipes else subprocess.STDOUT,
                start_new_session=True,
                bufsize=0,
            )
    except OSError as error:
        run.journal.undone(act)
        advice = shortage_advice(error) or (
            "Check that the program is installed and executable, and that its log file is writable"
        )
        raise HostError(
            f"{target}: cannot start {argv[0]!r}: {error.strerror} ({error.filename}). {advice}"
        ) from error
    child = Child(popen, lambda: run.journal.undone(act))
    run.journal.done(act, pid=child.pid, start=child.start, group=child.pid)
    return child


class PipedProcess:
    """A child process that uses a line-based protocol on its standard input and output.

    Attributes:
        reader: reads its standard output.
        write: writes to its standard input.
    """

    def __init__(
        self,
        child: Child,
        reader: asyncio.StreamReader,
        stdout: asyncio.ReadTransport,
        stdin: asyncio.WriteTransport,
    ) -> None:
        self.child = child
        self.reader = reader
        self.write = stdin.write
        self._stdout = stdout
        self._stdin = stdin

    @classmethod
    async def start(
        cls, argv: Sequence[str], *, run: RunInfo, target: str, log: str
    ) -> PipedProcess:
        """Start the process. See ``spawn`` for the arguments."""
        child = spawn(argv, run=run, target=target, log=log, pipes=True)
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader(limit=_LINE_BYTES_MAX)
        stdout, _ = await loop.connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(reader), child.popen.stdout
        )
        stdin, _ = await loop.connect_write_pipe(asyncio.BaseProtocol, child.popen.stdin)
        return cls(child, reader, stdout, stdin)

    async def close(self, timeout_s: float) -> None:
        """Close the process's input so that it exits, and kill it after ``timeout_s``."""
        self._stdin.close()
        if not await self.child.wait(timeout_s):
            await self.child.kill()
        self._stdout.close()
        await asyncio.sleep(0)  # the transports close their files in a callback


def describe_exit(returncode: int) -> str:
    """Describe a return code as an exit code or a signal. Histories store it, so its form is frozen.

    >>> describe_exit(3), describe_exit(-11)
    ('exit code 3', 'signal SIGSEGV')
    """
    if returncode >= 0:
        return f"exit code {returncode}"
    try:
        return f"signal {signal.Signals(-returncode).name}"
    except ValueError:
        return f"signal {-returncode}"


class Refused(HostError):
    """The other program rejected a request."""


class RpcClient:
    """A client for a program that exchanges one JSON object per line. It requires an event loop.

    ::

        > {"n": 1, "verb": "clock"}
        < {"n": 1, "ok": {"monotonic_ns": 81234000000}}
        < {"push": "log", "data": "aGVsbG8K"}          unsolicited, see ``on_push``

    Requests can overlap, and responses can arrive in any order. Once the stream ends, all pending
    and future requests raise ConnectionError.

    Args:
        name: the program's name in error messages.
        reader: the program's output. The reader's limit must be at least 64 KiB.
        write: sends the bytes of one request. It may raise OSError.
        on_push: called with each message that is not a response.

    Attributes:
        end_reason: the reason why the stream ended, or empty while it is open.
        reader_task: the task that reads responses. It finishes when the stream ends.
    """

    def __init__(
        self,
        name: str,
        reader: asyncio.StreamReader,
        write: Callable[[bytes], object],
        on_push: Callable[[Mapping[str, Any]], None] = lambda _: None,
    ) -> None:
        self.name = name
        self.end_reason = ""
        self._reader = reader
        self._write = write
        self._on_push = on_push
        self._last_id = 0
        self._pending: dict[int, asyncio.Future[Mapping[str, Any]]] = {}
        self.reader_task = asyncio.create_task(self._read(), name=f"read {name}")

    async def call(
        self, verb: str, /, *, timeout_s: float = 10.0, **arguments: Any
    ) -> Mapping[str, Any]:
        """Send a request and wait for the response.

        Raises:
            ConnectionError: the program has exited, or exits before it responds.
            TimeoutError: no response arrived in time.
            Refused: the program rejected the request. The message comes from the program.
        """
        if self.end_reason:
            raise ConnectionError(f"{self.name} {self.end_reason}")
        self._last_id += 1
        n = self._last_id
        future: asyncio.Future[Mapping[str, Any]] = asyncio.get_running_loop().create_future()
        self._pending[n] = future
        try:
            self._write(msgspec.json.encode({"n": n, "verb": verb, **arguments}) + b"\n")
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            raise TimeoutError(f"{self.name} did not respond to the request {verb!r}") from None
        except ConnectionError:
            raise
        except OSError as error:
            raise ConnectionError(f"{self.name} is unreachable: {error}") from error
        finally:
            self._pending.pop(n, None)
            if future.done() and not future.cancelled():
                future.exception()  # otherwise asyncio reports it as never retrieved

    def end(self, reason: str) -> None:
        """Fail all requests with ``reason``, unless an earlier reason was recorded."""
        self.end_reason = self.end_reason or reason
        for future in self._pending.values():
            if not future.done():
                future.set_exception(ConnectionError(f"{self.name} {self.end_reason}"))

    async def _read(self) -> None:
        try:
            while line := await self._reader.readline():
                message = msgspec.json.decode(line, type=dict[str, Any])
                future = self._pending.get(message.get("n") or 0)
                if "push" in message:
                    self._on_push(message)
                elif future is None or future.done():
                    continue
                elif message.get("ok") is not None:
                    future.set_result(message["ok"])
                else:
                    future.set_exception(Refused(f"{self.name}: {message.get('error')}"))
            self.end("has disconnected")
        except (ValueError, OSError) as error:
            self.end(f"sent a message that could not be parsed or stored: {error}")
