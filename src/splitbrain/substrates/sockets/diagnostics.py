"""Reads the TCP connections to given ports, and the peers of Unix sockets, through sock_diag(7).

A dump shows the open connections. The kernel also announces each socket that it destroys, however
briefly it existed and however it was closed, but no longer with its inode.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import os
import socket
import struct
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final, NamedTuple

from splitbrain.substrates.sockets.listeners import host_of

_NETLINK_SOCK_DIAG: Final = 4
_TCPDIAG_GETSOCK: Final = 18
"""Unlike its successor, this request covers IPv4 and IPv6 in one pass over the kernel's table."""
_SOCK_DIAG_BY_FAMILY: Final = 20
_SHOW_PEER, _PEER = 4, 2
_DUMP_REQUEST: Final = 0x301
_ERROR, _DONE = 2, 3
_DESTROYED_TCP_GROUPS: Final = 0b0101
_TIME_WAIT, _CLOSE, _CLOSE_WAIT, _LAST_ACK, _LISTEN = (1 << state for state in range(6, 11))
_ALL_STATES: Final = 0xFFF
_OPEN_STATES: Final = _ALL_STATES & ~(_TIME_WAIT | _CLOSE | _LISTEN)
_BYTECODE, _INFO = 1, 2
_JUMP, _SOURCE_PORT_IS, _DESTINATION_PORT_IS = 1, 11, 12
_SO_ATTACH_FILTER: Final = 26
_BUFFER_BYTES: Final = 1 << 22
_READ_BYTES: Final = 1 << 15

_HEADER: Final = struct.Struct("=IHHII")
_ENDS: Final = struct.Struct(">B3xHH16s16s")
"""The family, the ports and the addresses in ``struct inet_diag_msg``."""
_OWN_PORT, _REMOTE_PORT, _INODE, _ATTRIBUTES = 20, 22, 84, 88
"""Offsets in a message."""
_DATA_SEGMENTS: Final = 152
"""The offset of the received and the sent segments with data in ``struct tcp_info``."""
_UNIX_SOCKET: Final = struct.Struct("=20xI10xHI")
"""The inode in a message about a Unix socket, and the type and value of its first attribute."""

Ends = tuple[int, str, int]
"""The caller's port, and the callee's host and port."""


class TcpConnection(NamedTuple):
    """A TCP connection.

    Attributes:
        inode: that of the caller's socket, or 0 if it is unknown or no process has it open.
        sent: how many segments with data the caller has sent.
    """

    caller_port: int
    host: str
    port: int
    inode: int
    sent: int

    @property
    def ends(self) -> Ends:
        return self.caller_port, self.host, self.port


class Connections:
    """Follows the connections to a set of ports. It requires a running event loop.

    Attributes:
        has_lost_some: whether the kernel has dropped announcements, because they were read too late.

    Raises:
        OSError: from any method, if the kernel has no diagnostics for TCP.
    """

    def __init__(self) -> None:
        self._ports: frozenset[int] = frozenset()
        self._closed: list[bytes] = []
        self.has_lost_some = False
        self._announcements = _netlink()
        try:
            self._announcements.setblocking(False)
            self._announcements.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
            _attach_filter(self._announcements, ())
            self._announcements.bind((0, _DESTROYED_TCP_GROUPS))
        except OSError:
            self._announcements.close()
            raise
        asyncio.get_running_loop().add_reader(self._announcements, self._receive)

    def follow(self, ports: Collection[int]) -> None:
        if self._ports != frozenset(ports):
            self._ports = frozenset(ports)
            _attach_filter(self._announcements, self._ports)

    def open_now(self) -> list[TcpConnection]:
        conditions = [(_DESTINATION_PORT_IS, port) for port in self._ports]
        return list(_parse(_dump(_OPEN_STATES, conditions), self._ports))

    def lingering(self) -> Callable[[], set[Ends]]:
        """Find the connections that are closed, but of which one end is still in the kernel's table.

        There can be thousands, so they are parsed only when the result is called.
        """
        ends = (_SOURCE_PORT_IS, _DESTINATION_PORT_IS)
        ports = self._ports
        conditions = [(end, port) for port in ports for end in ends]
        datagrams = _dump(_TIME_WAIT | _CLOSE_WAIT | _LAST_ACK, conditions)
        return lambda: {connection.ends for connection in _parse(datagrams, ports)}

    def take_closed(self) -> list[TcpConnection]:
        """Return the connections that were closed since the previous call. The latest may be late."""
        self._receive()
        closed, self._closed = self._closed, []
        return list(_parse(closed, self._ports))

    def _receive(self) -> None:
        while True:
            try:
                self._closed.append(self._announcements.recv(_READ_BYTES))
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                self.has_lost_some = True

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._announcements)
        self._announcements.close()


