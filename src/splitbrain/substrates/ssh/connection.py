"""An SSH connection to a host: sessions, shells, files and forwarded sockets.

A host with an unknown key is refused, and no key is added to the known hosts unless the user allows it.
paramiko's functions block, so they are called in the connection's own threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import getpass
import logging
import os
import secrets
import shlex
import signal
import socket
import subprocess
import tempfile
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import paramiko

from splitbrain.contracts.testbed import ExecResult
from splitbrain.errors import HostError
from splitbrain.substrates.ssh.configuration import read_configuration
from splitbrain.substrates.ssh.hosts import Entry

LINE_BYTES_MAX = 1 << 22
_CHUNK = 1 << 16


class _BufferEvent:
    """The event of a channel's buffer: when a thread sets it, the event loop calls ``notify``."""

    def __init__(self, loop: asyncio.AbstractEventLoop, notify: Callable[[], None]) -> None:
        self._loop = loop
        self._notify = notify
        self._is_set = False

    def set(self) -> None:
        if not self._is_set:
            self._is_set = True
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._notified)

    def clear(self) -> None:
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def _notified(self) -> None:
        self._is_set = False
        self._notify()


class ChannelStream:
    """One channel, as streams of the event loop.

    paramiko's threads fill the channel's buffers and set an event.  Then the loop reads without
    blocking.  (A channel also has a file descriptor to poll.  But if data arrive after that was closed,
    the thread of the whole connection dies.)  Writing may block, so it is done in a thread.

    Attributes:
        reader: standard output, or the data of a forwarded socket.
        errors: standard error.

    Args:
        writers: a pool with one thread, so that writes keep their order.
    """

    def __init__(self, channel: paramiko.Channel, writers: Executor) -> None:
        self.reader = asyncio.StreamReader(limit=LINE_BYTES_MAX)
        self.errors = asyncio.StreamReader(limit=LINE_BYTES_MAX)
        self._channel = channel
        self._writers = writers
        self._loop = asyncio.get_running_loop()
        self._is_open = True
        self._ended = asyncio.Event()
        for buffer in (channel.in_buffer, channel.in_stderr_buffer):
            buffer.set_event(_BufferEvent(self._loop, self._read))  # type: ignore[arg-type]

    async def wait_closed(self, timeout_s: float) -> bool:
        """Wait until the other end closes; False after ``timeout_s``."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._ended.wait()
        except TimeoutError:
            return False
        return True

    def write(self, data: bytes) -> None:
        """Send in order; if the connection is lost, ``reader`` ends."""
        with contextlib.suppress(RuntimeError):  # the connection is closed
            self._writers.submit(self._send, data)

    def write_end(self) -> None:
        """Close our side for writing."""
        with contextlib.suppress(RuntimeError):
            self._writers.submit(self._ignore_errors, self._channel.shutdown_write)

    async def close(self) -> None:
        """Close it in both directions."""
        self._end()
        with contextlib.suppress(RuntimeError):
            await self._loop.run_in_executor(
                self._writers, self._ignore_errors, self._channel.close
            )

    def _send(self, data: bytes) -> None:
        self._ignore_errors(lambda: self._channel.sendall(data))

    def _ignore_errors(self, call: Callable[[], object]) -> None:
        with contextlib.suppress(OSError, EOFError, paramiko.SSHException):
            call()

    def _read(self) -> None:
        if not self._is_open:
            return
        # Checked before reading, so that no data are missed.
        has_ended = self._channel.eof_received or self._channel.closed
        while self._channel.recv_ready():
            self.reader.feed_data(self._channel.recv(_CHUNK))
        while self._channel.recv_stderr_ready():
            self.errors.feed_data(self._channel.recv_stderr(_CHUNK))
        if has_ended:
            self._end()

    def _end(self) -> None:
        if self._is_open:
            self._is_open = False
            self.reader.feed_eof()
            self.errors.feed_eof()
            self._ended.set()


T = TypeVar("T")

_TIMEOUT_S = 15.0
_STREAMLOCAL = "direct-streamlocal@openssh.com"
_SYSTEM_HOSTS = "/etc/ssh/ssh_known_hosts"

logging.getLogger("paramiko").addHandler(logging.NullHandler())  # we report errors ourselves


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """How to log in to a host, from its entry and the user's SSH configuration.

    Attributes:
        place: the host as the user wrote it, for error messages.
        host: its address or name.
        keys: files of private keys; empty: those of the agent, and the default ones.
        known: the file of known hosts; new keys are written there.
        also_known: more such files.
        proxy: the proxy command; empty for none.
        gate: the jump hosts, for error messages.
        accept_new: add its key at the first connection.
    """

    place: str
    host: str
    user: str
    port: int
    keys: tuple[str, ...] = ()
    known: str
    also_known: tuple[str, ...] = ()
    proxy: str = ""
    gate: str = ""
    accept_new: bool = False


def login_of(entry: Entry, config: str | None = None) -> Login:
    """How to log in to that host; ``config`` replaces the user's SSH configuration.

    Raises:
        HostError: the configuration is malformed.
    """
    configuration = read_configuration(entry.host, entry.user, entry.port, config)
    keys = [os.path.expanduser(entry.key)] if entry.key else configuration.keys
    known, *also_known = map(os.path.expanduser, configuration.known_hosts)
    return Login(
        place=entry.destination,
        host=configuration.host,
        user=entry.user or configuration.user or getpass.getuser(),
        port=entry.port or configuration.port or 22,
        keys=tuple(key for key in keys if Path(key).is_file() or entry.key),
        known=known,
        also_known=tuple(also_known),
        proxy=configuration.proxy,
        gate=configuration.jump_hosts,
        accept_new=entry.accept_new or configuration.accept_new,
    )


class _Transport(paramiko.Transport):
    """A transport that can also open channels to unix sockets of the host, as OpenSSH does.

    ``open_channel`` writes the common part of the request, and the path is added before it is sent.
    """

    _local = threading.local()

    def open_streamlocal(self, path: str, timeout: float) -> paramiko.Channel:
        self._local.path = path
        try:
            return self.open_channel(_STREAMLOCAL, timeout=timeout)
        finally:
            self._local.path = None

    def _send_user_message(self, data: paramiko.Message) -> None:
        path = getattr(self._local, "path", None)
        if path is not None:
            self._local.path = None
            data.add_string(path)
            data.add_string("")
            data.add_int(0)
        super()._send_user_message(data)  # type: ignore[misc]


def _transport(*args: Any, **kwargs: Any) -> paramiko.Transport:
    return _Transport(*args, **kwargs)


class Connection:
    """One open connection; inside an event loop only.

    Example::

        connection = await Connection.open(login_of(entry))
        wire = await connection.session("exec uname -a")
        print(await wire.reader.read())
        await connection.close()
    """

    def __init__(self, login: Login, client: paramiko.SSHClient, proxy: _Proxy | None) -> None:
        self.login = login
        self._client = client
        self._proxy = proxy
        self._executor = ThreadPoolExecutor(8, thread_name_prefix=f"ssh {login.place}")
        self._writers = ThreadPoolExecutor(1, thread_name_prefix=f"ssh to {login.place}")
        self._sftp: paramiko.SFTPClient | None = None
        self._sftp_lock = asyncio.Lock()

    @classmethod
    async def open(cls, login: Login) -> Connection:
        """Connect and log in.

        Raises:
            HostError: it cannot be reached, has an unknown key, or rejects the login.
        """
        return cls(login, *await asyncio.to_thread(_connect, login))

    async def session(self, command: str) -> ChannelStream:
        """Run a command in a new session, which takes about 100 ms."""

        def start() -> paramiko.Channel:
            channel = self._transport.open_session(timeout=_TIMEOUT_S)
            channel.exec_command(command)
            return channel

        return ChannelStream(await self._run_in_thread("run a command", start), self._writers)

    async def forward(self, path: str) -> ChannelStream:
        """A connection to a unix socket of the host.

        Raises:
            ConnectionError: nothing listens there, or the server does not forward sockets.
        """
        try:
            channel = await self._run_in_thread(
                "forward a socket",
                lambda: self._transport.open_streamlocal(path, _TIMEOUT_S),
            )
        except HostError as error:
            raise ConnectionRefusedError(str(error)) from error
        return ChannelStream(channel, self._writers)

    async def put(self, path: str, content: bytes, mode: int = 0o644) -> None:
        """Write a file there atomically.

        Raises:
            FileNotFoundError: its directory does not exist.
            HostError: it cannot be written.
        """

        def write(sftp: paramiko.SFTPClient) -> None:
            temporary_path = f"{path}.{os.getpid()}.new"
            with sftp.open(temporary_path, "wb") as file:
                file.set_pipelined(True)
                file.write(content)
            sftp.chmod(temporary_path, mode)
            sftp.posix_rename(temporary_path, path)

        await self._with_sftp(f"write {path}", write)

    async def get(self, path: str) -> bytes:
        """Read a file there.

        Raises:
            FileNotFoundError: it does not exist.
            HostError: it cannot be read.
        """

        def read(sftp: paramiko.SFTPClient) -> bytes:
            with sftp.open(path, "rb") as file:
                file.prefetch(file.stat().st_size)
                return bytes(file.read())

        return await self._with_sftp(f"read {path}", read)

    async def close(self) -> None:
        await asyncio.to_thread(self._client.close)
        if self._proxy is not None:
            await asyncio.to_thread(self._proxy.close)
        self._executor.shutdown(wait=False, cancel_futures=True)
        self._writers.shutdown(wait=False, cancel_futures=True)

    @property
    def peer(self) -> str:
        """The address of the host; empty behind a proxy command."""
        try:
            return str(self._transport.getpeername()[0]) if self._proxy is None else ""
        except OSError:
            return ""

    @property
    def _transport(self) -> _Transport:
        transport = self._client.get_transport()
        if not isinstance(transport, _Transport):
            raise HostError(f"host {self.login.place}: the connection is closed")
        return transport

    async def _with_sftp(self, action: str, function: Callable[[paramiko.SFTPClient], T]) -> T:
        async with self._sftp_lock:
            if self._sftp is None:
                self._sftp = await self._run_in_thread("open sftp", self._client.open_sftp)
        sftp = self._sftp
        return await self._run_in_thread(action, lambda: function(sftp))

    async def _run_in_thread(self, action: str, function: Callable[[], T]) -> T:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._executor, function)
        except FileNotFoundError:
            raise
        except (OSError, EOFError, paramiko.SSHException, RuntimeError) as error:
            transport = self._client.get_transport()
            is_lost = transport is None or not transport.is_active()
            reason = "the connection is lost" if is_lost else str(error) or type(error).__name__
            raise HostError(f"host {self.login.place}: cannot {action}: {reason}") from error


def _connect(login: Login) -> tuple[paramiko.SSHClient, _Proxy | None]:
    client = paramiko.SSHClient()
    proxy = _Proxy(login.proxy) if login.proxy else None
    destination, login_at = login.place, f"{login.user}@{login.host}"
    try:
        _load_known_hosts(client, login)
        client.connect(
            login.host,
            port=login.port,
            username=login.user,
            key_filename=list(login.keys) or None,  # type: ignore[arg-type]  # or a list
            look_for_keys=not login.keys,
            timeout=_TIMEOUT_S,
            banner_timeout=_TIMEOUT_S,
            auth_timeout=_TIMEOUT_S,
            sock=proxy.socket if proxy is not None else None,
            transport_factory=_transport,
        )
        transport = client.get_transport()
        assert transport is not None
        transport.set_keepalive(15)
        return client, proxy
    except paramiko.BadHostKeyException:
        known_name = login.host if login.port == 22 else f"'[{login.host}]:{login.port}'"
        reason = (
            f"its key differs from the one in {login.known}: another host answers, or it was "
            f"reinstalled; check that, then run ssh-keygen -R {known_name}"
        )
    except paramiko.PasswordRequiredException:
        reason = "your key has a passphrase: add the key to an agent with ssh-add"
    except paramiko.AuthenticationException:
        reason = (
            f"it rejects {login.user}: try ssh {login_at}, or name another key with key=FILE"
        )
    except (socket.gaierror, TimeoutError, OSError, EOFError, paramiko.SSHException) as error:
        reason = _connect_problem(login, error)
        if proxy is not None and (error_text := proxy.error_text()):
            reason = _proxy_problem(login, error_text)
    client.close()
    if proxy is not None:
        proxy.close()
    raise HostError(f"host {destination}: {reason}")


class _Proxy:
    """A running proxy command, with a socket as its standard input and output.

    It has no terminal, and must not ask for a passphrase in a window.
    """

    def __init__(self, command: str) -> None:
        self.socket, process_socket = socket.socketpair()
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - closed with the rest
        with process_socket:
            self._process = subprocess.Popen(
                ["/bin/sh", "-c", f"exec {command}"],
                stdin=process_socket.fileno(),
                stdout=process_socket.fileno(),
                stderr=self._errors,
                start_new_session=True,
                env={**os.environ, "SSH_ASKPASS_REQUIRE": "never"},
            )

    def error_text(self) -> str:
        """Its error messages if it has ended; empty if it still runs."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(1.0)
            self._errors.seek(0)
            lines = self._errors.read().decode(errors="replace").splitlines()
            return "; ".join(line.strip() for line in lines if line.strip())[:500]
        return ""

    def close(self) -> None:
        """End it, unless closing its socket already did."""
        self.socket.close()
        if self._process.poll() is None:  # with its own child processes
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._errors.close()


