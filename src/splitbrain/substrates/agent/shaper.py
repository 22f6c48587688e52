"""Traffic shaping, which decides whether and when each packet on a directed link is delivered.

- **loss**: The packet is dropped and uses no bandwidth.
- **rate**: Packets are sent one at a time, each taking size / rate. A packet that would wait longer
  than half a second is dropped, as in a router with a full queue.
- **delay** and **jitter**: The packet then waits for the delay, plus a uniformly random time up to
  the jitter. Packets stay in order. (netem's jitter reorders packets, which TCP mistakes for loss.
  The resulting slowdown would amount to a different fault.)
- **reorder**: The packet is held for up to 200 ms, until the next packet of its flow (same
  addresses, protocol and ports) has been sent.
- **duplicate**: A copy is sent immediately after the packet.
- **corrupt**: One bit is flipped in the payload, or in the checksum if there is no payload. The
  checksum is not recomputed, so the receiver's kernel drops the packet.

Every packet consumes the same number of random draws, whichever faults are active. The fate of the
nth packet on a link therefore depends only on the seed, the link and n.

    >>> link = ShapedLink(LinkShape(delay_ns=50_000_000), "seed 7 to 10.0.0.2")
    >>> link.next_fate(1000, 1500).at_ns
    50001000

``Shaper`` delays a queued packet in one of two ways:

- Most packets stay in the kernel without a verdict. When they are due, they are marked and sent
  through the rules again.
- An outgoing TCP packet is dropped from the queue immediately, kept in this process, and later sent
  through a raw socket. This is necessary because the kernel limits the number of queued packets per
  connection. With a 50 ms delay, only a few packets would get through every 50 ms, so the fault
  would reduce bandwidth as well as add latency.

Duplicates are also sent through the raw socket, over the loopback interface in the case of incoming
packets. A duplicate that exceeds the link's MTU cannot be sent and is skipped.
"""

from __future__ import annotations

import os
import random
import socket
import struct
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from .arguments import Rejected
from .firewall import MARK, QUEUE
from .loop import Loop, Timer

_NF_DROP = 0
_NF_REPEAT = 4
INPUT, OUTPUT = 1, 3
"""The kernel's netfilter hook numbers."""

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


HELD_BACK_NS = 200_000_000
"""How long a reordered packet waits for a later packet in its flow."""
_BACKLOG_NS = 500_000_000
_TCP, _UDP = 6, 17

_CHECKSUM_OFFSET = {_TCP: 16, _UDP: 6}
LinkKey = tuple[int, str]
"""A hook (``INPUT`` or ``OUTPUT``) and the address of the other node."""
_WAITING_MAX = 4096
_DRAIN_MAX = 1000
_SO_SNDBUFFORCE = 32


class Packet(NamedTuple):
    """A queued packet that is waiting for a verdict.

    Attributes:
        number: the kernel's ID for the packet.
        hook: ``INPUT`` or ``OUTPUT``.
        data: the packet's bytes, starting with the IPv4 header.
    """

    number: int
    hook: int
    data: bytes