def _parse(datagrams: Iterable[bytes], ports: Collection[int]) -> Iterator[TcpConnection]:
    """Either end describes a connection, because the end that resets it loses its address."""
    for message in _messages(datagrams):
        family, own_port, port, own_host, host = _ENDS.unpack_from(message, _HEADER.size)
        size = 4 if family == socket.AF_INET else 16
        received, sent = _data_segments(message)
        if port in ports:
            (inode,) = struct.unpack_from("I", message, _INODE)
            yield TcpConnection(own_port, host_of(host[:size]), port, inode, sent)
        if port and own_port in ports:
            yield TcpConnection(port, host_of(own_host[:size]), own_port, 0, received)


def open_connections(inodes: Collection[int]) -> list[TcpConnection]:
    """Describe those of these sockets that are TCP connections, with their own end as the caller."""
    connections = []
    for message in _messages(_dump(_OPEN_STATES, None)):
        (inode,) = struct.unpack_from("I", message, _INODE)
        if inode in inodes:
            family, own_port, port, _, host = _ENDS.unpack_from(message, _HEADER.size)
            host = host_of(host[: 4 if family == socket.AF_INET else 16])
            _, sent = _data_segments(message)
            connections.append(TcpConnection(own_port, host, port, inode, sent))
    return connections


def unix_peers() -> Iterator[tuple[int, int]]:
    """Yield the inodes of each connected Unix socket and its peer.

    Raises:
        FileNotFoundError: the kernel has no diagnostics for Unix sockets.
    """
    body = struct.pack("B3xI4xI8x", socket.AF_UNIX, _ALL_STATES, _SHOW_PEER)
    for message in _messages(_request(_SOCK_DIAG_BY_FAMILY, body)):
        if len(message) >= _UNIX_SOCKET.size:
            inode, attribute, peer = _UNIX_SOCKET.unpack_from(message)
            if attribute == _PEER:
                yield inode, peer


def _messages(datagrams: Iterable[bytes]) -> Iterator[bytes]:
    for datagram in datagrams:
        start = 0
        while start < len(datagram):
            length, _, _, _, _ = _HEADER.unpack_from(datagram, start)
            yield datagram[start : start + length]
            start += _aligned(length)


def _data_segments(message: bytes) -> tuple[int, ...]:
    start = _ATTRIBUTES
    while start < len(message):
        length, kind = struct.unpack_from("HH", message, start)
        if kind == _INFO and length >= 4 + _DATA_SEGMENTS + 8:
            return struct.unpack_from("II", message, start + 4 + _DATA_SEGMENTS)
        start += _aligned(length)
    return 0, 0


def _aligned(length: int) -> int:
    return (length + 3) & ~3


def _netlink() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG)


def _dump(states: int, conditions: Collection[tuple[int, int]] | None) -> list[bytes]:
    """Return the datagrams that describe all sockets, or those for which any condition holds."""
    body = struct.pack("BxxB48xI4x", socket.AF_INET, 1 << (_INFO - 1), states)
    if conditions is None:
        return _request(_TCPDIAG_GETSOCK, body)
    # Each operation has two distances: one if it holds, and one if it does not. _JUMP always takes
    # the second. A jump to the end of the code accepts the socket, and one beyond it rejects.
    code = struct.pack("BBH", _JUMP, 4, 8)
    for operation, port in conditions:
        test = struct.pack("BBHxxH", operation, 8, 12, port)
        code = test + struct.pack("BBH", _JUMP, 4, 4 + len(code)) + code
    body += struct.pack("HH", 4 + len(code), _BYTECODE) + code
    return _request(_TCPDIAG_GETSOCK, body)


def _request(kind: int, body: bytes) -> list[bytes]:
    header = _HEADER.pack(_HEADER.size + len(body), kind, _DUMP_REQUEST, 0, 0)
    with _netlink() as kernel:
        kernel.send(header + body)
        return list(_responses(kernel))


def _responses(kernel: socket.socket) -> Iterator[bytes]:
    while True:
        datagram = kernel.recv(_READ_BYTES)
        _, kind, *_ = _HEADER.unpack_from(datagram)
        if kind in (_ERROR, _DONE):
            (status,) = struct.unpack_from("i", datagram, _HEADER.size)
            if status < 0:
                raise OSError(-status, os.strerror(-status))
            return
        yield datagram


def _attach_filter(announcements: socket.socket, ports: Collection[int]) -> None:
    """Let the kernel drop the announcements about other ports, with a program in classic BPF."""
    load_half_word = 0x28
    jump_if_equal = 0x15
    keep_bytes = 0x06
    program = []
    for offset in (_OWN_PORT, _REMOTE_PORT):
        program.append((load_half_word, 0, 0, offset))
        for port in ports:
            program += [(jump_if_equal, 0, 1, port), (keep_bytes, 0, 0, _READ_BYTES)]
    program.append((keep_bytes, 0, 0, 0))
    code = ctypes.create_string_buffer(
        b"".join(struct.pack("HBBI", *instruction) for instruction in program)
    )
    description = struct.pack("HP", len(program), ctypes.addressof(code))
    announcements.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, description)
