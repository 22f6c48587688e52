"""Runs a program that can connect only to a copy of a Compose project.

Usage: ``python -IS confinement.py POLICY PROGRAM...``, where POLICY is a ``Policy`` in JSON.

A seccomp filter holds each system call that names a destination, until this process has decided.
The call then continues, is refused, or is led from a published port to the copy's container. Unlike
a network namespace, this needs no privileges, and the program keeps this machine's address, on which
the faults of client links depend. It prevents accidents, but is no sandbox for a hostile program.

Unlike ``sockets.interception``, it does not attach with ptrace, which would affect all of a client's
blocking calls. A signal can interrupt only a held call, which has then sent nothing.

This file starts for every client, so it imports only a few modules of the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import json
import os
import queue
import signal
import socket
import struct
import sys
import threading
from collections.abc import Iterator, Sequence

_ARCHITECTURES = {
    "x86_64": (0xC000003E, (317, 42, 44, 46, 307, 50)),
    "aarch64": (0xC00000B7, (277, 203, 206, 211, 269, 201)),
}
_ARCHITECTURE, (_SECCOMP, _CONNECT, _SENDTO, _SENDMSG, _SENDMMSG, _LISTEN) = _ARCHITECTURES.get(
    os.uname().machine, (0, (-1,) * 6)
)
_IO_URING_SETUP, _PIDFD_OPEN, _PIDFD_GETFD = 425, 434, 438
_PR_SET_NO_NEW_PRIVS, _SET_MODE_FILTER, _SPEC_ALLOW, _NEW_LISTENER = 38, 1, 4, 8
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _NOTIFY, _ERRNO = 0x7FFF0000, 0x7FC00000, 0x00050000
_NUMBER_OFFSET, _ARCHITECTURE_OFFSET, _LAST_ARGUMENT_OFFSET = 0, 4, 56
_RECEIVE, _RESPOND, _CONTINUE = 0xC0502100, 0xC0182101, 1
_NOTIFICATION = struct.Struct("QI4xi12x6Q")
_RESPONSE = struct.Struct("QqiI")
_MESSAGE_NAME = struct.Struct("QI")
_MESSAGE_BYTES, _MESSAGES_MAX, _ADDRESS_BYTES_MAX = 64, 1024, 128
_MAPPED = "::ffff:"
_DNS_PORT = 53
_NOT_STARTED = 127
_LIBC = ctypes.CDLL(None, use_errno=True)

Address = tuple[str, int]
SocketPath = str
"""The absolute path of a Unix socket, or an abstract name that starts with a NUL."""


class Policy:
    """Where a program may connect.

    Args:
        hosts: the IP addresses of the copy's containers.
        proxies: further addresses that lead to the copy, as ``host:port``.
        published: for each published port, its host (or ""), its number, and the address behind it.
        log: the file to which each refused address is appended.
        resolvers: the IP addresses of this machine's DNS servers.
        sockets: the Unix sockets that it may reach, as paths or ``@NAME``.
        system_sockets: the prefixes of the paths of further such sockets.
    """

    def __init__(
        self,
        hosts: list[str],
        proxies: list[str],
        published: list[tuple[str, int, str, int]],
        log: str,
        resolvers: Sequence[str] = (),
        sockets: Sequence[str] = (),
        system_sockets: Sequence[str] = (),
    ) -> None:
        self._resolvers = resolvers
        self._system_sockets = tuple(system_sockets)
        self._sockets: set[object] = set(sockets)
        for path in sockets:
            with contextlib.suppress(OSError):  # it is abstract, or has been removed
                self._sockets.add(_identity(path))
        self._hosts = hosts
        self._proxies = proxies
        self._published = published
        self._log = log
        self._refused: set[str] = set()
        self.own_ports: set[int] = set()
        """The ports at which the program itself listens."""
        self.own_sockets: set[object] = set()
        """The ``_identity`` of each Unix socket at which the program itself listens."""

    def destination(self, address: Address) -> Address | None:
        """Return where a connection to an address leads, or None if it must be refused."""
        host, port = address
        if host in self._hosts or f"{host}:{port}" in self._proxies:
            return address
        is_local = _is_local(host)
        matches = [entry for entry in self._published if entry[1] == port]
        if is_local and matches:
            _, _, container, target = max(matches, key=lambda entry: entry[0] == host)
            return container, target
        is_resolver = port == _DNS_PORT and host in self._resolvers
        return address if is_resolver or (is_local and port in self.own_ports) else None

    def allows_socket(self, path: SocketPath) -> bool:
        """Any other socket may be the original's, or lead to it as Docker's socket does.

        Raises:
            OSError: the file does not exist.
        """
        if _identity(path) in self._sockets | self.own_sockets:
            return True
        return _displayed(path).startswith(self._system_sockets)

    def record_refusal(self, address: Address | SocketPath) -> None:
        if isinstance(address, str):
            text = _displayed(address)
        else:
            host, port = address
            text = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        if text not in self._refused:
            self._refused.add(text)
            with open(self._log, "ab") as log:
                log.write(os.fsencode(f"{text}\n"))


def _identity(path: SocketPath) -> object:
    if path.startswith("\0"):
        return _displayed(path)
    status = os.stat(path)
    return status.st_dev, status.st_ino


def _displayed(path: SocketPath) -> str:
    return path.replace("\0", "@") if path.startswith("\0") else os.path.realpath(path)


def _is_local(host: str) -> bool:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True


class _HeldCall:
    """A system call of the program that waits for ``respond``."""

    def __init__(self, listener: int) -> None:
        notification = bytearray(_NOTIFICATION.size)
        fcntl.ioctl(listener, _RECEIVE, notification)
        self._listener = listener
        self._id, self._thread, self.number, *self._arguments = _NOTIFICATION.unpack(
            notification
        )

    def respond(self, error: int | None) -> None:
        """End the call with an error number or 0, or let the kernel execute it."""
        flags = _CONTINUE if error is None else 0
        with contextlib.suppress(FileNotFoundError):  # a signal has interrupted it
            fcntl.ioctl(
                self._listener, _RESPOND, _RESPONSE.pack(self._id, 0, -(error or 0), flags)
            )

    def open_socket(self) -> socket.socket:
        """Return a duplicate of the call's socket."""
        with open(f"/proc/{self._thread}/status", "rb") as status:
            pid = next(int(line.split()[1]) for line in status if line.startswith(b"Tgid:"))
        process = _syscall(_PIDFD_OPEN, pid, 0)
        try:
            return socket.socket(fileno=_syscall(_PIDFD_GETFD, process, self._arguments[0], 0))
        finally:
            os.close(process)

    def socket_path(self, name: bytes) -> SocketPath:
        """Return the socket that a name denotes in the calling thread."""
        if name.startswith(b"\0"):
            return os.fsdecode(name)
        process = f"/proc/{self._thread}/"
        path = os.fsdecode(name.partition(b"\0")[0])
        if path.startswith("/proc/self/"):
            return process + path.removeprefix("/proc/self/")
        return process + ("root" if path.startswith("/") else "cwd/") + path

    def addresses(self) -> Iterator[Address | SocketPath]:
        """Yield the destinations of the call."""
        for pointer, size in self._names():
            name = self._read(pointer, min(size, _ADDRESS_BYTES_MAX)) if pointer else b""
            family = int.from_bytes(name[:2], sys.byteorder)
            port = int.from_bytes(name[2:4], "big")
            if family == socket.AF_INET:
                yield socket.inet_ntop(family, name[4:8]), port
            elif family == socket.AF_INET6:
                yield socket.inet_ntop(family, name[8:24]).removeprefix(_MAPPED), port
            elif family == socket.AF_UNIX:
                yield self.socket_path(name[2:])

    def _names(self) -> list[tuple[int, int]]:
        _, pointer, size, _, name, name_size = self._arguments
        if self.number == _CONNECT:
            return [(pointer, size)]
        if self.number == _SENDTO:
            return [(name, name_size)]
        count = min(size, _MESSAGES_MAX) if self.number == _SENDMMSG else 1
        headers = range(pointer, pointer + count * _MESSAGE_BYTES, _MESSAGE_BYTES)
        return [_MESSAGE_NAME.unpack(self._read(at, _MESSAGE_NAME.size)) for at in headers]

    def _read(self, pointer: int, size: int) -> bytes:
        with open(f"/proc/{self._thread}/mem", "rb", buffering=0) as memory:
            return os.pread(memory.fileno(), size, pointer)


