"""Replaces ``_socket``: the socket class and name lookup.

The simulated machine has IPv4 only. Its names are ``localhost`` and those of the nodes.
"""

from __future__ import annotations

import _socket
import errno
import operator
import os
from _socket import (
    AF_INET,
    AF_INET6,
    AF_UNIX,
    MSG_DONTWAIT,
    MSG_PEEK,
    MSG_TRUNC,
    MSG_WAITALL,
    SOCK_DGRAM,
    SOCK_STREAM,
)
from collections.abc import Callable, Iterable
from select import POLLOUT
from typing import Any, Final

from splitbrain.guest import endpoints, scheduler, socket_options
from splitbrain.guest.descriptors import close_descriptor, open_descriptor, scatter, table
from splitbrain.guest.endpoints import ANY, LOOPBACK, Address, Datagrams, Endpoint, Stream, host
from splitbrain.guest.patching import os_error, replace_functions, replace_module

_TYPE_MASK: Final = 0xF
_SUPPORTED_FLAGS: Final = (
    MSG_DONTWAIT | MSG_PEEK | MSG_TRUNC | MSG_WAITALL | _socket.MSG_NOSIGNAL | _socket.MSG_MORE
)
_real_getaddrinfo: Final = _socket.getaddrinfo


def _resolve(name: str | bytes | bytearray) -> str:
    if not isinstance(name, str | bytes | bytearray):
        raise TypeError(f"str, bytes or bytearray expected, not {type(name).__name__}")
    text = name if isinstance(name, str) else name.decode()
    if not text:
        return ANY
    if text == "<broadcast>":
        return "255.255.255.255"
    if (known := host.addresses.get(text.lower())) is not None:
        return known
    if text.lower() == "localhost":
        return LOOPBACK
    try:
        return _socket.inet_ntoa(_socket.inet_aton(text))
    except OSError:
        raise _socket.gaierror(_socket.EAI_NONAME, "Name or service not known") from None


def _address(address: Any, call: str) -> Address:
    if not isinstance(address, tuple) or len(address) != 2:
        raise TypeError(f"{call}(): AF_INET address must be a pair (host, port)")
    if not 0 <= operator.index(address[1]) <= 65535:
        raise OverflowError(f"{call}(): port must be 0-65535.")
    return _resolve(address[0]), int(address[1])


def _destination(address: Any, call: str) -> Address:
    ip, port = _address(address, call)
    return LOOPBACK if ip == ANY else ip, port


