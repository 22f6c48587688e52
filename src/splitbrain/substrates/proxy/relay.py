"""Proxied connections, each consisting of two sockets and a pipe for each direction.

While a link's forward direction is held, the proxy accepts new connections but does not connect to
the server until the hold ends. The server is unaware of them, just as if their SYN had been
dropped. If the client disconnects first, the server never sees the connection at all.

Each direction buffers at most ``BUFFER_BYTES_MAX`` bytes, including bytes that a slow receiver has
not read yet. The proxy then stops reading from the source, and TCP flow control slows down the
sender.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Callable

from splitbrain.env.random import Random, Stream
from splitbrain.substrates.proxy import Counts, Flow, LinkSpec, LinkState
from splitbrain.substrates.proxy.traps import Trap

_CHUNK_S = 0.02
_CHUNK_BYTES_MIN = 256
BUFFER_BYTES_MAX = 1 << 20
"""How many bytes one direction of a connection buffers before the proxy stops reading."""
_BURST_S = 0.1
_REPLAY_GAP_S = 0.25
_NO_LINGER = struct.pack("ii", 1, 0)


class Ending:
    """The way a stream ends. The two instances are ``END`` and ``RESET``."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __repr__(self) -> str:
        return self.name


END = Ending("END")
"""The sender has closed its side (FIN)."""
RESET = Ending("RESET")
"""The sender's connection is gone (RST, or closed on both sides)."""

Item = bytes | Ending


class Wire:
    """The bandwidth state of one direction of a link. ``free_at`` is when it next becomes idle."""

    __slots__ = ("free_at",)

    def __init__(self) -> None:
        self.free_at = 0.0


class Pipe:
    """The queue of delayed bytes for one direction of one connection.

    Bytes are only ever delayed. They are never lost, duplicated or reordered.

    - A chunk that arrives at time t is forwarded at ``t + delay + random jitter``, but never before
      an earlier chunk. Chunks wait concurrently, so a delay does not limit throughput. (A proxy
      that slept for each chunk would limit a 50 ms link to twenty chunks per second.)
    - With a rate limit, chunks are sent one at a time, each taking size / rate, before their delay
      starts. All connections on a link share the rate.
    - While the direction is held, nothing is forwarded. When the hold ends, the waiting data is
      forwarded immediately.
    - The end of the stream is queued as a chunk, so that it also stays in order.

    Example::

        pipe = Pipe(Random(7).stream("jitter"))
        pipe.shape(Flow(delay_ms=50), 0.0)
        pipe.put(b"hello", 1.0)
        assert pipe.take(1.049) == [] and pipe.due(1.049) == 1.05
        assert pipe.take(1.05) == [b"hello"]
    """

    __slots__ = ("_flow", "_last_due", "_queue", "_stream", "_wire", "queued_bytes")

    def __init__(self, stream: Stream, wire: Wire | None = None) -> None:
        self._stream = stream
        self._wire = wire or Wire()
        self._flow = Flow()
        self._queue: deque[tuple[float, Item]] = deque()
        self._last_due = 0.0
        self.queued_bytes = 0

    def shape(self, flow: Flow, now: float) -> None:
        """Set the faults. If no shaping remains, all queued data becomes due immediately."""
        if flow == self._flow:
            return
        shaped = flow.delay_ms or flow.jitter_ms or flow.rate_kbps
        self._flow = flow
        if not shaped:
            self._queue = deque((min(due, now), item) for due, item in self._queue)
            self._last_due = now
            self._wire.free_at = min(self._wire.free_at, now)

    def put(self, item: Item, now: float) -> None:
        """Queue a chunk of data or the end of the stream."""
        if isinstance(item, Ending) or not self._flow.rate_kbps:
            self._put(item, now)
            return
        # Split the data into small chunks, so that a slow link delivers a steady stream.
        size = max(_CHUNK_BYTES_MIN, int(self._flow.rate_kbps * 125 * _CHUNK_S))
        for start in range(0, len(item), size):
            self._put(item[start : start + size], now)

    def _put(self, item: Item, now: float) -> None:
        flow = self._flow
        size = 0 if isinstance(item, Ending) else len(item)
        due = now
        if flow.rate_kbps:
            self._wire.free_at = max(self._wire.free_at, now) + size / (flow.rate_kbps * 125)
            due = self._wire.free_at
        if flow.delay_ms or flow.jitter_ms:
            due += (flow.delay_ms + self._stream.random() * flow.jitter_ms) / 1000
        self._last_due = max(self._last_due, due)
        self._queue.append((self._last_due, item))
        self.queued_bytes += size

    def take(self, now: float) -> list[Item]:
        """Remove and return everything that is due, in order, joining adjacent chunks."""
        if self._flow.hold:
            return []
        items: list[Item] = []
        chunks: list[bytes] = []
        while self._queue and self._queue[0][0] <= now:
            item = self._queue.popleft()[1]
            if isinstance(item, Ending):
                if chunks:
                    items.append(b"".join(chunks))
                    chunks = []
                items.append(item)
            else:
                self.queued_bytes -= len(item)
                chunks.append(item)
        if chunks:
            items.append(b"".join(chunks))
        return items

    def due(self, now: float) -> float | None:
        """Return when the next chunk is due, or None if the pipe is empty or held."""
        if self._flow.hold or not self._queue:
            return None
        return max(self._queue[0][0], now)

    def replay(self, now: float) -> None:
        """Make the first burst of queued data due now, and the rest a little later.

        The rest is what a client sent when it gave up, such as a cancellation. If it arrived
        together with the request, the server might never execute the request.
        """
        if not self._queue:
            return
        burst_end = self._queue[0][0] + _BURST_S
        self._queue = deque(
            (now if due <= burst_end else now + _REPLAY_GAP_S, item)
            for due, item in self._queue
        )
        self._last_due = self._queue[-1][0]

    def drop(self) -> None:
        """Drop everything, because the receiver is gone."""
        self._queue.clear()
        self.queued_bytes = 0


