"""TCP and UDP between simulated machines, on top of the links of ``SimNet``.

The links lose, duplicate and reorder packets. TCP restores the order, and retransmits with the
back-off of Linux, so a connection stalls during a partition and resumes some time after it.
Acknowledgements are not packets here: a segment counts as acknowledged once it has arrived.

- When a process ends, its connections are closed, and its ports refuse new ones. Closing a
  connection that has unread data resets it.
- A machine without power is silent. Once it is back, it resets the connections that it had.

The sockets themselves are in ``guest.endpoints``.
"""

from __future__ import annotations

import errno
import sys
from collections import deque
from collections.abc import Callable
from socket import SOCK_DGRAM, SOCK_STREAM
from typing import Any, Final

from splitbrain.env.random import Random
from splitbrain.guest.endpoints import ANY, LOOPBACK, WINDOW, Address
from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.substrates.sim.network import Envelope, Link, SimNet

_SEGMENT_BYTES: Final = 1448
_SEGMENTS_PER_READ_MAX: Final = 45
"""Large writes arrive in random multiples of a segment, up to the 64 KiB that Linux merges."""
_WINDOW_UPDATE: Final = WINDOW // 8
_SECOND_NS: Final = 1_000_000_000
_LOOPBACK_NS: Final = 20_000
_RETRY_NS: Final = 200_000_000
_CONNECT_RETRY_NS: Final = 1_000_000_000
_RETRY_MAX_NS: Final = 120_000_000_000
_RETRIES: Final = 15
_CONNECT_RETRIES: Final = 6
_KEEPALIVE_IDLE_MAX_S: Final = 7200
"""The default of Linux. Many libraries enable keepalive with it, and no test idles for so long."""


class Network:
    """The machines of a run.

    Attributes:
        addresses: each machine's IP address, by name.
        port_owners: the node to which each advertised port belongs. Such a port can also be reached
            at 127.0.0.1 from every machine, as it can with ``--on local``.
    """

    def __init__(self, loop: SimLoop, net: SimNet, random: Random) -> None:
        self.loop = loop
        self.net = net
        self.sizes = random.stream("segments")
        self.addresses: dict[str, str] = {}
        self.hosts: dict[str, Host] = {}
        self.port_owners: dict[int, Host] = {}

    def add_host(self, name: str, ip: str) -> Host:
        self.addresses[name] = ip
        host = self.hosts[ip] = Host(self, name, ip)
        return host


class _Segment:
    """``kind`` is ``syn``, ``syn-ack``, ``ack``, ``data``, ``window`` or ``fin``."""

    __slots__ = ("content", "kind", "number", "sent_ns")

    def __init__(self, sent_ns: int, number: int, kind: str, content: Any) -> None:
        self.sent_ns, self.number, self.kind, self.content = sent_ns, number, kind, content


class _Keepalive:
    """A connection's keepalive options, and the number of probes that were ``sent`` in vain."""

    def __init__(self, idle_ns: int, interval_ns: int, probes: int) -> None:
        self.idle_ns, self.interval_ns, self.probes = idle_ns, interval_ns, probes
        self.sent = 0


class _Packet:
    """Something to do on arrival. A link with a rate limit measures its ``repr``."""

    __slots__ = ("argument", "on_arrival", "on_loss", "size")

    def __init__(
        self,
        on_arrival: Callable[[Any], None],
        argument: Any,
        size: int = 0,
        on_loss: Callable[[], None] | None = None,
    ) -> None:
        self.on_arrival, self.argument, self.size = on_arrival, argument, size
        self.on_loss = on_loss

    def __repr__(self) -> str:
        return "." * self.size


