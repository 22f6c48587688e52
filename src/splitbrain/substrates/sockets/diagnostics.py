"""Reads the open TCP connections, and the peers of Unix sockets, through sock_diag(7)."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from splitbrain.substrates.sockets.listeners import host_of

_NETLINK_SOCK_DIAG: Final = 4
_TCPDIAG_GETSOCK: Final = 18
"""Unlike its successor, this request covers IPv4 and IPv6 in one pass over the kernel's table."""
_SOCK_DIAG_BY_FAMILY: Final = 20
_SHOW_PEER, _PEER = 4, 2
_DUMP_REQUEST: Final = 0x301
_ERROR, _DONE = 2, 3
_TIME_WAIT, _CLOSE, _LISTEN = 1 << 6, 1 << 7, 1 << 10
_ALL_STATES: Final = 0xFFF
_OPEN_STATES: Final = _ALL_STATES & ~(_TIME_WAIT | _CLOSE | _LISTEN)
_INFO: Final = 2
_READ_BYTES: Final = 1 << 15

_HEADER: Final = struct.Struct("=IHHII")
_ENDS: Final = struct.Struct(">B3xHH16s16s")
"""The family, the ports and the addresses in ``struct inet_diag_msg``."""
_INODE, _ATTRIBUTES = 84, 88
"""Offsets in a message."""
_DATA_SEGMENTS: Final = 152
"""The offset of the received and the sent segments with data in ``struct tcp_info``."""
_UNIX_SOCKET: Final = struct.Struct("=20xI10xHI")
"""The inode in a message about a Unix socket, and the type and value of its first attribute."""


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


def open_connections(inodes: Collection[int]) -> list[TcpConnection]:
    """Describe those of these sockets that are TCP connections, with their own end as the caller."""
    connections = []
    body = struct.pack("BxxB48xI4x", socket.AF_INET, 1 << (_INFO - 1), _OPEN_STATES)
    for message in _messages(_request(_TCPDIAG_GETSOCK, body)):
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
