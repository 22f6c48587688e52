"""The kernel's side of simulated sockets: their buffers, states and errors.

Connections themselves live in the simulator (``substrates.sim.python.tcp``), because they outlive a
killed process. This module exchanges effects and events with it. The poll events and error codes
follow Linux.
"""

from __future__ import annotations

import errno
import stat
from _socket import (
    IPPROTO_TCP,
    SO_KEEPALIVE,
    SO_RCVBUF,
    SO_REUSEADDR,
    SO_REUSEPORT,
    SOCK_DGRAM,
    SOCK_STREAM,
    SOL_SOCKET,
    TCP_KEEPCNT,
    TCP_KEEPIDLE,
    TCP_KEEPINTVL,
    TCP_USER_TIMEOUT,
)
from collections import deque
from select import POLLERR, POLLHUP, POLLIN, POLLOUT, POLLRDHUP
from typing import Any, Final

from splitbrain.guest import channel, scheduler
from splitbrain.guest.channel import effects
from splitbrain.guest.descriptors import Description
from splitbrain.guest.patching import os_error

Address = tuple[str, int]

ANY: Final = "0.0.0.0"  # noqa: S104
LOOPBACK: Final = "127.0.0.1"
WINDOW: Final = 256 * 1024
"""The number of bytes that a sender can write before the receiver reads any."""
_SEPARATE_SEGMENT_RATE: Final = 0.25
"""How often consecutive writes to a connection arrive separately instead of together."""
_DATAGRAM_MAX: Final = 65507
BUFFER_BYTES: Final = 212992
"""The default of ``SO_RCVBUF`` and ``SO_SNDBUF``, which limit only received datagrams."""
_DATAGRAM_OVERHEAD: Final = 768
_EPHEMERAL_PORTS: Final = range(32768, 61000)
TIMER_DEFAULTS: Final = {
    (SOL_SOCKET, SO_KEEPALIVE): 0,
    (IPPROTO_TCP, TCP_KEEPIDLE): 7200,
    (IPPROTO_TCP, TCP_KEEPINTVL): 75,
    (IPPROTO_TCP, TCP_KEEPCNT): 9,
    (IPPROTO_TCP, TCP_USER_TIMEOUT): 0,
}
"""The options that determine when a connection to an unresponsive peer times out."""


class _Host:
    """This machine's name and IP address, and the addresses of all hosts by name."""

    name = ""
    ip = LOOPBACK
    last_port = 0

    def __init__(self) -> None:
        self.addresses: dict[str, str] = {}


host: Final = _Host()
_bound: Final[dict[tuple[int, int], dict[Endpoint, None]]] = {}
"""The sockets that use each socket type and port, including accepted connections."""
_receivers: Final[dict[tuple[int, int], list[Any]]] = {}
"""The listening TCP sockets and the bound UDP sockets, by socket type and port."""
_connections: Final[dict[int, Stream]] = {}


