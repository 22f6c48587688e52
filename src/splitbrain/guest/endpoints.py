"""The kernel's side of simulated sockets: their buffers, states and errors.

Connections themselves live in the simulator (``substrates.sim.python.tcp``), because they outlive a
killed process. This module exchanges effects and events with it. The poll events and error codes
follow Linux.
"""

from __future__ import annotations

import errno
import stat
from _socket import SOCK_DGRAM, SOCK_STREAM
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
_WINDOW_UPDATE: Final = WINDOW // 8
_SEPARATE_SEGMENT_RATE: Final = 0.25
"""How often consecutive writes to a connection arrive separately instead of together."""
_DATAGRAM_MAX: Final = 65507
_DATAGRAM_BUFFER: Final = 212992
_DATAGRAM_OVERHEAD: Final = 768
_EPHEMERAL_PORTS: Final = range(32768, 61000)


class _Host:
    """This machine's name and IP address, and the addresses of all hosts by name."""

    name = ""
    ip = LOOPBACK
    last_port = 0

    def __init__(self) -> None:
        self.addresses: dict[str, str] = {}


host: Final = _Host()
_bound: Final[dict[tuple[int, int], Endpoint]] = {}
"""The socket that is bound to each socket type and port."""
_connections: Final[dict[int, Stream]] = {}


class Endpoint(Description):
    """What TCP and UDP sockets have in common.

    Attributes:
        error: the pending error, which the next call reports once.
        options: the values set with ``setsockopt``, by level and option.
    """

    file_type = stat.S_IFSOCK
    kind = 0

    def __init__(self) -> None:
        super().__init__()
        self.local: Any = (ANY, 0)
        self.peer: Any = None
        self.error = 0
        self.is_read_shut = self.is_write_shut = False
        self.options: dict[tuple[int, int], int | bytes] = {}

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
        if _bound.setdefault((self.kind, port), self) is not self:
            raise os_error(errno.EADDRINUSE)
        self.local = ip, port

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

    def _unbind(self) -> bool:
        key = self.kind, self.local[1]
        return _bound.get(key) is self and _bound.pop(key) is self


def check_route(ip: str) -> None:
    """Raise ENETUNREACH unless the address belongs to the simulated network."""
    if not ip.startswith("127.") and ip not in host.addresses.values():
        raise os_error(errno.ENETUNREACH)


