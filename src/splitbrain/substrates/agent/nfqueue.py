"""The kernel's packet queue (nfnetlink_queue), over a netlink socket.

Without the flag NFQA_CFG_F_GSO the kernel splits packets as a network card would, and completes
every checksum. Packets without a verdict are dropped when the socket closes.

Message formats: Linux's include/uapi/linux/netfilter/nfnetlink_queue.h.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from typing import NamedTuple

from .arguments import Refused

_NF_DROP = 0
_NF_REPEAT = 4
INPUT, OUTPUT = 1, 3
"""Hooks of the kernel."""

_NETLINK_NETFILTER = 12
_SUBSYSTEM = 3 << 8
_MSG_PACKET, _MSG_VERDICT, _MSG_CONFIG = _SUBSYSTEM | 0, _SUBSYSTEM | 1, _SUBSYSTEM | 2
_NLMSG_ERROR = 2
_NLM_F_REQUEST, _NLM_F_ACK = 1, 4
_SO_RCVBUFFORCE = 33
_BUFFER_BYTES = 16 << 20
_QUEUE_LENGTH_MAX = 16_384
_COPY_PACKET = 2
_COPY_RANGE = 0xFFFF
_CFG_CMD_BIND = 1

_NLMSGHDR = struct.Struct("=IHHII")
_NFGENMSG = struct.Struct("!BBH")
_NLATTR = struct.Struct("=HH")
_PACKET_HDR = struct.Struct("!IHB")
_NFQA_PACKET_HDR, _NFQA_MARK, _NFQA_PAYLOAD = 1, 3, 10
_NFQA_CFG_CMD, _NFQA_CFG_PARAMS, _NFQA_CFG_QUEUE_MAXLEN = 1, 2, 3
_NFQA_VERDICT_HDR = 2
_BATCH = 64


class Packet(NamedTuple):
    """A packet that waits for its verdict.

    Attributes:
        number: its id in the kernel.
        hook: ``INPUT`` or ``OUTPUT``.
        data: from its IPv4 header on.
    """

    number: int
    hook: int
    data: bytes


def _attribute(kind: int, data: bytes) -> bytes:
    padding = -len(data) % 4
    return _NLATTR.pack(_NLATTR.size + len(data), kind) + data + bytes(padding)


def _message(kind: int, queue: int, body: bytes, *, flags: int, sequence: int = 0) -> bytes:
    nfgenmsg = _NFGENMSG.pack(socket.AF_UNSPEC, 0, queue)
    length = _NLMSGHDR.size + len(nfgenmsg) + len(body)
    return _NLMSGHDR.pack(length, kind, _NLM_F_REQUEST | flags, sequence, 0) + nfgenmsg + body


class Queue:
    """One bound queue.

    Raises:
        Refused: the kernel has no such queues, or another process has bound this one.
    """

    def __init__(self, number: int) -> None:
        self._number = number
        self._buffer = bytearray(1 << 17)
        self.overruns = 0
        try:
            self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
        except OSError as error:
            raise Refused(f"the kernel has no nfnetlink: {error.strerror}") from None
        try:
            self._socket.settimeout(2.0)
            self._configure(_attribute(_NFQA_CFG_CMD, struct.pack("!BBH", _CFG_CMD_BIND, 0, 0)))
            self._configure(
                _attribute(_NFQA_CFG_PARAMS, struct.pack("!IB", _COPY_RANGE, _COPY_PACKET))
                + _attribute(_NFQA_CFG_QUEUE_MAXLEN, struct.pack("!I", _QUEUE_LENGTH_MAX))
            )
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
            self._socket.setblocking(False)
        except OSError as error:
            self._socket.close()
            raise Refused(f"packet queue {number} cannot be bound: {error.strerror}") from None

    def _configure(self, attributes: bytes) -> None:
        self._socket.send(_message(_MSG_CONFIG, self._number, attributes, flags=_NLM_F_ACK))
        reply = self._socket.recv(4096)
        _, kind, _, _, _ = _NLMSGHDR.unpack_from(reply)
        (code,) = struct.unpack_from("=i", reply, _NLMSGHDR.size)
        if kind != _NLMSG_ERROR or code:
            raise OSError(-code, os.strerror(-code))

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def packets(self) -> Iterator[Packet]:
        """Some of the packets that are there now."""
        view = memoryview(self._buffer)
        for _ in range(_BATCH):
            try:
                count = self._socket.recv_into(self._buffer)
            except BlockingIOError:
                return
            except OSError:  # the buffer was full, and the kernel dropped packets
                self.overruns += 1
                continue
            packet = _parse(view[:count])
            if packet is not None:
                yield packet

    def drop(self, packet: Packet) -> None:
        self._send_verdict(packet.number, _NF_DROP, b"")

    def let_pass(self, packet: Packet, mark: int, data: bytes | None = None) -> None:
        """Let it pass the rules again with this mark; ``data`` replaces its bytes."""
        attributes = _attribute(_NFQA_MARK, struct.pack("!I", mark))
        if data is not None:
            attributes += _attribute(_NFQA_PAYLOAD, data)
        self._send_verdict(packet.number, _NF_REPEAT, attributes)

    def _send_verdict(self, packet_id: int, verdict: int, attributes: bytes) -> None:
        body = (
            _attribute(_NFQA_VERDICT_HDR, struct.pack("!II", verdict, packet_id)) + attributes
        )
        try:
            self._socket.send(_message(_MSG_VERDICT, self._number, body, flags=0))
        except OSError:  # the packet is gone with its device
            return


def _parse(view: memoryview) -> Packet | None:
    length, message_type, _, _, _ = _NLMSGHDR.unpack_from(view)
    if message_type != _MSG_PACKET:
        return None
    offset, header, payload = _NLMSGHDR.size + _NFGENMSG.size, None, b""
    while offset + _NLATTR.size <= length:
        size, attribute_type = _NLATTR.unpack_from(view, offset)
        if attribute_type == _NFQA_PACKET_HDR:
            header = _PACKET_HDR.unpack_from(view, offset + _NLATTR.size)
        elif attribute_type == _NFQA_PAYLOAD:
            payload = bytes(view[offset + _NLATTR.size : offset + size])
        offset += (size + 3) & ~3
    if header is None or len(payload) < 20:
        return None
    return Packet(header[0], header[2], payload)