def _decide(call: _HeldCall, policy: Policy) -> None:
    if call.number == _LISTEN:
        with call.open_socket() as server:
            if server.family in (socket.AF_INET, socket.AF_INET6):
                policy.own_ports.add(server.getsockname()[1])
            elif server.family == socket.AF_UNIX:
                path = call.socket_path(os.fsencode(server.getsockname()))
                with contextlib.suppress(OSError):  # the file has been renamed
                    policy.own_sockets.add(_identity(path))
        return call.respond(None)
    for address in call.addresses():
        if isinstance(address, str):
            if policy.allows_socket(address):
                continue
            policy.record_refusal(address)
            return call.respond(errno.ECONNREFUSED)
        destination = policy.destination(address)
        if destination == address:
            continue
        if call.number == _CONNECT and destination:
            arguments = (call, call.open_socket(), destination)
            return threading.Thread(target=_connect, args=arguments).start()  # it may block
        with call.open_socket() as refused:
            # Resolvers connect datagram sockets only to look up a route.
            if call.number != _CONNECT or refused.type == socket.SOCK_STREAM:
                policy.record_refusal(address)
        return call.respond(errno.ECONNREFUSED)
    return call.respond(None)


def _connect(call: _HeldCall, client: socket.socket, destination: Address) -> None:
    """Connect the program's socket. ``socket.connect`` could wait even if it is non-blocking."""
    host, port = destination
    with client:
        name = struct.pack("H", client.family) + port.to_bytes(2, "big")
        if client.family == socket.AF_INET:
            name += socket.inet_aton(host) + bytes(8)
        else:
            with contextlib.suppress(OSError):  # it is already bound
                client.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            name += bytes(4) + socket.inet_pton(client.family, _MAPPED + host) + bytes(4)
        has_failed = _LIBC.connect(client.fileno(), name, len(name))
        error = ctypes.get_errno() if has_failed else 0
    call.respond(error)