class Socket:
    """The base class of ``socket.socket``."""

    __slots__ = ("_endpoint", "_family", "_fd", "_proto", "_timeout", "_type")

    def __init__(
        self,
        family: int = -1,
        type: int = -1,  # noqa: A002
        proto: int = -1,
        fileno: int | None = None,
    ) -> None:
        self._fd, is_new = -1, fileno is None
        if fileno is None:
            kind = SOCK_STREAM if type == -1 else type & _TYPE_MASK
            fileno = open_descriptor(_new_endpoint(AF_INET if family == -1 else family, kind))
        endpoint = table.get(fileno)
        if not isinstance(endpoint, Endpoint):
            os.fstat(fileno)
            raise os_error(errno.ENOTSOCK)
        self._fd, self._endpoint = fileno, endpoint
        self._family = AF_UNIX if endpoint.is_pair else AF_INET
        if proto == -1:
            proto = 0 if is_new else socket_options.protocol_of(endpoint)
        self._type, self._proto = int(endpoint.kind), proto
        self._timeout: float | None = None
        if type != -1 and type & _socket.SOCK_NONBLOCK:
            self.settimeout(0)
        elif _socket.getdefaulttimeout() is not None:
            self.settimeout(_socket.getdefaulttimeout())

    family = property(lambda self: self._family)
    type = property(lambda self: self._type)
    proto = property(lambda self: self._proto)
    timeout = property(lambda self: self._timeout)

    def _open(self) -> Any:
        """Return the endpoint, after a preemption point."""
        scheduler.preempt()
        return self._current()

    def _current(self) -> Any:
        if self._fd not in table:
            raise os_error(errno.EBADF)
        return self._endpoint

    def _blocking(self, call: Callable[..., Any], *arguments: Any) -> Any:
        """Make a call. Without a timeout, it continues even if another thread closes the socket."""
        if self._timeout is not None:
            return call(*arguments)
        with self._endpoint:
            return call(*arguments)

    def _timeout_for(self, flags: int) -> float | None:
        if flags & ~_SUPPORTED_FLAGS:
            scheduler.escape(f"passed the unsupported flags {flags:#x} to a socket")
        return 0 if flags & MSG_DONTWAIT and self._timeout is None else self._timeout

    def fileno(self) -> int:
        return self._fd

    def detach(self) -> int:
        fd, self._fd = self._fd, -1
        return fd

    def close(self) -> None:
        fd, self._fd = getattr(self, "_fd", -1), -1
        if fd in table:
            close_descriptor(fd)

    __del__ = close

    def settimeout(self, seconds: float | None) -> None:
        if seconds is not None and not seconds >= 0:
            raise ValueError("Timeout value out of range")
        self._timeout = None if seconds is None else float(seconds)
        self._current().is_blocking = seconds is None

    def gettimeout(self) -> float | None:
        return self._timeout

    def setblocking(self, flag: bool) -> None:
        self.settimeout(None if flag else 0)

    def getblocking(self) -> bool:
        return self._timeout != 0

    def setsockopt(self, level: int, option: int, value: Any, size: int = 0) -> None:
        socket_options.put(
            self._current(), level, option, bytes(size) if value is None else value
        )

    def getsockopt(self, level: int, option: int, size: int = 0) -> int | bytes:
        return socket_options.get(self._current(), level, option, size)

    def getsockname(self) -> Any:
        return self._current().local

    def getpeername(self) -> Any:
        endpoint = self._current()
        if not endpoint.is_connected:
            raise os_error(errno.ENOTCONN)
        return endpoint.peer

    def bind(self, address: Any) -> None:
        self._current().bind(*_address(address, "bind"))

    def _stream(self) -> Stream:
        endpoint = self._open()
        if not isinstance(endpoint, Stream):
            raise os_error(errno.EOPNOTSUPP)
        return endpoint

    def listen(self, backlog: int = 0) -> None:
        self._stream().listen()

    def _accept(self) -> tuple[int, Any]:
        listener = self._stream()
        stream = self._blocking(listener.accept, self._timeout)
        return open_descriptor(stream), stream.peer

    def connect(self, address: Any) -> None:
        self._blocking(self._open().connect, _destination(address, "connect"), self._timeout)

    def connect_ex(self, address: Any) -> int:
        peer = _destination(address, "connect_ex")
        try:
            self._blocking(self._open().connect, peer, self._timeout)
        except OSError as error:
            return error.errno or errno.EAGAIN
        return 0

    def shutdown(self, how: int) -> None:
        if how not in (_socket.SHUT_RD, _socket.SHUT_WR, _socket.SHUT_RDWR):
            raise os_error(errno.EINVAL)
        self._open().shutdown(reading=how != _socket.SHUT_WR, writing=how != _socket.SHUT_RD)

    def _send(self, data: Any, flags: int, address: Any) -> int:
        data = data if type(data) is bytes else bytes(memoryview(data))
        endpoint, timeout = self._open(), self._timeout_for(flags)
        if self._type == SOCK_STREAM:
            if timeout is None:
                with endpoint:
                    return int(endpoint.send(data, None))
            return int(endpoint.send(data, timeout))
        return int(endpoint.send_to(data, address and _destination(address, "sendto")))

    def send(self, data: Any, flags: int = 0) -> int:
        return self._send(data, flags, None)

    def sendall(self, data: Any, flags: int = 0) -> None:
        start_ns = scheduler.state.now_ns
        sent = self._send(data, flags, None)
        rest = memoryview(data).cast("B")[sent:]
        while rest:
            if self._timeout:  # it limits the whole call
                remaining_s = self._timeout - (scheduler.state.now_ns - start_ns) / 1e9
                if remaining_s <= 0:
                    raise TimeoutError("timed out")
                self._current().wait_for(POLLOUT, remaining_s)
            rest = rest[self._send(rest[: endpoints.WINDOW], flags, None) :]

    def sendto(self, data: Any, *flags_and_address: Any) -> int:
        *flags, address = flags_and_address
        return self._send(data, flags[0] if flags else 0, address)

    def sendmsg(
        self, buffers: Iterable[Any], ancdata: Any = (), flags: int = 0, address: Any = None
    ) -> int:
        if ancdata:
            scheduler.escape("sent ancillary data over a socket")
        return self._send(b"".join(buffers), flags, address)

    def _receive(self, size: int, flags: int) -> tuple[bytes, Any]:
        """Return the data and its sender. A datagram is returned whole, even if it is too large."""
        if size < 0:
            raise ValueError("negative buffersize in recv")
        endpoint, timeout = self._open(), self._timeout_for(flags)
        peek = bool(flags & MSG_PEEK)
        if timeout is not None:
            if self._type == SOCK_DGRAM:
                return endpoint.receive_from(timeout, peek=peek)  # type: ignore[no-any-return]
            return endpoint.receive(size, timeout, peek=peek) if size else b"", None
        with endpoint:
            if self._type == SOCK_DGRAM:
                return endpoint.receive_from(None, peek=peek)  # type: ignore[no-any-return]
            if flags & MSG_WAITALL and endpoint.is_blocking:
                return endpoint.receive_all(size, peek=peek), None
            return endpoint.receive(size, None, peek=peek) if size else b"", None

    def recv(self, size: int, flags: int = 0) -> bytes:
        return self._receive(size, flags)[0][:size] if size else b""

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, Any]:
        data, sender = self._receive(size, flags)
        return data[:size], sender

    def recvmsg(self, size: int, ancillary_size: int = 0, flags: int = 0) -> tuple[Any, ...]:
        data, sender = self._receive(size, flags)
        return data[:size], [], MSG_TRUNC if len(data) > size else 0, sender

    def recvmsg_into(
        self, buffers: Iterable[Any], ancillary_size: int = 0, flags: int = 0
    ) -> tuple[Any, ...]:
        views = [_writable(buffer) for buffer in buffers]
        data, *rest = self.recvmsg(sum(map(len, views)), ancillary_size, flags)
        return scatter(data, views), *rest

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, Any]:
        view = _writable(buffer)
        if nbytes > len(view):
            raise ValueError("buffer too small for requested bytes")
        limit = nbytes or len(view)
        data, sender = self._receive(limit, flags)
        size = min(limit, len(data))
        view[:size] = data[:size]
        return len(data) if flags & MSG_TRUNC else size, sender

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        return self.recvfrom_into(buffer, nbytes, flags)[0]