def _load_known_hosts(client: paramiko.SSHClient, login: Login) -> None:
    """Load the known hosts; without ``accept_new`` the files are never written."""
    if Path(_SYSTEM_HOSTS).is_file():
        client.load_system_host_keys(_SYSTEM_HOSTS)
    for known_hosts in login.also_known:
        if Path(known_hosts).is_file():
            client.load_system_host_keys(known_hosts)
    if login.accept_new:
        Path(login.known).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        Path(login.known).touch()
        client.load_host_keys(login.known)
        client.set_missing_host_key_policy(paramiko.AutoAddPolicy())
        return
    if Path(login.known).is_file():
        client.load_system_host_keys(login.known)
    client.set_missing_host_key_policy(paramiko.RejectPolicy())


def _proxy_problem(login: Login, error_text: str) -> str:
    if not login.gate:
        return f"the proxy command failed: {error_text}"
    last = login.gate.rpartition(",")[2]
    return (
        f"no way through {login.gate}: {error_text}; try ssh {last}; a key with a passphrase has to be "
        "in an agent, by ssh-add"
    )


def _connect_problem(login: Login, error: BaseException) -> str:
    if isinstance(error, paramiko.SSHException) and "known_hosts" in str(error):
        scan = f"ssh-keyscan -p {login.port} {login.host} >> {login.known}"
        return (
            f"its key is not in {login.known}; see that it is the right one and add it: {scan}; "
            "or let its line of the hosts file say accept-new"
        )
    if isinstance(error, paramiko.ssh_exception.NoValidConnectionsError):
        first = next(iter(error.errors.values()))
        detail = getattr(first, "strerror", None) or first
        return f"no SSH server at port {login.port} of {login.host}: {detail}"
    if isinstance(error, FileNotFoundError):
        return f"no such file: {error.filename}"
    if isinstance(error, socket.gaierror):
        return f"the name {login.host!r} cannot be resolved"
    if isinstance(error, TimeoutError):
        return f"no answer from {login.host} port {login.port} in {_TIMEOUT_S:.0f} s"
    reason = " ".join(str(error).split()) or "it closed the connection"
    if "banner" in reason or "No existing session" in reason:
        return f"what answers at port {login.port} of {login.host} does not speak SSH in time"
    return reason