class Endpoint(Description):
    """What TCP and UDP sockets have in common.

    Attributes:
        error: the pending error, which the next call reports once.
        options: the values set with ``setsockopt``, by level and option.
    """

    file_type = stat.S_IFSOCK
    kind = 0
    is_pair = False

    def __init__(self) -> None:
        super().__init__()
        self.local: Any = (ANY, 0)
        self.peer: Any = None
        self.error = 0
        self.is_read_shut = self.is_write_shut = False
        self.options: dict[tuple[int, int], Any] = {}

    def raise_pending_error(self) -> None:
        if self.error:
            code, self.error = self.error, 0
            raise os_error(code)

    def bind(self, ip: str, port: int) -> None:
        if ip not in (ANY, host.ip) and not ip.startswith("127."):
            raise os_error(errno.EADDRNOTAVAIL)
        if self.local[1]:
            raise os_error(errno.EINVAL)
        port = port or self._free_port()
        self._check_port(ip, port)
        self.local = ip, port
        _bound.setdefault((self.kind, port), {})[self] = None

    def _check_port(self, ip: str, port: int) -> None:
        """Raise EADDRINUSE unless the options of the port's other users allow sharing it."""
        for other in _bound.get((self.kind, port), ()):
            if other is self or (ip != other.local[0] and ANY not in (ip, other.local[0])):
                continue
            reuses_address, reuses_port = (
                self.options.get((SOL_SOCKET, option))
                and other.options.get((SOL_SOCKET, option))
                for option in (SO_REUSEADDR, SO_REUSEPORT)
            )
            is_listening = isinstance(other, Stream) and other.state == "listening"
            if not reuses_port and (is_listening or not reuses_address):
                raise os_error(errno.EADDRINUSE)

    def _free_port(self) -> int:
        for _ in _EPHEMERAL_PORTS:
            host.last_port = (host.last_port + 1) % len(_EPHEMERAL_PORTS)
            if (self.kind, _EPHEMERAL_PORTS[host.last_port]) not in _bound:
                return _EPHEMERAL_PORTS[host.last_port]
        raise os_error(errno.EADDRNOTAVAIL)

    def _set_peer(self, peer: Address) -> None:
        check_route(peer[0])
        if not self.local[1]:
            self.bind(ANY, 0)
        if self.local[0] == ANY:
            self.local = LOOPBACK if peer[0].startswith("127.") else host.ip, self.local[1]
        self.peer = peer

    def _unbind(self) -> None:
        key = self.kind, self.local[1]
        if self in _bound.get(key, ()):
            del _bound[key][self]
            if not _bound[key]:
                del _bound[key]

    def _start_receiving(self) -> None:
        _receivers.setdefault((self.kind, self.local[1]), []).append(self)
        effects.append(("listen", self.kind, self.local[1]))

    def _stop_receiving(self) -> None:
        key = self.kind, self.local[1]
        _receivers[key].remove(self)
        if not _receivers[key]:
            del _receivers[key]
            effects.append(("unlisten", *key))


def _choose_receiver(candidates: list[Any], ip: str) -> Any:
    """Choose among the sockets that share a port. One that is bound to ``ip`` comes first."""
    if len(candidates) > 1:
        bound_to_ip = [endpoint for endpoint in candidates if endpoint.local[0] == ip]
        if bound_to_ip:
            candidates = bound_to_ip
        return candidates[int(scheduler.random.random() * len(candidates))]
    return candidates[0]


def check_route(ip: str) -> None:
    """Raise ENETUNREACH unless the address belongs to the simulated network."""
    if not ip.startswith("127.") and ip not in host.addresses.values():
        if int(ip.partition(".")[0]) >= 224 or ip.endswith(".255"):
            scheduler.escape(f"used the broadcast or multicast address {ip}")
        raise os_error(errno.ENETUNREACH)