class _End(asyncio.Protocol):
    """One of a connection's two sockets."""

    def __init__(self, relay: _Relay) -> None:
        self._relay = relay
        self.transport: asyncio.Transport | None = None
        self.feeds: _Direction | None = None
        """The direction whose source is this end."""
        self.fed_by: _Direction | None = None
        """The direction whose target is this end."""
        self.is_closed = False
        self.is_full = False
        """True while the transport's write buffer is full."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._relay.on_connected(self)

    def data_received(self, data: bytes) -> None:
        self._relay.on_data(self)
        if self.feeds is not None:
            self.feeds.feed(data)

    def eof_received(self) -> bool:
        if self._relay.closed_early(self):
            return False
        self._relay.on_closing(self)
        if self.feeds is not None:
            self.feeds.feed(END)
        return True  # keep the other direction open

    def connection_lost(self, error: Exception | None) -> None:
        self.is_closed = True
        self._relay.on_closing(self)
        self._relay.on_lost(self)

    def pause_writing(self) -> None:
        self.is_full = True
        if self.fed_by is not None:
            self.fed_by.update_reading()

    def resume_writing(self) -> None:
        self.is_full = False
        if self.fed_by is not None:
            self.fed_by.pump()

    def reset(self) -> None:
        """Close the socket with RST, discarding its buffered data."""
        if self.transport is None or self.is_closed:
            return
        sock = self.transport.get_extra_info("socket")
        if sock is not None:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        self.transport.abort()


class _Direction:
    """Forwards bytes from one socket to the other through a pipe."""

    def __init__(self, source: _End, target: _End, pipe: Pipe, relay: _Relay) -> None:
        self.source = source
        self.target = target
        self.pipe = pipe
        self.passed_bytes = 0
        self.ended = False
        self.is_trapped = False
        self._relay = relay
        self._loop = relay.loop
        self._timer: asyncio.TimerHandle | None = None
        self._is_reading = True
        source.feeds = self
        target.fed_by = self

    def feed(self, item: Item) -> None:
        """Queue data or an end of stream from the source."""
        if self.target.is_closed:
            return
        self.pipe.put(item, self._loop.time())
        self.pump()

    def shape(self, flow: Flow) -> None:
        self.pipe.shape(flow, self._loop.time())
        self.pump()

    def pump(self) -> None:
        """Send everything that is due, and set a timer for the rest."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        transport = self.target.transport
        is_blocked = self.is_trapped or self.target.is_closed or self.target.is_full
        if transport is not None and not is_blocked:
            now = self._loop.time()
            for item in self.pipe.take(now):
                self._deliver(item, transport)
            due = self.pipe.due(now)
            if due is not None:
                self._timer = self._loop.call_at(due, self.pump)
        self.update_reading()

    def _deliver(self, item: Item, transport: asyncio.Transport) -> None:
        if not isinstance(item, Ending):
            self.passed_bytes += len(item)
            if not transport.is_closing():
                transport.write(item)
        elif item is RESET:
            self.ended = True
            transport.close()
        else:
            self.ended = True
            if not transport.is_closing():
                try:
                    transport.write_eof()
                except OSError:  # the connection was just reset
                    transport.abort()
            self._relay.ended()

    def update_reading(self) -> None:
        """Read from the source only while the buffer has room."""
        has_room = self.pipe.queued_bytes < (
            BUFFER_BYTES_MAX if self._is_reading else BUFFER_BYTES_MAX // 2
        )
        reading = has_room and not self.target.is_full
        if (
            reading == self._is_reading
            or self.source.is_closed
            or self.source.transport is None
        ):
            return
        self._is_reading = reading
        if self.source.transport.is_closing():
            return
        if reading:
            self.source.transport.resume_reading()
        else:
            self.source.transport.pause_reading()

    def close(self) -> None:
        self.pipe.drop()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class _Relay:
    """One connection through a link. Implements ``traps.Connection``."""

    def __init__(self, link: Link) -> None:
        self.loop = asyncio.get_running_loop()
        self.trap: Trap | None = None
        self._link = link
        self._connecting: asyncio.Task[None] | None = None
        self._client_end = _End(self)
        self._server_end = _End(self)
        forward_pipe, backward_pipe = (
            Pipe(link.jitter_stream, link.forward_wire),
            Pipe(link.jitter_stream, link.backward_wire),
        )
        self.forward = _Direction(self._client_end, self._server_end, forward_pipe, self)
        self.backward = _Direction(self._server_end, self._client_end, backward_pipe, self)

    def accept(self) -> asyncio.Protocol:
        """Return the protocol for the client's socket."""
        return self._client_end

    def on_connected(self, end: _End) -> None:
        if end is self._client_end:
            self._link.add_relay(self)
        elif self._client_end.is_closed and not self.forward.pipe.queued_bytes:
            end.reset()
        else:
            self.forward.pump()
            self.backward.pump()

    def on_data(self, end: _End) -> None:
        """Report data to the armed traps, and to the trap that has caught this connection."""
        for trap in self._link.traps:
            if end is self._client_end:
                trap.on_request(self)
            elif trap is not self.trap:
                trap.on_reply(self)
        if self.trap is not None and end is self._server_end:
            self.trap.on_reply(self)

    def on_closing(self, end: _End) -> None:
        if self.trap is not None and end is self._server_end:
            self.trap.on_server_closed()

    def hold(self, *, forward: bool) -> None:
        (self.forward if forward else self.backward).is_trapped = True

    def release(self) -> None:
        for direction in (self.forward, self.backward):
            if direction.is_trapped:
                direction.is_trapped = False
                direction.pipe.replay(self.loop.time())
                direction.pump()

    def closed_early(self, end: _End) -> bool:
        """Return whether the client closed its socket before the proxy connected to the server."""
        return end is self._client_end and self._connecting is None

    def on_lost(self, end: _End) -> None:
        """Handle a socket being closed or reset."""
        if end.fed_by is not None:
            end.fed_by.close()
        if end is self._client_end and self._server_end.transport is None:
            self.close()
        elif end.feeds is not None:
            end.feeds.feed(RESET)
        if self._client_end.is_closed and (
            self._server_end.is_closed or self._server_end.transport is None
        ):
            self._link.remove_relay(self)

    def ended(self) -> None:
        """Close the connection once both directions have ended."""
        if self.forward.ended and self.backward.ended:
            for end in (self._client_end, self._server_end):
                if end.transport is not None:
                    end.transport.close()

    def shape(self, state: LinkState) -> None:
        """Apply a new state, and connect to the server unless the forward direction is held."""
        self.forward.shape(state.forward)
        self.backward.shape(state.backward)
        if (
            not state.forward.hold
            and self._server_end.transport is None
            and self._connecting is None
        ):
            self._connecting = self.loop.create_task(self._connect())

    async def _connect(self) -> None:
        try:
            await self.loop.create_connection(
                lambda: self._server_end, self._link.spec.host, self._link.spec.port
            )
        except OSError:
            self._client_end.reset()  # as the server's kernel would for a closed port

    def reset(self) -> None:
        """Close both sockets with RST."""
        self._client_end.reset()
        self._server_end.reset()
        self.close()

    def close(self) -> None:
        """Drop all buffered data."""
        if self._connecting is not None:
            self._connecting.cancel()
        self.forward.close()
        self.backward.close()

    @property
    def queued_bytes(self) -> int:
        """The number of bytes buffered in both directions."""
        return self.forward.pipe.queued_bytes + self.backward.pipe.queued_bytes