def _writable(buffer: Any) -> memoryview:
    view = memoryview(buffer).cast("B")
    if view.readonly:
        raise TypeError(
            f"a read-write bytes-like object is required, not {type(buffer).__name__}"
        )
    return view


def _new_endpoint(family: int, kind: int) -> Endpoint:
    if family == AF_INET6:
        raise os_error(errno.EAFNOSUPPORT)
    if family != AF_INET or kind not in (SOCK_STREAM, SOCK_DGRAM):
        scheduler.escape("opened a socket that is neither TCP nor UDP")
    return Stream() if kind == SOCK_STREAM else Datagrams()


def _socketpair(family: int = AF_UNIX, kind: int = SOCK_STREAM, proto: int = 0) -> Any:
    if family != AF_UNIX:
        raise os_error(errno.EOPNOTSUPP)
    if kind & _TYPE_MASK != SOCK_STREAM:
        scheduler.escape("opened a pair of datagram sockets")
    first = endpoints.PairEnd()
    ends = first, endpoints.PairEnd(first)
    return tuple(Socket(family, kind, proto, open_descriptor(end)) for end in ends)


def _getaddrinfo(
    host: Any,
    port: Any,
    family: int = 0,
    type: int = 0,  # noqa: A002
    proto: int = 0,
    flags: int = 0,
) -> list[Any]:
    """Resolve the name here, and leave the rest to the C library, which then needs no network."""
    scheduler.preempt()
    is_name = isinstance(host, str | bytes) and ":" not in os.fsdecode(host)
    is_numeric = not is_name or flags & _socket.AI_NUMERICHOST
    numeric = host if is_numeric else _resolve(host or "?")
    flags = flags & ~_socket.AI_ADDRCONFIG | _socket.AI_NUMERICHOST
    family = family or (AF_INET6 if ":" in str(host) else AF_INET)
    return list(_real_getaddrinfo(numeric, port, family, type, proto, flags))


def _host_entry(name: str) -> tuple[str, list[str], list[str]]:
    ip = _resolve(name)
    names = {
        LOOPBACK: "localhost",
        **{node_ip: node for node, node_ip in host.addresses.items()},
    }
    if ip not in names:
        raise _socket.herror(1, "Unknown host")
    return names[ip], [], [ip]


def _host_by_name(name: str) -> tuple[str, list[str], list[str]]:
    return name, [], [_resolve(name)]


def _getnameinfo(address: Address, flags: int) -> tuple[str, str]:
    is_known = address[0] == LOOPBACK or address[0] in host.addresses.values()
    has_name = is_known and not flags & _socket.NI_NUMERICHOST
    return _host_entry(address[0])[0] if has_name else address[0], str(address[1])


def install() -> None:
    functions: dict[str, Any] = {
        "socketpair": _socketpair,
        "getaddrinfo": _getaddrinfo,
        "getnameinfo": _getnameinfo,
        "gethostname": lambda: host.name,
        "gethostbyname": _resolve,
        "gethostbyname_ex": _host_by_name,
        "gethostbyaddr": _host_entry,
        "dup": lambda fd: os.dup(fd),
        "close": lambda fd: os.close(fd),
    }
    module = replace_module(_socket, socket=Socket, SocketType=Socket, has_ipv6=False)
    replace_functions(module, **functions)
