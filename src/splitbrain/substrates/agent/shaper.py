"""Decides when each packet of a directed link may pass, and what happens to it.

- **loss**: the packet is dropped, and uses no bandwidth.
- **rate**: packets pass one after another, each taking size / rate.  A packet that would wait
  longer than half a second is lost, as in a router with a full queue.
- **delay** and **jitter**: then it waits for the delay, plus a uniform random time up to the
  jitter.  Packets keep their order.  (netem reorders packets by jitter; TCP mistakes that for loss
  and becomes very slow, which would be another fault.)
- **reorder**: the packet waits until the next packet of its flow (addresses, protocol, ports) has
  passed, at most 200 ms.
- **duplicate**: a copy follows at once.
- **corrupt**: one bit of its payload is flipped (or of its checksum, if it has no payload).  The
  checksum is not corrected, so the receiver's kernel drops the packet.

Every packet uses the same number of random draws, whatever the faults.  So the fate of the n-th packet
of a link depends only on the seed, the link and n.

    >>> link = ShapedLink(LinkShape(delay_ns=50_000_000), "seed 7 to 10.0.0.2")
    >>> link.next_fate(1000, 1500).at_ns
    50001000

A ``Shaper`` delays the packets of the queue.  A packet waits in one of two ways:

- In the kernel, without a verdict, until it passes the rules again with our mark.
- An outgoing TCP packet is dropped at once, kept here, and later sent through a raw socket.  The
  reason is that the kernel limits the packets of a connection that are queued.  With a delay of 50
  ms only a few of them would pass every 50 ms, so the link would be slow, not only late.

Copies for duplication also go through the raw socket, those of incoming packets through the
loopback.  A copy that is larger than the link's packet size cannot be sent, and is left out.
"""

from __future__ import annotations

import os
import random
import socket
import struct
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from .arguments import Refused
from .firewall import MARK, QUEUE
from .loop import Loop, Timer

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


HELD_BACK_NS = 200_000_000
"""How long a packet that is to be reordered waits for another one of its flow."""
_BACKLOG_NS = 500_000_000
_TCP, _UDP = 6, 17

_CHECKSUM_OFFSET = {_TCP: 16, _UDP: 6}
LinkKey = tuple[int, str]
"""A hook (``INPUT`` or ``OUTPUT``) and the address of the other node."""
_WAITING_MAX = 4096
_DRAIN_MAX = 1000
_SO_SNDBUFFORCE = 32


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
    """One of the kernel's packet queues (nfnetlink_queue), bound over a netlink socket.

    Without the flag NFQA_CFG_F_GSO the kernel splits packets as a network card would, and completes
    every checksum. Packets without a verdict are dropped when the socket closes.

    Message formats: Linux's include/uapi/linux/netfilter/nfnetlink_queue.h.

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


class LinkShape(NamedTuple):
    """The faults of one directed link; see ``contracts.fault.Shape``."""

    delay_ns: int = 0
    jitter_ns: int = 0
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    corrupt: float = 0.0
    bits_per_s: float = 0.0


class Fate(NamedTuple):
    """What happens to a packet that is not lost.

    Attributes:
        at_ns: when it may pass.
        copy: a copy follows it.
        held_back: it passes only after the next of its flow, or ``HELD_BACK_NS`` after ``at_ns``.
        flip: which bit is flipped, as a fraction of all bits; None for none.
    """

    at_ns: int
    copy: bool
    held_back: bool
    flip: float | None


class ShapedLink:
    """One directed link: its faults, and when the next packet may pass."""

    def __init__(self, shape: LinkShape, seed: str) -> None:
        self.shape = shape
        self._draw = random.Random(seed).random
        self._free_ns = 0
        self._last_ns = 0

    def next_fate(self, now_ns: int, size: int) -> Fate | None:
        """The fate of the next packet, of ``size`` bytes; None if it is lost."""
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
    """The offset of an IPv4 packet's transport header, and the transport protocol."""
    return (packet[0] & 15) * 4, packet[9]


def flow_of(packet: bytes) -> bytes:
    """Identifies the flow of an IPv4 packet."""
    offset, protocol = _transport(packet)
    ports = packet[offset : offset + 4] if protocol in _CHECKSUM_OFFSET else b""
    return packet[9:10] + packet[12:20] + ports


def flip_bit(packet: bytes, position: float) -> bytes:
    """The IPv4 packet with one bit flipped, so that its transport checksum is wrong."""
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
    """A waiting packet.

    Attributes:
        number: counts the packets of its link.
        raw: it waits here, not in the kernel, and will leave through the raw socket.
        data: its bytes, if they were changed.
    """

    number: int
    packet: Packet
    raw: bool
    data: bytes | None
    copy: bool
    flow: bytes


class _LinkBuffer:
    """One directed link, with its waiting packets."""

    def __init__(self, link: ShapedLink) -> None:
        self.link = link
        self.packet_count = 0
        self.waiting: dict[int, tuple[_WaitingPacket, Timer]] = {}
        self.held_by_flow: dict[bytes, list[int]] = {}
        """Numbers of packets held back, by flow."""
        self.held_count = 0


class Shaper:
    """The packet queue and the shaped links of this network namespace."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._buffers: dict[LinkKey, _LinkBuffer] = {}
        self._queue: Queue | None = None
        self._raw_socket: socket.socket | None = None

    def open(self) -> None:
        """Bind the queue, unless it is bound; call this before the rules that use it.

        Raises:
            Refused: that failed.
        """
        if self._queue is not None:
            return
        self._queue = Queue(QUEUE)
        self._raw_socket = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
        self._raw_socket.setblocking(False)
        self._raw_socket.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
        self._raw_socket.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, 8 << 20)
        self._loop.watch(self._queue, self._readable)

    def apply(self, shapes: Mapping[LinkKey, LinkShape], seed: int) -> None:
        """Set the faults of all links; call ``open`` before.

        Links that keep faults continue their sequence of random numbers.  Packets on links without
        faults pass at once.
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
        """Let waiting packets pass, and unbind the queue; call this after the rules are gone."""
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
        # A packet that is due at once must not overtake those whose timers are late.
        must_wait = at_ns > now_ns or len(buffer.waiting) > buffer.held_count
        raw = must_wait and packet.hook == OUTPUT and packet.data[9] == _TCP
        flow = flow_of(packet.data)
        item = _WaitingPacket(number, packet, raw, data, fate.copy, flow)
        if not must_wait:
            self._send(buffer, item)
            return
        if raw:
            self._queue.drop(packet)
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
        except OSError:  # the link is cut, or the packet too large: lost
            return
