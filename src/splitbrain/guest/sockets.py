"""Replaces ``_socket``: the socket class and name lookup.

The simulated machine has IPv4 only. Its names are ``localhost`` and those of the nodes.
"""

from __future__ import annotations

import _socket
import errno
import os
import struct
from _socket import (
    AF_INET,
    AF_INET6,
    AF_UNIX,
    MSG_DONTWAIT,
    MSG_PEEK,
    MSG_WAITALL,
    SOCK_DGRAM,
    SOCK_STREAM,
    SOL_SOCKET,
)
from collections.abc import Iterable
from typing import Any, Final

from splitbrain.guest import endpoints, scheduler
from splitbrain.guest.descriptors import close_descriptor, open_descriptor, table
from splitbrain.guest.endpoints import ANY, LOOPBACK, Address, Datagrams, Endpoint, Stream, host
from splitbrain.guest.patching import os_error, replace_functions, replace_module

_TYPE_MASK: Final = 0xF
_SUPPORTED_FLAGS: Final = (
    MSG_DONTWAIT | MSG_PEEK | MSG_WAITALL | _socket.MSG_NOSIGNAL | _socket.MSG_MORE
)
_real_getaddrinfo: Final = _socket.getaddrinfo


def _resolve(name: str | bytes | bytearray) -> str:
    text = name if isinstance(name, str) else name.decode()
    if not text:
        return ANY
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
    if not 0 <= address[1] <= 65535:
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
        self._fd = -1
        if fileno is None:
            kind = SOCK_STREAM if type == -1 else type & _TYPE_MASK
            fileno = open_descriptor(_new_endpoint(AF_INET if family == -1 else family, kind))
        endpoint = table.get(fileno)
        if not isinstance(endpoint, Endpoint):
            os.fstat(fileno)
            raise os_error(errno.ENOTSOCK)
        self._fd, self._endpoint = fileno, endpoint
        self._family = AF_UNIX if endpoint.local == "" else AF_INET
        self._type, self._proto = int(endpoint.kind), max(0, proto)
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
        endpoint = self._current()
        if level == SOL_SOCKET and option in (_socket.SO_RCVTIMEO, _socket.SO_SNDTIMEO):
            scheduler.escape("set SO_RCVTIMEO or SO_SNDTIMEO instead of calling settimeout")
        endpoint.options[level, option] = value if isinstance(value, int) else bytes(value)
        if (level, option) == (SOL_SOCKET, _socket.SO_LINGER):
            is_on, seconds = struct.unpack("ii", value)
            endpoint.resets_on_close = bool(is_on and not seconds)

    def getsockopt(self, level: int, option: int, size: int = 0) -> int | bytes:
        endpoint = self._current()
        value: int | bytes = endpoint.options.get((level, option), 0)
        if level == SOL_SOCKET:
            if option == _socket.SO_ERROR:
                value, endpoint.error = endpoint.error, 0
            elif option == _socket.SO_TYPE:
                value = self._type
            elif option in (_socket.SO_RCVBUF, _socket.SO_SNDBUF):
                value = endpoints.WINDOW // 2
        packed = struct.pack("i", value) if isinstance(value, int) else value
        return packed[:size] if size else int(struct.unpack("i", packed[:4])[0])

    def getsockname(self) -> Any:
        return self._current().local

    def getpeername(self) -> Any:
        endpoint = self._current()
        if endpoint.peer is None or getattr(endpoint, "state", "open") != "open":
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
        stream = self._stream().accept(self._timeout)
        return open_descriptor(stream), stream.peer

    def connect(self, address: Any) -> None:
        self._open().connect(_destination(address, "connect"), self._timeout)

    def connect_ex(self, address: Any) -> int:
        peer = _destination(address, "connect_ex")
        try:
            self._open().connect(peer, self._timeout)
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
            return int(endpoint.send(data, timeout))
        return int(endpoint.send_to(data, address and _destination(address, "sendto")))

    def send(self, data: Any, flags: int = 0) -> int:
        return self._send(data, flags, None)

    def sendall(self, data: Any, flags: int = 0) -> None:
        sent = self._send(data, flags, None)
        rest = memoryview(data).cast("B")[sent:]
        while rest:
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
        if size < 0:
            raise ValueError("negative buffersize in recv")
        endpoint, timeout = self._open(), self._timeout_for(flags)
        peek = bool(flags & MSG_PEEK)
        if self._type == SOCK_DGRAM:
            data, sender = endpoint.receive_from(timeout, peek=peek)
            return data[:size], sender
        data = endpoint.receive(size, timeout, peek=peek) if size else b""
        if flags & MSG_WAITALL and timeout is None and not peek:
            while 0 < len(data) < size and (endpoint.data or not endpoint.is_read_shut):
                data += endpoint.receive(size - len(data), None)
        return data, None

    def recv(self, size: int, flags: int = 0) -> bytes:
        return self._receive(size, flags)[0]

    def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, Any]:
        return self._receive(size, flags)

    def recvmsg(self, size: int, ancillary_size: int = 0, flags: int = 0) -> tuple[Any, ...]:
        data, sender = self._receive(size, flags)
        return data, [], 0, sender

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, Any]:
        view = memoryview(buffer).cast("B")
        if nbytes > len(view):
            raise ValueError("buffer too small for requested bytes")
        data, sender = self._receive(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data), sender

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        return self.recvfrom_into(buffer, nbytes, flags)[0]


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
    return tuple(
        Socket(family, kind, proto, open_descriptor(end)) for end in endpoints.stream_pair()
    )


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
    is_numeric = host is None or flags & _socket.AI_NUMERICHOST or ":" in str(host)
    numeric = host if is_numeric else _resolve(host or "?")
    flags = flags & ~_socket.AI_ADDRCONFIG | _socket.AI_NUMERICHOST
    family = family or (AF_INET6 if ":" in str(host) else AF_INET)
    return list(_real_getaddrinfo(numeric, port, family, type, proto, flags))


def _host_entry(name: str) -> tuple[str, list[str], list[str]]:
    ip = _resolve(name)
    names = {LOOPBACK: "localhost", **{it: node for node, it in host.addresses.items()}}
    if ip not in names:
        raise _socket.herror(1, "Unknown host")
    return names[ip], [], [ip]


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
        "gethostbyname_ex": _host_entry,
        "gethostbyaddr": _host_entry,
        "dup": lambda fd: os.dup(fd),
        "close": lambda fd: os.close(fd),
    }
    module = replace_module(_socket, socket=Socket, SocketType=Socket, has_ipv6=False)
    replace_functions(module, **functions)