class Stream(Endpoint):
    """A TCP socket.

    Attributes:
        state: ``new``, ``listening``, ``connecting``, ``open`` or ``ended``.
        credit: the number of bytes that can be written without blocking.
    """

    kind = SOCK_STREAM

    def __init__(self) -> None:
        super().__init__()
        self.state = "new"
        self.number = 0
        self.data = bytearray()
        self.backlog: deque[Stream] = deque()
        self.credit = WINDOW
        self.has_fin = self.resets_on_close = False
        self._is_connect_pending = False

    @property
    def is_connected(self) -> bool:
        return self.state == "open" and not (self.has_fin and self.is_write_shut)

    def available(self) -> int:
        return len(self.data)

    def events(self) -> int:
        state = self.state
        if state == "listening":
            return POLLIN if self.backlog else 0
        if state == "connecting":
            return 0
        events = POLLIN if self.data else 0
        if self.credit >= WINDOW // 3 or self.is_write_shut:
            events |= POLLOUT
        if self.is_read_shut:
            events |= POLLIN | POLLRDHUP | (POLLHUP if self.is_write_shut else 0)
        if state != "open":
            events |= POLLHUP
        return events | POLLERR if self.error else events

    def listen(self) -> None:
        if self.state == "new":
            if not self.local[1]:
                self.bind(ANY, 0)
            self._check_port(*self.local)
            self.state = "listening"
            self._start_receiving()
        elif self.state != "listening":
            raise os_error(errno.EINVAL)

    def accept(self, timeout: float | None) -> Stream:
        if self.state == "listening":
            self.wait_for(POLLIN, timeout)
        if self.state != "listening":
            raise os_error(errno.EINVAL)
        return self.backlog.popleft()

    def connect(self, peer: Address, timeout: float | None) -> None:
        """Connect. After a call that did not wait, the next call reports that attempt's result."""
        is_new = not self._is_connect_pending
        if is_new:
            if self.state != "new":
                raise os_error(errno.EISCONN)
            self._set_peer(peer)
            self.state, self.number = "connecting", scheduler.next_number()
            self._is_connect_pending = True
            _connections[self.number] = self
            effects.append(("connect", self.number, self.local, peer))
            self.report_timers()
        if self.state == "connecting":
            try:
                self.wait_for(POLLOUT, timeout if is_new or timeout is None else 0)
            except BlockingIOError:
                raise os_error(errno.EINPROGRESS if is_new else errno.EALREADY) from None
            if (
                timeout is not None
            ):  # Python polls and reads SO_ERROR, so the attempt stays pending
                self.raise_pending_error()
                return
        self._is_connect_pending = False
        if self.state == "ended":
            self.state = "new"
            self.is_read_shut = self.is_write_shut = self.has_fin = False
            self.raise_pending_error()
            raise os_error(errno.ECONNABORTED)

    def report_timers(self) -> None:
        """Send the options in ``TIMER_DEFAULTS`` to the simulator, if the program has set any."""
        if self.number in _connections and not TIMER_DEFAULTS.keys().isdisjoint(self.options):
            values = [
                self.options.get(option, default) for option, default in TIMER_DEFAULTS.items()
            ]
            effects.append(("timers", self.number, *values))

    def receive(self, size: int, timeout: float | None, *, peek: bool = False) -> bytes:
        if self.state == "listening":
            raise os_error(errno.ENOTCONN)
        if not self.data:
            self.wait_for(POLLIN, timeout)
        if not self.data:
            if not self.has_fin:
                self.raise_pending_error()
            if self.state == "new":
                raise os_error(errno.ENOTCONN)
            return b""
        data = bytes(self.data[:size])
        if not peek:
            del self.data[:size]
            self._on_read(len(data))
        return data

    def receive_all(self, size: int, *, peek: bool) -> bytes:
        """Block until ``size`` bytes have arrived, or no more can arrive."""
        if peek:
            scheduler.escape("combined MSG_PEEK with MSG_WAITALL")
        data = self.receive(size, None) if size else b""
        while 0 < len(data) < size:
            try:
                self.wait_for(POLLIN, None)
            except BlockingIOError:
                break
            if not self.data:
                break
            data += self.receive(size - len(data), None)
        return data

    def _on_read(self, size: int) -> None:
        effects.append(("read", self.number, size))

    def add_credit(self, size: int) -> None:
        was_full = self.credit < WINDOW // 3
        self.credit += size
        if was_full:
            self.notify()

    def send(self, data: bytes, timeout: float | None) -> int:
        """Write what fits. Without a timeout, a blocking socket writes everything."""
        sent = 0
        while True:
            if self.state == "connecting" or (self.credit <= 0 and data):
                try:
                    self.wait_for(POLLOUT, timeout)
                except BlockingIOError:
                    if sent:
                        return sent
                    raise
            if self.error or self.state != "open" or self.is_write_shut:
                if sent:
                    return sent
                if not self.is_pair:
                    self.raise_pending_error()
                raise os_error(errno.EPIPE)
            part = data[sent : sent + self.credit]
            sent += len(part)
            self.credit -= len(part)
            self._transmit(part)
            if sent == len(data) or timeout is not None or not self.is_blocking:
                return sent

    def _transmit(self, data: bytes) -> None:
        if (
            effects
            and effects[-1][:2] == ("send", self.number)
            and scheduler.random.random() >= _SEPARATE_SEGMENT_RATE
        ):
            effects[-1] = ("send", self.number, effects[-1][2] + data)
        elif data:
            effects.append(("send", self.number, data))

    def read(self, size: int) -> bytes:
        return self.receive(size, None)

    def write(self, data: bytes) -> int:
        return self.send(data, None)

    def shutdown(self, *, reading: bool, writing: bool) -> None:
        if self.state == "listening":
            if reading:
                self._stop_listening()
            return
        if self.state == "connecting":
            self.abort()
            return
        if not self.is_connected:
            raise os_error(errno.ENOTCONN)
        self.is_read_shut |= reading
        if writing and not self.is_write_shut:
            self.is_write_shut = True
            effects.append(("shutdown", self.number))
        self.notify()

    def _stop_listening(self) -> None:
        self.state = "new"
        self._stop_receiving()
        while self.backlog:
            self.backlog[0].resets_on_close = True
            self.backlog.popleft().close()
        self.notify()

    def close(self) -> None:
        self._unbind()
        if self.state == "listening":
            self._stop_listening()
        elif _connections.pop(self.number, None) is not None:
            effects.append(("close", self.number, self.resets_on_close))

    def abort(self) -> None:
        """Reset the connection at both ends."""
        effects.append(("close", self.number, True))
        self.end(errno.ECONNRESET)

    def end(self, code: int) -> None:
        """End the connection with an error. Data that has already arrived can still be read."""
        _connections.pop(self.number, None)
        if not self.has_fin:
            self.error = code
        elif not self.is_write_shut:
            self.error = errno.EPIPE if code == errno.ECONNRESET else code
        self.state = "ended"
        self.is_read_shut = self.is_write_shut = True
        self.notify()