def _enlarge_buffer(sock: socket.socket, forced: int, limited: int, size: int) -> None:
    """Set a buffer's size. In a user namespace, net.core.rmem_max and wmem_max limit it."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, forced, size)
    except PermissionError:
        sock.setsockopt(socket.SOL_SOCKET, limited, size)


def _attribute(kind: int, data: bytes) -> bytes:
    padding = -len(data) % 4
    return _NLATTR.pack(_NLATTR.size + len(data), kind) + data + bytes(padding)


def _message(kind: int, queue: int, body: bytes, *, flags: int, sequence: int = 0) -> bytes:
    nfgenmsg = _NFGENMSG.pack(socket.AF_UNSPEC, 0, queue)
    length = _NLMSGHDR.size + len(nfgenmsg) + len(body)
    return _NLMSGHDR.pack(length, kind, _NLM_F_REQUEST | flags, sequence, 0) + nfgenmsg + body


class Queue:
    """A kernel packet queue (nfnetlink_queue), bound over a netlink socket.

    NFQA_CFG_F_GSO is not set, so the kernel segments packets as a network card would and computes
    every checksum. Packets without a verdict are dropped when the socket closes.

    The message formats are defined in Linux's include/uapi/linux/netfilter/nfnetlink_queue.h.

    Raises:
        Rejected: the kernel does not support packet queues, or another process has bound this queue.
    """

    def __init__(self, number: int) -> None:
        self._number = number
        self._buffer = bytearray(1 << 17)
        self.overruns = 0
        try:
            self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
        except OSError as error:
            raise Rejected(f"the kernel does not support nfnetlink: {error.strerror}") from None
        try:
            self._socket.settimeout(2.0)
            self._configure(_attribute(_NFQA_CFG_CMD, struct.pack("!BBH", _CFG_CMD_BIND, 0, 0)))
            self._configure(
                _attribute(_NFQA_CFG_PARAMS, struct.pack("!IB", _COPY_RANGE, _COPY_PACKET))
                + _attribute(_NFQA_CFG_QUEUE_MAXLEN, struct.pack("!I", _QUEUE_LENGTH_MAX))
            )
            _enlarge_buffer(self._socket, _SO_RCVBUFFORCE, socket.SO_RCVBUF, _BUFFER_BYTES)
            self._socket.setblocking(False)
        except OSError as error:
            self._socket.close()
            raise Rejected(f"cannot bind packet queue {number}: {error.strerror}") from None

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
        """Yield a batch of the packets that are currently queued."""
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
        """Mark the packet and send it through the rules again. ``data`` replaces its contents."""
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
        except OSError:  # the packet was discarded along with its device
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


class LinkShape(NamedTuple):
    """The faults on one directed link. See ``contracts.fault.Shape``."""

    delay_ns: int = 0
    jitter_ns: int = 0
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    corrupt: float = 0.0
    bits_per_s: float = 0.0


class Fate(NamedTuple):
    """What happens to a packet that is not dropped.

    Attributes:
        at_ns: the earliest time at which the packet is sent.
        copy: whether a duplicate follows it.
        held_back: whether it is held until the next packet in its flow has been sent, for at most
            ``HELD_BACK_NS`` after ``at_ns``.
        flip: the position of the bit to flip, as a fraction of all bits, or None.
    """

    at_ns: int
    copy: bool
    held_back: bool
    flip: float | None


class ShapedLink:
    """A directed link with its faults and its timing state."""

    def __init__(self, shape: LinkShape, seed: str) -> None:
        self.shape = shape
        self._draw = random.Random(seed).random
        self._free_ns = 0
        self._last_ns = 0

    def next_fate(self, now_ns: int, size: int) -> Fate | None:
        """Return the fate of the next packet, which has ``size`` bytes, or None to drop it."""
        shape, draw = self.shape, self._draw
        loss, jitter, copy, reorder, flip, bit = draw(), draw(), draw(), draw(), draw(), draw()
        if loss < shape.loss:
            return None
        at_ns = now_ns
        if shape.bits_per_s > 0:
            start_ns = max(now_ns, self._free_ns)
            if start_ns - now_ns > _BACKLOG_NS:
                return None
            at_ns = self._free_ns = start_ns + int(size * 8e9 / shape.bits_per_s)
        at_ns += shape.delay_ns + int(jitter * shape.jitter_ns)
        at_ns = self._last_ns = max(at_ns, self._last_ns)
        return Fate(
            at_ns=at_ns,
            copy=copy < shape.duplicate,
            held_back=reorder < shape.reorder,
            flip=bit if flip < shape.corrupt else None,
        )


def _transport(packet: bytes) -> tuple[int, int]:
    """Return the offset of an IPv4 packet's transport header, and the transport protocol."""
    return (packet[0] & 15) * 4, packet[9]


def flow_of(packet: bytes) -> bytes:
    """Return a key that identifies an IPv4 packet's flow."""
    offset, protocol = _transport(packet)
    ports = packet[offset : offset + 4] if protocol in _CHECKSUM_OFFSET else b""
    return packet[9:10] + packet[12:20] + ports


