"""An SSH connection to a host, with sessions, shells, file transfer and forwarded sockets.

A host with an unknown key is rejected, and no key is added to the known hosts unless the user
allows it. paramiko's functions block, so each connection calls them in its own threads.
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
    """An event for a channel's buffer. When a thread sets it, the event loop calls ``notify``."""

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
    """Exposes an SSH channel as asyncio streams.

    paramiko's threads fill the channel's buffers and set an event, and the loop then reads without
    blocking. (A channel also offers a file descriptor to poll, but if data arrives after that
    descriptor is closed, the connection's thread dies.) Writes can block, so they run in a thread.

    Attributes:
        reader: standard output, or the data from a forwarded socket.
        errors: standard error.

    Args:
        writers: a pool with a single thread, so that writes stay in order.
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
        """Wait until the other end closes. Return False after ``timeout_s``."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._ended.wait()
        except TimeoutError:
            return False
        return True

    def write(self, data: bytes) -> None:
        """Queue data to be sent in order. If the connection is lost, ``reader`` reaches EOF."""
        with contextlib.suppress(RuntimeError):  # the connection is closed
            self._writers.submit(self._send, data)

    def write_end(self) -> None:
        """Shut down the channel for writing."""
        with contextlib.suppress(RuntimeError):
            self._writers.submit(self._ignore_errors, self._channel.shutdown_write)

    async def close(self) -> None:
        """Close the channel in both directions."""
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
        # Check this before reading, so that no data is missed.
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

# Splitbrain reports errors itself
logging.getLogger("paramiko").addHandler(logging.NullHandler())


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """How to log in to a host, derived from its entry and the user's SSH configuration.

    Attributes:
        place: the host as the user wrote it, for error messages.
        host: the host's address or name.
        keys: the paths of private keys. If empty, the SSH agent and the default keys are used.
        known: the known hosts file to which new keys are written.
        also_known: additional known hosts files.
        proxy: the proxy command, or empty if there is none.
        gate: the jump hosts, for error messages.
        accept_new: whether to add an unknown host key to the known hosts.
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
    """Return the login settings for a host. ``config`` overrides the user's SSH configuration.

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
    """A transport that can also open channels to Unix sockets on the host, as OpenSSH does.

    ``open_channel`` builds the generic part of the request, and this class appends the path just
    before the request is sent.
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
    """An open SSH connection. It can only be used inside an event loop.

    Example::

        connection = await Connection.open(login_of(entry))
        stream = await connection.session("exec uname -a")
        print(await stream.reader.read())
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
            HostError: the host is unreachable, has an unknown key, or rejects the login.
        """
        return cls(login, *await asyncio.to_thread(_connect, login))

    async def session(self, command: str) -> ChannelStream:
        """Run a command in a new session. Opening a session takes about 100 ms."""

        def start() -> paramiko.Channel:
            channel = self._transport.open_session(timeout=_TIMEOUT_S)
            channel.exec_command(command)
            return channel

        return ChannelStream(await self._run_in_thread("run a command", start), self._writers)

    async def forward(self, path: str) -> ChannelStream:
        """Connect to a Unix socket on the host.

        Raises:
            ConnectionError: nothing is listening on the socket, or the server does not allow
                forwarding.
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
        """Write a file on the host atomically.

        Raises:
            FileNotFoundError: the file's directory does not exist.
            HostError: the file cannot be written.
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
        """Read a file on the host.

        Raises:
            FileNotFoundError: the file does not exist.
            HostError: the file cannot be read.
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
        """The host's IP address, or empty if the connection uses a proxy command."""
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
                self._sftp = await self._run_in_thread(
                    "open an SFTP session", self._client.open_sftp
                )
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
            reason = (
                "the connection was lost" if is_lost else str(error) or type(error).__name__
            )
            raise HostError(f"host {self.login.place}: cannot {action}: {reason}") from error