class PairEnd(Stream):
    """One end of a socket pair. ``twin`` is the other end, until either of them is closed."""

    is_pair = True

    def __init__(self, twin: PairEnd | None = None) -> None:
        super().__init__()
        self.state, self.local, self.peer = "open", "", ""
        self.twin = twin
        if twin is not None:
            twin.twin = self

    def _on_read(self, size: int) -> None:
        if self.twin is not None:
            self.twin.add_credit(size)

    def _transmit(self, data: bytes) -> None:
        scheduler.reject_in_child("wrote to a socket pair")
        if self.twin is not None:
            self.twin.data += data
            self.twin.notify()

    def shutdown(self, *, reading: bool, writing: bool) -> None:
        self.is_read_shut |= reading
        self.is_write_shut |= writing
        self.notify()
        if self.twin is not None:
            self.twin.is_read_shut |= writing
            self.twin.is_write_shut |= reading
            self.twin.notify()

    def close(self) -> None:
        self.shutdown(reading=True, writing=True)
        if self.twin is not None:
            self.twin.error = errno.ECONNRESET if self.data else 0
            self.twin.twin = None
            self.twin = None


class Datagrams(Endpoint):
    """A UDP socket."""

    kind = SOCK_DGRAM

    def __init__(self) -> None:
        super().__init__()
        self._queue: deque[tuple[bytes, Address]] = deque()
        self._queued_bytes = 0

    @property
    def is_connected(self) -> bool:
        return self.peer is not None

    def available(self) -> int:
        return len(self._queue[0][0]) if self._queue else 0

    def events(self) -> int:
        events = POLLOUT | (POLLIN if self._queue else 0)
        if self.is_read_shut:
            events |= POLLIN | POLLRDHUP | (POLLHUP if self.is_write_shut else 0)
        return events | POLLERR if self.error else events

    def bind(self, ip: str, port: int) -> None:
        super().bind(ip, port)
        self._start_receiving()

    def connect(self, peer: Address, timeout: float | None) -> None:
        self._set_peer(peer)

    def send_to(self, data: bytes, peer: Address | None) -> int:
        peer = peer or self.peer
        if peer is None:
            raise os_error(errno.EDESTADDRREQ)
        if len(data) > _DATAGRAM_MAX:
            raise os_error(errno.EMSGSIZE)
        check_route(peer[0])
        self.raise_pending_error()
        if self.is_write_shut:
            raise os_error(errno.EPIPE)
        if not self.local[1]:
            self.bind(ANY, 0)
        effects.append(("datagram", self.local, peer, data))
        return len(data)

    def receive_from(self, timeout: float | None, *, peek: bool = False) -> tuple[bytes, Any]:
        self.wait_for(POLLIN, timeout)
        self.raise_pending_error()
        if not self._queue:
            if timeout == 0:
                raise os_error(errno.EAGAIN)
            return b"", None
        if peek:
            return self._queue[0]
        self._queued_bytes -= len(self._queue[0][0]) + _DATAGRAM_OVERHEAD
        return self._queue.popleft()

    def read(self, size: int) -> bytes:
        return self.receive_from(None)[0][:size]

    def write(self, data: bytes) -> int:
        return self.send_to(data, None)

    def accepts(self, sender: Address) -> bool:
        """Whether a sender may send here. A loopback address can stand for any machine."""
        if self.peer is None or self.peer == sender:
            return True
        return self.peer[1] == sender[1] and LOOPBACK in (self.peer[0], sender[0])

    def on_datagram(self, data: bytes, sender: Address) -> None:
        if self._queued_bytes < self.options.get((SOL_SOCKET, SO_RCVBUF), BUFFER_BYTES):
            self._queued_bytes += len(data) + _DATAGRAM_OVERHEAD
            self._queue.append((data, sender))
            self.notify()

    def shutdown(self, *, reading: bool, writing: bool) -> None:
        self.is_read_shut |= reading
        self.is_write_shut |= writing
        self.notify()
        if self.peer is None:
            raise os_error(errno.ENOTCONN)

    def close(self) -> None:
        if self.local[1]:
            self._unbind()
            self._stop_receiving()