def _supervise(listeners: queue.SimpleQueue[int], policy: Policy) -> None:
    listener = listeners.get()
    while True:
        try:
            call = _HeldCall(listener)
        except (FileNotFoundError, InterruptedError):
            continue
        try:
            _decide(call, policy)
        except (OSError, ValueError, OverflowError, struct.error) as error:
            call.respond(getattr(error, "errno", None) or errno.EINVAL)


def _filter() -> bytes:
    """Hold the calls that name a destination. io_uring and other architectures would avoid that."""

    def instruction(code: int, value: int, if_true: int = 0, if_false: int = 0) -> bytes:
        return struct.pack("HBBI", code, if_true, if_false, value)

    def result_if(value: int, result: int) -> bytes:
        return instruction(_JUMP_IF_EQUAL, value, if_false=1) + instruction(_RETURN, result)

    def result_unless(value: int, result: int) -> bytes:
        return instruction(_JUMP_IF_EQUAL, value, if_true=1) + instruction(_RETURN, result)

    return b"".join(
        [
            instruction(_LOAD, _ARCHITECTURE_OFFSET),
            result_unless(_ARCHITECTURE, _ERRNO | errno.ENOSYS),
            instruction(_LOAD, _NUMBER_OFFSET),
            result_if(_IO_URING_SETUP, _ERRNO | errno.ENOSYS),
            *(result_if(call, _NOTIFY) for call in (_CONNECT, _SENDMSG, _SENDMMSG, _LISTEN)),
            result_unless(_SENDTO, _ALLOW),
            instruction(_LOAD, _LAST_ARGUMENT_OFFSET),
            result_if(0, _ALLOW),
            instruction(_RETURN, _NOTIFY),
        ]
    )


def _install_filter() -> int:
    """Filter this thread and its future children, and return the descriptor of the held calls."""
    code = _filter()
    instructions = ctypes.create_string_buffer(code)
    program = ctypes.create_string_buffer(
        struct.pack("HP", len(code) // 8, ctypes.addressof(instructions))
    )
    arguments = (_SET_MODE_FILTER, _NEW_LISTENER | _SPEC_ALLOW, ctypes.addressof(program))
    try:
        return _syscall(_SECCOMP, *arguments)
    except PermissionError:  # only root may keep the right to gain privileges
        _LIBC.prctl(*map(ctypes.c_ulong, (_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)))
        return _syscall(_SECCOMP, *arguments)


def _syscall(*arguments: int) -> int:
    result: int = _LIBC.syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _main(policy: str, *argv: str) -> int:
    """Run the program, and end as it does."""
    listeners = queue.SimpleQueue[int]()
    arguments = (listeners, Policy(**json.loads(policy)))
    threading.Thread(target=_supervise, args=arguments, daemon=True).start()  # is not filtered
    try:
        listeners.put(_install_filter())
        pid = os.posix_spawnp(
            argv[0], argv, os.environ, setsigdef=(signal.SIGPIPE, signal.SIGXFSZ)
        )
    except OSError as error:
        os.write(2, f"cannot start {argv[0]}: {error.strerror}\n".encode())
        return _NOT_STARTED
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the program may still need its connections
    nothing = os.open(os.devnull, os.O_RDWR)
    for stream in (0, 1):  # so that the caller notices if the program closes a pipe
        os.dup2(nothing, stream)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if code < 0:
        with contextlib.suppress(OSError):  # SIGKILL has no handler
            signal.signal(-code, signal.SIG_DFL)
        signal.raise_signal(-code)
    return code


if __name__ == "__main__":
    os._exit(_main(*sys.argv[1:]))