class Link:
    """A listening port, its destination, and its faults."""

    def __init__(self, spec: LinkSpec, seed: int) -> None:
        self.spec = spec
        self.state = LinkState()
        self.traps: list[Trap] = []
        self.jitter_stream = Random(seed).stream("jitter", spec.name)
        self.forward_wire, self.backward_wire = Wire(), Wire()
        self._relays: dict[_Relay, None] = {}
        self._server: asyncio.Server | None = None
        self._connections = self._forward_bytes = self._backward_bytes = self._resets = 0

    async def listen(self) -> int:
        """Listen on a free loopback port, and return it."""
        factory: Callable[[], asyncio.Protocol] = lambda: _Relay(self).accept()  # noqa: E731
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(factory, "127.0.0.1", 0, backlog=128)
        port: int = self._server.sockets[0].getsockname()[1]
        return port

    def set(self, state: LinkState) -> None:
        self.state = state
        for relay in tuple(self._relays):
            if state.reset:
                self._resets += 1
                relay.reset()
            else:
                relay.shape(state)

    def add_relay(self, relay: _Relay) -> None:
        """Register a newly accepted connection."""
        self._connections += 1
        self._relays[relay] = None
        if self.state.reset:
            self._resets += 1
            relay.reset()
        else:
            relay.shape(self.state)

    def remove_relay(self, relay: _Relay) -> None:
        """Unregister a closed connection, and add its byte counts to the totals."""
        if self._relays.pop(relay, self) is self:
            return
        self._forward_bytes += relay.forward.passed_bytes
        self._backward_bytes += relay.backward.passed_bytes

    def counts(self) -> Counts:
        relays = tuple(self._relays)
        return Counts(
            connections=self._connections,
            open=len(relays),
            forward=self._forward_bytes + sum(relay.forward.passed_bytes for relay in relays),
            backward=self._backward_bytes
            + sum(relay.backward.passed_bytes for relay in relays),
            held=sum(relay.queued_bytes for relay in relays),
            resets=self._resets,
        )