# --- events from the simulator ---


def _on_accepted(number: int, local: Address, peer: Address) -> None:
    listeners = _receivers.get((SOCK_STREAM, local[1]))
    if listeners is None:
        effects.append(("close", number, True))
        return
    listener = _choose_receiver(listeners, local[0])
    stream = _connections[number] = Stream()
    stream.state, stream.number, stream.local, stream.peer = "open", number, local, peer
    stream.options = dict(listener.options)
    stream.resets_on_close = listener.resets_on_close
    stream.report_timers()
    _bound[SOCK_STREAM, local[1]][stream] = None
    listener.backlog.append(stream)
    listener.notify()


def _on_connected(number: int) -> None:
    if stream := _connections.get(number):
        stream.state = "open"
        stream.notify()


def _on_received(number: int, data: bytes) -> None:
    if stream := _connections.get(number):
        if stream.is_read_shut and stream.is_write_shut:
            stream.abort()
        else:
            stream.data += data
            stream.notify()


def _on_fin(number: int) -> None:
    if stream := _connections.get(number):
        stream.has_fin = stream.is_read_shut = True
        stream.notify()


def _on_ended(number: int, code: int) -> None:
    if stream := _connections.get(number):
        stream.end(code)


def _on_credit(number: int, size: int) -> None:
    if stream := _connections.get(number):
        stream.add_credit(size)


def _on_datagram(local: Address, sender: Address, data: bytes) -> None:
    sockets = [
        endpoint
        for endpoint in _receivers.get((SOCK_DGRAM, local[1]), ())
        if endpoint.accepts(sender)
    ]
    if sockets:
        connected = [endpoint for endpoint in sockets if endpoint.peer is not None]
        _choose_receiver(connected or sockets, local[0]).on_datagram(data, sender)
    else:
        effects.append(("refuse", local, sender))


def _on_unreachable(port: int, peer: Address) -> None:
    for socket in _receivers.get((SOCK_DGRAM, port), ()):
        if socket.peer is not None and socket.accepts(peer):
            socket.error = errno.ECONNREFUSED
            socket.notify()


def start(name: str, addresses: dict[str, str]) -> None:
    """Join the simulated network."""
    host.name, host.ip, host.addresses = name, addresses[name], addresses
    host.last_port = int(scheduler.random.random() * len(_EPHEMERAL_PORTS))
    channel.handlers.update(
        accepted=_on_accepted,
        connected=_on_connected,
        received=_on_received,
        fin=_on_fin,
        ended=_on_ended,
        credit=_on_credit,
        datagram=_on_datagram,
        unreachable=_on_unreachable,
    )
