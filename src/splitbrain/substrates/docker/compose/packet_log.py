"""Reads the packets that a firewall's NFLOG rules report. See linux/netfilter/nfnetlink_log.h."""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import os
import socket
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from splitbrain.errors import HostError

GROUP: Final = 1
SOCKET_KIND: Final = (16, 3, 12)
"""AF_NETLINK, SOCK_RAW and NETLINK_NETFILTER."""
RESOLVER: Final = "127.0.0.11"
"""The address of Docker's DNS server."""

_HEADER: Final = struct.Struct("=IHHII")
_ERROR, _PACKET, _CONFIG = 2, 0x400, 0x401
_REQUEST_WITH_ACK: Final = 5
_COMMAND, _MODE, _THRESHOLD, _PAYLOAD = 1, 2, 5, 9
_BIND, _COPY_PACKET, _COPIED_BYTES = 1, 2, 320
_PROTOCOLS: Final = {1: "ICMP", 6: "TCP", 17: "UDP", 58: "ICMP"}
_UDP_AND_DNS_HEADERS: Final = 20
_ATTRIBUTE_HEADER: Final = struct.Struct("=HH")
"""The length, including this header, and the type."""
_READS_MAX: Final = 1000
"""More than the socket's buffer holds. The limit keeps a flood from blocking the event loop."""


class LoggedPacket(NamedTuple):
    """The destination of a packet. A query to Docker's DNS server has a name as its host."""

    protocol: str
    host: str
    port: int = 0


LOST: Final = LoggedPacket("", "")
"""Stands for the packets that did not fit into the socket's buffer."""


def subscription() -> bytes:
    """Return the request that makes the kernel report each packet of ``GROUP`` without delay."""
    body = struct.pack("!BBH", socket.AF_UNSPEC, 0, GROUP)
    for kind, value in (
        (_COMMAND, bytes([_BIND])),
        (_MODE, struct.pack("!IBx", _COPIED_BYTES, _COPY_PACKET)),
        (_THRESHOLD, struct.pack("!I", 1)),
    ):
        body += _ATTRIBUTE_HEADER.pack(_ATTRIBUTE_HEADER.size + len(value), kind)
        body += value.ljust(_aligned(len(value)), b"\0")
    return _HEADER.pack(_HEADER.size + len(body), _CONFIG, _REQUEST_WITH_ACK, 0, 0) + body


class PacketLog:
    """Collects the packets from a socket on which ``subscription`` has been sent."""

    def __init__(self, source: socket.socket) -> None:
        self._socket = source
        self._packets = set[LoggedPacket]()
        source.setblocking(False)
        self._read()
        asyncio.get_running_loop().add_reader(source, self._read)

    def take(self) -> set[LoggedPacket]:
        """Return the packets since the previous call."""
        self._read()
        packets, self._packets = self._packets, set()
        return packets

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        for _ in range(_READS_MAX):
            try:
                self._packets.update(map(_packet, _payloads(self._socket.recv(1 << 16))))
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                self._packets.add(LOST)


def _aligned(length: int) -> int:
    return (length + 3) & ~3


def _payloads(data: bytes) -> Iterator[bytes]:
    while data:
        length, kind, *_ = _HEADER.unpack_from(data)
        body, data = data[_HEADER.size : length], data[_aligned(length) :]
        if kind == _ERROR:
            (status,) = struct.unpack_from("=i", body)  # 0 is an acknowledgement
            if status:
                raise HostError(
                    f"cannot read a container's firewall log: {os.strerror(-status)}"
                )
        if kind != _PACKET:
            continue
        attributes = body[4:]  # after struct nfgenmsg
        while attributes:
            length, kind = _ATTRIBUTE_HEADER.unpack_from(attributes)
            if kind == _PAYLOAD:
                yield attributes[_ATTRIBUTE_HEADER.size : length]
            attributes = attributes[_aligned(length) :]


def _packet(data: bytes) -> LoggedPacket:
    """Read the protocol number and the destination from an IPv4 or IPv6 header."""
    version = data[0] >> 4
    if version == 4:
        header_bytes = 4 * (data[0] & 15)
        number, address, rest = data[9], data[16:20], data[header_bytes:]
    else:
        number, address, rest = data[6], data[24:40], data[40:]
    protocol = _PROTOCOLS.get(number, f"IP protocol {number}")
    host = str(ipaddress.ip_address(address))
    if host == RESOLVER:
        return LoggedPacket("DNS", _queried_name(rest[_UDP_AND_DNS_HEADERS:]))
    port = int.from_bytes(rest[2:4], "big") if protocol in ("TCP", "UDP") else 0
    return LoggedPacket(protocol, host, port)


def _queried_name(question: bytes) -> str:
    labels = []
    while question and question[0] != 0:
        length = question[0]
        label = question[1 : 1 + length].lower()
        labels.append(repr(label)[2:-1])  # with escapes, but without b and the quotes
        question = question[1 + length :]
    return ".".join(labels)