class Shells:
    """A few shells that stay open on one host: a command takes 1 ms there, and 100 ms in a new session.

    A shell runs one command after the other, each in a subshell.  After each command it prints a marker
    on both outputs; on standard output the exit code follows.  If a command does not end in time, its
    shell is closed.

    Args:
        limit: the largest number of shells; further commands wait.
    """

    def __init__(self, connection: Connection, limit: int) -> None:
        self._connection = connection
        self._idle: list[ChannelStream] = []
        self._slots = asyncio.Semaphore(limit)

    async def run(self, script: str, *, timeout_s: float = 10.0) -> ExecResult:
        """Run a script of ``sh``.

        Raises:
            TimeoutError: it did not end in time.
            HostError: the connection is lost.
        """
        async with self._shell() as shell:
            marker = f"splitbrain-{secrets.token_hex(8)}".encode()
            command = (
                f"( {script}\n) </dev/null; printf '%s %d\\n' {marker.decode()} \"$?\"; "
                f"printf '%s\\n' {marker.decode()} >&2\n"
            )
            shell.write(command.encode())
            async with asyncio.timeout(timeout_s):
                out = await self._read_until(shell.reader, marker)
                code = await self._read_until(shell.reader, b"\n")
                err = await self._read_until(shell.errors, marker + b"\n")
            return ExecResult(code=int(code), out=out, err=err)

    async def close(self) -> None:
        while self._idle:
            await self._idle.pop().close()

    @asynccontextmanager
    async def _shell(self) -> AsyncIterator[ChannelStream]:
        async with self._slots:
            shell = (
                self._idle.pop() if self._idle else await self._connection.session("exec sh")
            )
            try:
                yield shell
            except BaseException:
                await shell.close()
                raise
            self._idle.append(shell)

    async def _read_until(self, reader: asyncio.StreamReader, marker: bytes) -> bytes:
        try:
            received = await reader.readuntil(marker)
        except asyncio.LimitOverrunError:
            raise HostError(
                f"host {self._connection.login.place}: a command printed more than 4 MB; "
                "write to a file instead, and read that"
            ) from None
        except asyncio.IncompleteReadError:
            raise HostError(
                f"host {self._connection.login.place}: the connection is lost"
            ) from None
        return received[: -len(marker)]