def flip_bit(packet: bytes, position: float) -> bytes:
    """Flip one bit of an IPv4 packet, so that its transport checksum is wrong."""
    offset, protocol = _transport(packet)
    header_bytes = (packet[offset + 12] >> 4) * 4 if protocol == _TCP else 8
    low, high = offset + header_bytes, len(packet)
    if low >= high:
        low = min(offset + _CHECKSUM_OFFSET.get(protocol, 2), high - 2)
        high = low + 2
    bit = int(position * (high - low) * 8)
    corrupted = bytearray(packet)
    corrupted[low + bit // 8] ^= 1 << bit % 8
    return bytes(corrupted)


class _WaitingPacket(NamedTuple):
    """A delayed packet.

    Attributes:
        number: the packet's sequence number on its link.
        raw: whether the packet is held in this process and will be sent through the raw socket.
        data: the modified contents, or None if the packet is unchanged.
    """

    number: int
    packet: Packet
    raw: bool
    data: bytes | None
    copy: bool
    flow: bytes


class _LinkBuffer:
    """A directed link and its delayed packets."""

    def __init__(self, link: ShapedLink) -> None:
        self.link = link
        self.packet_count = 0
        self.waiting: dict[int, tuple[_WaitingPacket, Timer]] = {}
        self.held_by_flow: dict[bytes, list[int]] = {}
        """The numbers of the packets held back for reordering, by flow."""
        self.held_count = 0


class Shaper:
    """The packet queue and the shaped links of this network namespace."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._buffers: dict[LinkKey, _LinkBuffer] = {}
        self._queue: Queue | None = None
        self._raw_socket: socket.socket | None = None

    def open(self) -> None:
        """Bind the queue if necessary. Call this before adding rules that use it.

        Raises:
            Rejected: the queue cannot be bound.
        """
        if self._queue is not None:
            return
        self._queue = Queue(QUEUE)
        self._raw_socket = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
        self._raw_socket.setblocking(False)
        self._raw_socket.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
        _enlarge_buffer(self._raw_socket, _SO_SNDBUFFORCE, socket.SO_SNDBUF, 8 << 20)
        self._loop.watch(self._queue, self._readable)

    def apply(self, shapes: Mapping[LinkKey, LinkShape], seed: int) -> None:
        """Set the faults for all links. ``open`` must have been called.

        A link that remains shaped continues its random sequence. Packets waiting on a link that is
        no longer shaped are released immediately.
        """
        buffers: dict[LinkKey, _LinkBuffer] = {}
        for key, shape in shapes.items():
            buffer = self._buffers.pop(key, None)
            if buffer is None:
                buffer = _LinkBuffer(ShapedLink(shape, f"{seed} {key[0]} {key[1]}"))
            buffer.link.shape = shape
            buffers[key] = buffer
        for buffer in self._buffers.values():
            for number in sorted(buffer.waiting):
                self._release(buffer, number)
        self._buffers = buffers

    def close(self) -> None:
        """Release waiting packets and unbind the queue. Call this after removing the rules."""
        if self._queue is None or self._raw_socket is None:
            return
        for _ in range(_DRAIN_MAX):
            if not self._read():
                break
        self.apply({}, 0)
        self._loop.unwatch(self._queue)
        self._queue.close()
        self._raw_socket.close()
        self._queue = self._raw_socket = None

    def _readable(self) -> None:
        self._read()

    def _read(self) -> bool:
        assert self._queue is not None
        any_packet = False
        for packet in self._queue.packets():
            peer_ip = packet.data[16:20] if packet.hook == OUTPUT else packet.data[12:16]
            any_packet = True
            buffer = self._buffers.get((packet.hook, socket.inet_ntoa(peer_ip)))
            if buffer is None:
                self._queue.let_pass(packet, MARK)
            else:
                self._handle(buffer, packet)
        return any_packet

    def _handle(self, buffer: _LinkBuffer, packet: Packet) -> None:
        assert self._queue is not None
        now_ns = self._loop.now_ns()
        buffer.packet_count += 1
        number = buffer.packet_count
        fate = buffer.link.next_fate(now_ns, len(packet.data))
        if fate is None or len(buffer.waiting) >= _WAITING_MAX:
            self._queue.drop(packet)
            return
        data = flip_bit(packet.data, fate.flip) if fate.flip is not None else None
        at_ns = fate.at_ns + (HELD_BACK_NS if fate.held_back else 0)
        # A packet that is due now must not overtake earlier packets whose timers are late.
        must_wait = at_ns > now_ns or len(buffer.waiting) > buffer.held_count
        raw = must_wait and packet.hook == OUTPUT and packet.data[9] == _TCP
        if data is not None and os.geteuid() != 0:
            raw = True  # in a user namespace, recent kernels drop a queued packet that was modified
        flow = flow_of(packet.data)
        item = _WaitingPacket(number, packet, raw, data, fate.copy, flow)
        if raw:
            self._queue.drop(packet)
        if not must_wait:
            self._send(buffer, item)
            return
        timer = self._loop.call_at(at_ns, lambda: self._release(buffer, number))
        buffer.waiting[number] = (item, timer)
        if fate.held_back:
            buffer.held_by_flow.setdefault(flow, []).append(number)
            buffer.held_count += 1

    def _release(self, buffer: _LinkBuffer, number: int) -> None:
        item, timer = buffer.waiting.pop(number)
        timer.cancel()
        held = buffer.held_by_flow.get(item.flow)
        if held is not None and number in held:
            held.remove(number)
            buffer.held_count -= 1
            if not held:
                del buffer.held_by_flow[item.flow]
        self._send(buffer, item)

    def _send(self, buffer: _LinkBuffer, item: _WaitingPacket) -> None:
        assert self._queue is not None
        data = item.packet.data if item.data is None else item.data
        if item.raw:
            self._send_raw(data)
        else:
            self._queue.let_pass(item.packet, MARK, item.data)
        if item.copy:
            self._send_raw(data)
        for number in list(buffer.held_by_flow.get(item.flow, ())):
            if number < item.number:
                self._release(buffer, number)

    def _send_raw(self, data: bytes) -> None:
        assert self._raw_socket is not None
        try:
            self._raw_socket.sendto(data, (socket.inet_ntoa(data[16:20]), 0))
        except OSError:  # the link is cut or the packet is too large, so the packet is lost
            return
