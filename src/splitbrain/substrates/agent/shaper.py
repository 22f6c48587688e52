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

import random
import socket
from collections.abc import Mapping
from typing import NamedTuple

from .firewall import MARK, QUEUE
from .loop import Loop, Timer
from .nfqueue import OUTPUT, Packet, Queue

HELD_BACK_NS = 200_000_000
"""How long a packet that is to be reordered waits for another one of its flow."""

_BACKLOG_NS = 500_000_000
_TCP, _UDP = 6, 17
_CHECKSUM_OFFSET = {_TCP: 16, _UDP: 6}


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


LinkKey = tuple[int, str]
"""A hook (``nfqueue.INPUT`` or ``OUTPUT``) and the address of the other node."""

_WAITING_MAX = 4096
_DRAIN_MAX = 1000
_SO_SNDBUFFORCE = 32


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