class Stream(Endpoint):
    """A TCP socket, or one end of a socket pair.

    Attributes:
        state: ``new``, ``listening``, ``connecting``, ``open`` or ``ended``.
        credit: the number of bytes that can be written without blocking.
        twin: the other end of a socket pair, while that end is open.
    """

    kind = SOCK_STREAM

    def __init__(self) -> None:
        super().__init__()
        self.state = "new"
        self.number = 0
        self.data = bytearray()
        self.backlog: deque[Stream] = deque()
        self.credit = WINDOW
        self.twin: Stream | None = None
        self.has_fin = self.resets_on_close = False
        self._unreported = 0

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
            self.state = "listening"
            effects.append(("listen", SOCK_STREAM, self.local[1]))
        elif self.state != "listening":
            raise os_error(errno.EINVAL)

    def accept(self, timeout: float | None) -> Stream:
        if self.state == "listening":
            self.wait_for(POLLIN, timeout)
        if self.state != "listening":
            raise os_error(errno.EINVAL)
        return self.backlog.popleft()

    def connect(self, peer: Address, timeout: float | None) -> None:
        if self.state in ("open", "listening"):
            raise os_error(errno.EISCONN)
        is_new = self.state != "connecting"
        if is_new:
            self._raise_connect_error()
            self._set_peer(peer)
            self.state, self.number = "connecting", scheduler.next_number()
            self.is_read_shut = self.is_write_shut = False
            _connections[self.number] = self
            effects.append(("connect", self.number, self.local, peer))
        try:
            self.wait_for(POLLOUT, timeout)
        except BlockingIOError:
            raise os_error(errno.EINPROGRESS if is_new else errno.EALREADY) from None
        self._raise_connect_error()

    def _raise_connect_error(self) -> None:
        if self.error:
            self.state = "new"
            self.is_read_shut = self.is_write_shut = False
            self.raise_pending_error()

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
            self._open_window(len(data))
        return data

    def _open_window(self, size: int) -> None:
        if self.twin is not None:
            self.twin.add_credit(size)
            return
        self._unreported += size
        if self._unreported >= _WINDOW_UPDATE and self.number in _connections:
            effects.append(("window", self.number, self._unreported))
            self._unreported = 0

    def add_credit(self, size: int) -> None:
        was_full = self.credit < WINDOW // 3
        self.credit += size
        if was_full:
            self.notify()

    def send(self, data: bytes, timeout: float | None) -> int:
        """Write what fits. Without a timeout, a blocking socket writes everything."""
        sent = 0
        while True:
            if self.state == "connecting" or self.credit <= 0:
                self.wait_for(POLLOUT, timeout)
            if self.error or self.state != "open" or self.is_write_shut:
                if sent:
                    return sent
                self.raise_pending_error()
                raise os_error(errno.EPIPE)
            part = data[sent : sent + self.credit]
            sent += len(part)
            self.credit -= len(part)
            self._transmit(part)
            if sent == len(data) or timeout is not None or not self.is_blocking:
                return sent

    def _transmit(self, data: bytes) -> None:
        if self.twin is not None:
            self.twin.data += data
            self.twin.notify()
        elif (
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
            self.close()
            self.end(errno.ECONNRESET)
            return
        if self.state != "open" or (self.has_fin and self.is_write_shut and self.number):
            raise os_error(errno.ENOTCONN)
        self.is_read_shut |= reading
        if writing and not self.is_write_shut:
            self.is_write_shut = True
            if self.twin is not None:
                self.twin.on_fin()
            elif self.number:
                effects.append(("shutdown", self.number))
        self.notify()

    def _stop_listening(self) -> None:
        self.state = "new"
        effects.append(("unlisten", SOCK_STREAM, self.local[1]))
        while self.backlog:
            self.backlog[0].resets_on_close = True
            self.backlog.popleft().close()
        self.notify()

    def close(self) -> None:
        if self.local:  # the ends of a socket pair have no address
            self._unbind()
        if self.state == "listening":
            self._stop_listening()
        elif self.twin is not None:
            twin, self.twin, twin.twin = self.twin, None, None
            twin.is_read_shut = twin.is_write_shut = True
            twin.error = errno.ECONNRESET if self.data else 0
            twin.notify()
        elif _connections.pop(self.number, None) is not None:
            effects.append(("close", self.number, bool(self.data) or self.resets_on_close))

    def on_fin(self) -> None:
        self.has_fin = self.is_read_shut = True
        self.notify()

    def end(self, code: int) -> None:
        """End the connection with an error. Data that has already arrived can still be read."""
        _connections.pop(self.number, None)
        self.error = errno.EPIPE if code == errno.ECONNRESET and self.has_fin else code
        self.state = "ended"
        self.is_read_shut = self.is_write_shut = True
        self.notify()


def stream_pair() -> tuple[Stream, Stream]:
    first, second = Stream(), Stream()
    first.twin, second.twin = second, first
    for end in (first, second):
        end.state, end.local, end.peer = "open", "", ""
    return first, second


class Datagrams(Endpoint):
    """A UDP socket."""

    kind = SOCK_DGRAM

    def __init__(self) -> None:
        super().__init__()
        self._queue: deque[tuple[bytes, Address]] = deque()
        self._queued_bytes = 0

    def events(self) -> int:
        events = POLLOUT | (POLLIN if self._queue or self.is_read_shut else 0)
        return events | POLLERR if self.error else events

    def bind(self, ip: str, port: int) -> None:
        super().bind(ip, port)
        effects.append(("listen", SOCK_DGRAM, self.local[1]))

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
            return b"", None
        if peek:
            return self._queue[0]
        self._queued_bytes -= len(self._queue[0][0]) + _DATAGRAM_OVERHEAD
        return self._queue.popleft()

    def read(self, size: int) -> bytes:
        return self.receive_from(None)[0][:size]

    def write(self, data: bytes) -> int:
        return self.send_to(data, None)

    def on_datagram(self, data: bytes, sender: Address) -> None:
        is_from_peer = self.peer is None or self.peer[1] == sender[1]
        if is_from_peer and self._queued_bytes < _DATAGRAM_BUFFER:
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
        if self._unbind():
            effects.append(("unlisten", SOCK_DGRAM, self.local[1]))


# --- events from the simulator ---


def _on_accepted(number: int, local: Address, peer: Address) -> None:
    listener = _bound.get((SOCK_STREAM, local[1]))
    if not isinstance(listener, Stream) or listener.state != "listening":
        effects.append(("close", number, True))
        return
    stream = _connections[number] = Stream()
    stream.state, stream.number, stream.local, stream.peer = "open", number, local, peer
    stream.options = dict(listener.options)
    listener.backlog.append(stream)
    listener.notify()


def _on_connected(number: int) -> None:
    if stream := _connections.get(number):
        stream.state = "open"
        stream.notify()


def _on_received(number: int, data: bytes) -> None:
    if stream := _connections.get(number):
        stream.data += data
        stream.notify()


def _on_fin(number: int) -> None:
    if stream := _connections.get(number):
        stream.on_fin()


def _on_ended(number: int, code: int) -> None:
    if stream := _connections.get(number):
        stream.end(code)


def _on_credit(number: int, size: int) -> None:
    if stream := _connections.get(number):
        stream.add_credit(size)


def _on_datagram(port: int, sender: Address, data: bytes) -> None:
    if isinstance(socket := _bound.get((SOCK_DGRAM, port)), Datagrams):
        socket.on_datagram(data, sender)


def _on_unreachable(port: int, peer: Address) -> None:
    socket = _bound.get((SOCK_DGRAM, port))
    if socket is not None and socket.peer == peer:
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