class Host:
    """The network stack of one machine.

    Attributes:
        links: the outgoing link to each other machine, by name.
        boots: the number of power losses, each of which erases all connections.
        handlers: the function that handles each of a process's network effects, by name.
    """

    def __init__(self, network: Network, name: str, ip: str) -> None:
        self.network, self.name, self.ip = network, name, ip
        self.links: dict[str, Link] = {}
        self.has_power = True
        self.boots = 0
        self.ends: dict[int, _End] = {}
        self.listening: set[tuple[int, int]] = set()
        self.post: Callable[..., None] = _ignore
        self.last_number = 0
        self._looped: deque[_Packet] = deque()
        self.handlers: dict[str, Callable[..., None]] = {
            "listen": lambda kind, port: self.listening.add((kind, port)),
            "unlisten": lambda kind, port: self.listening.discard((kind, port)),
            "connect": self._connect,
            "send": self._for_open_end(_End.write),
            "read": self._for_open_end(_End.on_read),
            "timers": self._for_open_end(_End.set_timers),
            "shutdown": self._for_open_end(_End.shut_down),
            "close": self._for_open_end(_End.close),
            "datagram": self._send_datagram,
            "refuse": self._refuse_datagram,
        }

    def _for_open_end(self, act: Callable[..., None]) -> Callable[..., None]:
        def handle(number: int, *arguments: Any) -> None:
            if (end := self.ends.get(number)) is not None:
                act(end, *arguments)

        return handle

    def start(self, post: Callable[..., None]) -> None:
        """Deliver events to a new process."""
        self.has_power, self.post = True, post

    def on_process_exit(self) -> None:
        self.post = _ignore
        self.listening.clear()
        for end in tuple(self.ends.values()):
            end.close(False)

    def lose_power(self) -> None:
        self.has_power, self.post = False, _ignore
        self.boots += 1
        self.listening.clear()
        self.ends.clear()

    def transmit(self, target: Host, packet: _Packet) -> None:
        """Send a packet. Call its ``on_loss`` if it may not arrive."""
        if target is self:
            loop = self.network.loop
            self._looped.append(packet)
            loop.post_ns(loop.now_ns + _LOOPBACK_NS, self._receive_locally, None)
            return
        link = self.links[target.name]
        self.network.net.transmit(link, target.receive, packet, 0)
        if packet.on_loss is not None and (link.cuts or link.shape is not None):
            packet.on_loss()

    def _receive_locally(self, _: None) -> None:
        """Deliver the oldest loopback packet. The loop may reorder callbacks of the same instant."""
        packet = self._looped.popleft()
        if self.has_power:
            packet.on_arrival(packet.argument)

    def receive(self, envelope: Envelope) -> None:
        link, _, number, sent_ns, packet = envelope
        if not link.cuts and self.has_power:
            link.count_arrival(number, self.network.loop.now_ns - sent_ns)
            packet.on_arrival(packet.argument)
        elif packet.on_loss is not None:
            packet.on_loss()

    def _route(self, local: Address, peer: Address) -> tuple[Host, Address]:
        """Return the machine that ``peer`` names, and the source address that it will see."""
        network = self.network
        if not peer[0].startswith("127."):
            return network.hosts[peer[0]], (self.ip, local[1])
        target = network.port_owners.get(peer[1], self)
        if target is not self and local[1] not in network.port_owners:
            return target, (self.ip, local[1])
        return target, (LOOPBACK if local[0] == ANY else local[0], local[1])

    def _connect(self, number: int, local: Address, peer: Address) -> None:
        target, source = self._route(local, peer)
        end = self.ends[number] = _End(self, target, number)
        end.connect(peer, source)

    def _send_datagram(self, local: Address, peer: Address, data: bytes) -> None:
        target, source = self._route(local, peer)

        def arrive(_: None) -> None:
            if (SOCK_DGRAM, peer[1]) in target.listening:
                target.post("datagram", peer, source, data)
            else:
                target._send_refusal(self, peer, source)

        self.transmit(target, _Packet(arrive, None, len(data)))

    def _refuse_datagram(self, local: Address, sender: Address) -> None:
        self._send_refusal(self._route(local, sender)[0], local, sender)

    def _send_refusal(self, target: Host, local: Address, sender: Address) -> None:
        refusal = _Packet(lambda _: target.post("unreachable", sender[1], local), None)
        self.transmit(target, refusal)


def _ignore(*_: object) -> None:
    pass