def command_script(
    argv: Sequence[str], directory: str, label: str, timeout_s: float, scratch: str
) -> str:
    """A script that runs a user's command with a timeout.

    Its output goes to files, so that processes that it leaves behind cannot write into later results.
    """
    command = shlex.join(argv)
    out, err = shlex.quote(f"{scratch}.out"), shlex.quote(f"{scratch}.err")
    return (
        f"cd {shlex.quote(directory)} || exit 125\n"
        f"SPLITBRAIN_RUN={shlex.quote(label)} timeout -s KILL {timeout_s:.3f} {command} "
        f">{out} 2>{err} </dev/null\n"
        f"code=$?; cat {out}; cat {err} >&2; rm -f {out} {err}; exit $code"
    )


def command_result(
    node: str, argv: Sequence[str], result: ExecResult, timed_out: bool
) -> ExecResult:
    """The result of a command that :func:`command_script` has run.

    Raises:
        TimeoutError: it took too long and was ended.
        HostError: it could not be started.
    """
    if timed_out and result.code in (124, 137):
        raise TimeoutError(f"node {node}: {argv[0]!r} took too long and was ended")
    if result.code in (126, 127) and result.err.startswith(b"timeout: "):
        raise HostError(f"node {node}: cannot run {argv[0]!r}: is it installed there?")
    code = 128 - result.code if 128 < result.code < 128 + 65 else result.code
    return ExecResult(code=code, out=result.out, err=result.err)