def _connect(login: Login) -> tuple[paramiko.SSHClient, _Proxy | None]:
    client = paramiko.SSHClient()
    proxy = _Proxy(login.proxy) if login.proxy else None
    destination, login_at = login.place, shlex.quote(f"{login.user}@{login.host}")
    try:
        _load_known_hosts(client, login)
        client.connect(
            login.host,
            port=login.port,
            username=login.user,
            key_filename=list(login.keys) or None,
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
        known_name = login.host if login.port == 22 else f"[{login.host}]:{login.port}"
        reason = (
            f"the host key differs from the one in {login.known}. Either the host was "
            "reinstalled, or a different machine is responding. If the new key is "
            f"legitimate, remove the old one with: ssh-keygen -R {shlex.quote(known_name)}"
        )
    except paramiko.PasswordRequiredException:
        reason = (
            "your private key is protected by a passphrase. Add it to an SSH agent with ssh-add"
        )
    except paramiko.AuthenticationException:
        reason = (
            f"authentication failed for user {login.user}. Check that ssh {login_at} works, "
            "or set another key with key=FILE"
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

    The command has no terminal, and is prevented from opening a passphrase dialog.
    """

    def __init__(self, command: str) -> None:
        self.socket, process_socket = socket.socketpair()
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - closed by close()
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
        """Return the command's error output if it has exited, or "" if it is still running."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(1.0)
            self._errors.seek(0)
            lines = self._errors.read().decode(errors="replace").splitlines()
            return "; ".join(line.strip() for line in lines if line.strip())[:500]
        return ""

    def close(self) -> None:
        """Close the socket, and kill the command if it is still running."""
        self.socket.close()
        if self._process.poll() is None:  # also kill its child processes
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._errors.close()


def _load_known_hosts(client: paramiko.SSHClient, login: Login) -> None:
    """Load the known hosts. The files are never modified unless ``accept_new`` is set."""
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
    last = shlex.quote(login.gate.rpartition(",")[2])
    return (
        f"cannot connect through the jump host {login.gate}: {error_text}. Check that ssh "
        f"{last} works. If your key has a passphrase, add it to an SSH agent with ssh-add"
    )


def _connect_problem(login: Login, error: BaseException) -> str:
    if isinstance(error, paramiko.SSHException) and "known_hosts" in str(error):
        scan = f"ssh-keyscan -p {login.port} {shlex.quote(login.host)} >> {shlex.quote(login.known)}"
        return (
            f"the host key is not in {login.known}. Add accept-new to the host's line in the "
            f"hosts file, or verify the key and add it with: {scan}"
        )
    if isinstance(error, paramiko.ssh_exception.NoValidConnectionsError):
        first = next(iter(error.errors.values()))
        detail = getattr(first, "strerror", None) or first
        return (
            f"cannot connect to port {login.port} on {login.host}: {detail}. Check that an "
            "SSH server is listening there"
        )
    if isinstance(error, FileNotFoundError):
        return f"no such file: {error.filename}"
    if isinstance(error, socket.gaierror):
        return (
            f"cannot resolve the host name {login.host!r}. Check its spelling, or use an IP "
            "address"
        )
    if isinstance(error, TimeoutError):
        return (
            f"the connection to port {login.port} on {login.host} timed out after "
            f"{_TIMEOUT_S:.0f} s. Check that the host is up and that no firewall blocks the "
            "port"
        )
    reason = " ".join(str(error).split()) or "the host closed the connection"
    if "banner" in reason or "No existing session" in reason:
        return (
            f"the server on port {login.port} of {login.host} did not complete an SSH "
            "handshake. Check that this is the SSH port"
        )
    return reason


class Shells:
    """A pool of open shells on one host, which run a command in 1 ms instead of 100 ms.

    Each shell runs one command at a time, in a subshell. After each command it prints a marker on
    both outputs, followed by the exit code on standard output. If a command times out, its shell is
    closed.

    Args:
        limit: the maximum number of shells. Additional commands wait for a free one.
    """

    def __init__(self, connection: Connection, limit: int) -> None:
        self._connection = connection
        self._idle: list[ChannelStream] = []
        self._slots = asyncio.Semaphore(limit)

    async def run(self, script: str, *, timeout_s: float = 10.0) -> ExecResult:
        """Run an ``sh`` script.

        Raises:
            TimeoutError: the script did not finish in time.
            HostError: the connection was lost.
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
                f"host {self._connection.login.place}: a command printed more than 4 MB. "
                "Redirect its output to a file, and read the file instead"
            ) from None
        except asyncio.IncompleteReadError:
            raise HostError(
                f"host {self._connection.login.place}: the connection was lost"
            ) from None
        return received[: -len(marker)]


def command_script(
    argv: Sequence[str], directory: str, label: str, timeout_s: float, scratch: str
) -> str:
    """Return a script that runs a user's command with a timeout.

    The output goes through files, so that processes left behind by the command cannot write into
    the output of later commands.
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
    """Interpret the result of a script from :func:`command_script`.

    Raises:
        TimeoutError: the command timed out and was killed.
        HostError: the command could not be started.
    """
    if timed_out and result.code in (124, 137):
        raise TimeoutError(f"node {node}: {argv[0]!r} timed out and was killed")
    if result.code in (126, 127) and result.err.startswith(b"timeout: "):
        raise HostError(
            f"node {node}: cannot run {argv[0]!r}. Check that it is installed on the host"
        )
    code = 128 - result.code if 128 < result.code < 128 + 65 else result.code
    return ExecResult(code=code, out=result.out, err=result.err)