class _End:
    """One end of a connection.

    Attributes:
        number: names this end in effects and events. It is negative for an accepted connection.
        other: the other end, once the first segment has reached a listening socket.
    """

    def __init__(self, host: Host, target: Host, number: int) -> None:
        self.host, self.target, self.number = host, target, number
        self.other: _End | None = None
        self._boot = host.boots
        self._is_connected = self._is_closed = self._is_reset = self._has_sent_fin = False
        self._sent = self._expected = self._retries = 0
        self._unacknowledged: dict[int, _Segment] = {}
        self._early: dict[int, _Segment] = {}
        self._is_retrying = False
        self._addresses: Any = None
        self._unread = self._unreported = 0
        self._heard_ns = self._user_timeout_ns = 0
        self._keepalive: _Keepalive | None = None

    @property
    def _exists(self) -> bool:
        return not self._is_reset and self._boot == self.host.boots

    # --- sending ---

    def connect(self, peer: Address, source: Address) -> None:
        """Send a SYN. It is repeated until the reply arrives, because the listener may die."""
        self.send("syn", (peer, source))
        loop = self.host.network.loop
        loop.post_ns(loop.now_ns + _CONNECT_RETRY_NS, self._check_connected, None)

    def _check_connected(self, _: None) -> None:
        if not self._is_connected and not self._is_retrying:
            self._retry(0)

    def write(self, data: bytes) -> None:
        start, sizes = 0, self.host.network.sizes
        while len(data) - start > _SEGMENT_BYTES:
            count = 1 if sizes.random() < 0.5 else sizes.randint(2, _SEGMENTS_PER_READ_MAX)
            self.send("data", data[start : start + count * _SEGMENT_BYTES])
            start += count * _SEGMENT_BYTES
        if start < len(data):
            self.send("data", data[start:])

    def shut_down(self) -> None:
        if not self._has_sent_fin:
            self._has_sent_fin = True
            self.send("fin", None)

    def close(self, resets: bool) -> None:
        if not self._is_closed:  # otherwise the next process may already use the number
            self._is_closed = True
            del self.host.ends[self.number]
        if self._is_connected and not resets and not self._unread:
            self.shut_down()
            return
        self._is_reset = True
        if self._is_connected and self.other is not None:
            _send_reset(self.other)

    def on_read(self, size: int) -> None:
        self._unread -= size
        self._unreported += size
        if self._unreported >= _WINDOW_UPDATE:
            self.send("window", self._unreported)
            self._unreported = 0

    def send(self, kind: str, content: Any) -> None:
        now_ns = self.host.network.loop.now_ns
        segment = self._unacknowledged[self._sent] = _Segment(now_ns, self._sent, kind, content)
        self._sent += 1
        self._transmit(segment)

    def _transmit(self, segment: _Segment) -> None:
        size = len(segment.content) if segment.kind == "data" else 0
        self.host.transmit(self.target, _Packet(self._arrive, segment, size, self._retry_later))

    def _retry_later(self) -> None:
        if not self._is_retrying:
            self._is_retrying = True
            first_ns = _RETRY_NS if self._is_connected else _CONNECT_RETRY_NS
            loop = self.host.network.loop
            delay_ns = min(first_ns << self._retries, _RETRY_MAX_NS)
            oldest = next(iter(self._unacknowledged), self._sent)
            loop.post_ns(min(loop.now_ns + delay_ns, self._deadline_ns()), self._retry, oldest)

    def _deadline_ns(self) -> int:
        """Return when ``TCP_USER_TIMEOUT`` ends the connection."""
        oldest = next(iter(self._unacknowledged.values()), None)
        if oldest is None or not self._user_timeout_ns:
            return sys.maxsize
        return oldest.sent_ns + self._user_timeout_ns

    def _retry(self, oldest: int) -> None:
        self._is_retrying = False
        if not self._exists or not self._unacknowledged:
            return
        if oldest not in self._unacknowledged:  # the timer restarts for the newer segments
            self._retry_later()
            return
        self._retries += 1
        is_late = self.host.network.loop.now_ns >= self._deadline_ns()
        if is_late or self._retries > (_RETRIES if self._is_connected else _CONNECT_RETRIES):
            self._end(errno.ETIMEDOUT)
            return
        for segment in tuple(self._unacknowledged.values()):
            self._transmit(segment)
        if not self._is_connected:
            self._retry_later()

    # --- keepalive ---

    def set_timers(
        self, keeps_alive: int, idle_s: int, interval_s: int, probes: int, user_timeout_ms: int
    ) -> None:
        self._user_timeout_ns = user_timeout_ms * 1_000_000
        self._keepalive = None
        if keeps_alive and idle_s < _KEEPALIVE_IDLE_MAX_S:
            loop = self.host.network.loop
            self._keepalive = _Keepalive(idle_s * _SECOND_NS, interval_s * _SECOND_NS, probes)
            loop.post_ns(loop.now_ns + idle_s * _SECOND_NS, self._probe, self._keepalive)

    def _probe(self, keepalive: _Keepalive) -> None:
        if keepalive is not self._keepalive or self._is_closed or not self._exists:
            return
        loop = self.host.network.loop
        silence_ns = loop.now_ns - self._heard_ns
        delay_ns = keepalive.idle_ns - silence_ns
        if self._unacknowledged or not self._is_connected:  # retransmission detects a failure
            delay_ns, keepalive.sent = keepalive.idle_ns, 0
        elif delay_ns > 0:
            keepalive.sent = 0
        elif keepalive.sent and (
            silence_ns >= self._user_timeout_ns
            if self._user_timeout_ns
            else keepalive.sent >= keepalive.probes
        ):
            self._end(errno.ETIMEDOUT)
            return
        else:
            delay_ns = keepalive.interval_ns
            keepalive.sent += 1
            self.host.transmit(self.target, _Packet(self._on_probe_arrival, keepalive))
        loop.post_ns(loop.now_ns + delay_ns, self._probe, keepalive)

    def _on_probe_arrival(self, keepalive: _Keepalive) -> None:
        def on_response(_: None) -> None:
            self._heard_ns, keepalive.sent = self.host.network.loop.now_ns, 0

        if self.other is not None and self.other._exists:
            self.target.transmit(self.host, _Packet(on_response, None))
        else:
            _send_reset(self)

    # --- receiving ---

    def _arrive(self, segment: _Segment) -> None:
        """Handle one of this end's segments, which has reached the other machine."""
        if segment.kind == "syn":
            self._on_syn_arrival(segment)
        elif self.other is None or not self.other._exists:
            _send_reset(self)
        elif self._unacknowledged.pop(segment.number, None) is not None:
            self._retries = 0
            self._heard_ns = self.other._heard_ns = self.host.network.loop.now_ns
            self.other._receive(segment)

    def _on_syn_arrival(self, segment: _Segment) -> None:
        target = self.target
        if self._is_connected or (self.other is not None and self.other._exists):
            return  # a duplicate
        if (SOCK_STREAM, segment.content[0][1]) not in target.listening:
            _send_reset(self)
            return
        number = target.last_number = target.last_number - 1
        self.other = target.ends[number] = _End(target, self.host, number)
        self.other.other = self
        self.other._receive(segment)

    def _receive(self, segment: _Segment) -> None:
        self._early[segment.number] = segment
        while self._exists and (due := self._early.pop(self._expected, None)) is not None:
            self._expected += 1
            self._handle(due.kind, due.content)

    def _handle(self, kind: str, content: Any) -> None:
        post = self.host.post
        if self._is_closed:
            if kind == "data":
                self.close(True)
        elif kind == "data":
            self._unread += len(content)
            post("received", self.number, content)
        elif kind == "syn":
            self._addresses = content
            self.send("syn-ack", None)
        elif kind == "syn-ack":
            self._is_connected, self._retries = True, 0
            del self._unacknowledged[0]
            self.send("ack", None)
            post("connected", self.number)
        elif kind == "ack":
            self._is_connected = True
            post("accepted", self.number, *self._addresses)
        elif kind == "window":
            post("credit", self.number, content)
        else:
            post("fin", self.number)

    def on_reset(self, _: None) -> None:
        if self._exists:
            self._end(errno.ECONNRESET if self._is_connected else errno.ECONNREFUSED)

    def _end(self, code: int) -> None:
        self._is_reset = True
        if not self._is_closed:
            del self.host.ends[self.number]
            self.host.post("ended", self.number, code)


def _send_reset(end: _End) -> None:
    """Send a reset to ``end``. If it is lost, ``end`` retransmits and so provokes another one."""
    end.target.transmit(end.host, _Packet(end.on_reset, None, 0, end._retry_later))
