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
import contextlib
import socket
import struct
from collections.abc import Callable, Sequence

from splitbrain.env.random import Random
from splitbrain.substrates.proxy import Counts, Flow, LinkSpec, LinkState
from splitbrain.substrates.proxy.gates import CallGate, ParsedConnection
from splitbrain.substrates.proxy.pipe import END, RESET, DelayPipe, Ending, Item, Wire
from splitbrain.substrates.proxy.ports import listener_for_calls
from splitbrain.substrates.proxy.redirection import bound_socket, original_port
from splitbrain.substrates.proxy.traps import Trap
from splitbrain.substrates.proxy.watch import CallWatch

BUFFER_BYTES_MAX = 1 << 20
"""How many bytes one direction of a connection buffers before the proxy stops reading."""
_NO_LINGER = struct.pack("ii", 1, 0)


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
        self.has_eof = False
        self.is_full = False
        """True while the transport's write buffer is full."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._relay.on_connected(self)

    def data_received(self, data: bytes) -> None:
        self._relay.on_data(self, data)
        if self.feeds is not None:
            self.feeds.feed(data)

    def eof_received(self) -> bool:
        self.has_eof = True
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

    def __init__(
        self, source: _End, target: _End, pipe: DelayPipe, relay: _Relay, gate: CallGate | None
    ) -> None:
        self._gate = gate
        if gate is not None:
            gate.forward = self._put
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
        if self._gate is None:
            self._put((item,))
        else:
            self._gate.put(item)
            self.update_reading()

    def _put(self, items: Sequence[Item]) -> None:
        for item in items:
            self.pipe.put(item, self._loop.time())
        self.pump()

    @property
    def queued_bytes(self) -> int:
        return self.pipe.queued_bytes + (self._gate.queued_bytes if self._gate else 0)

    def set_flow(self, flow: Flow) -> None:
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
        has_room = self.queued_bytes < (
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
        if self._gate is not None:
            self._gate.close()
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
        forward_pipe = DelayPipe(link.jitter_stream, link.forward_wire)
        backward_pipe = DelayPipe(link.jitter_stream, link.backward_wire)
        calls = link.parse(self.reset)
        self._calls = calls
        requests, replies = (calls.requests, calls.replies) if calls else (None, None)
        client, server = self._client_end, self._server_end
        self.forward = _Direction(client, server, forward_pipe, self, requests)
        self.backward = _Direction(server, client, backward_pipe, self, replies)

    def accept(self) -> asyncio.Protocol:
        """Return the protocol for the client's socket."""
        return self._client_end

    def on_connected(self, end: _End) -> None:
        if end is self._client_end:
            self._link.add_relay(self)
        elif self._client_end.is_closed and not self.forward.queued_bytes:
            end.reset()
        else:
            self.forward.pump()
            self.backward.pump()

    def on_data(self, end: _End, data: bytes) -> None:
        """Report data to the armed traps, and to the trap that has caught this connection."""
        for trap in self._link.traps:
            if end is self._client_end:
                trap.on_request(self, data)
            elif trap is not self.trap:
                trap.on_reply(self)
        if self.trap is not None and end is self._server_end:
            self.trap.on_reply(self)

    def on_closing(self, end: _End) -> None:
        if self.trap is not None and end is self._server_end:
            self.trap.on_server_closed()

    def hold(self, *, forward: bool) -> None:
        direction = self.forward if forward else self.backward
        direction.is_trapped = True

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
        if self._calls is not None and self._client_end.is_closed:
            self._calls.abandon()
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
        """Close the connection once both directions have ended.

        After an injected error, the client may still be sending. Closing would then reset it.
        """
        is_sending = not (self._client_end.has_eof or self._client_end.is_closed)
        if self.forward.ended and self.backward.ended and not is_sending:
            for end in (self._client_end, self._server_end):
                if end.transport is not None:
                    end.transport.close()

    def set_state(self, state: LinkState) -> None:
        """Apply a new state, and connect to the server unless the forward direction is held."""
        self.forward.set_flow(state.forward)
        self.backward.set_flow(state.backward)
        if (
            not state.forward.hold
            and self._server_end.transport is None
            and self._connecting is None
        ):
            self._connecting = self.loop.create_task(self._connect())

    async def _connect(self) -> None:
        spec, client = self._link.spec, self._client_end.transport
        try:
            port = spec.port
            if spec.redirection and client:
                port = original_port(client.get_extra_info("socket"))
            await self.loop.create_connection(lambda: self._server_end, spec.host, port)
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
        return self.forward.queued_bytes + self.backward.queued_bytes


class Link:
    """A listening port, its destination, and its faults."""

    def __init__(self, spec: LinkSpec, seed: int, watch: CallWatch | None = None) -> None:
        self.spec = spec
        self._watch = watch
        self.state = LinkState()
        self.traps: list[Trap] = []
        self.jitter_stream = Random(seed).stream("jitter", spec.name)
        self.forward_wire = Wire()
        self.backward_wire = Wire()
        self._relays: dict[_Relay, None] = {}
        self._server: asyncio.Server | None = None
        self._connections = 0
        self._forward_bytes = 0
        self._backward_bytes = 0
        self._resets = 0

    async def listen(self) -> int:
        """Listen on a free loopback port, or at the link's redirection, and return the port."""
        factory: Callable[[], asyncio.Protocol] = lambda: _Relay(self).accept()  # noqa: E731
        loop = asyncio.get_running_loop()
        if redirection := self.spec.redirection:
            self._server = await loop.create_server(factory, sock=bound_socket(redirection))
        elif self.spec.parses:
            self._server = await loop.create_server(
                factory, sock=listener_for_calls(), backlog=128
            )
        else:
            self._server = await loop.create_server(factory, "127.0.0.1", 0, backlog=128)
        return self._port

    @property
    def _port(self) -> int:
        assert self._server is not None
        return int(self._server.sockets[0].getsockname()[1])

    async def send(self, request: bytes) -> None:
        """Act as a client of this link, and discard the reply."""
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.open_connection("127.0.0.1", self._port)
            with contextlib.closing(writer):
                writer.write(request)
                while await reader.read(BUFFER_BYTES_MAX):
                    pass

    def parse(self, reset: Callable[[], None]) -> ParsedConnection | None:
        """Return the gates for a new connection, if this link recognizes calls."""
        if self._watch is None or not self.spec.parses:
            return None
        from splitbrain.substrates.proxy.protocols.detection import ConnectionParser  # is slow

        parser = ConnectionParser(catalog=self._watch.catalog)
        return ParsedConnection(self.spec.name, parser, self._watch, reset)

    def set(self, state: LinkState) -> None:
        self.state = state
        for relay in tuple(self._relays):
            if state.reset:
                self._resets += 1
                relay.reset()
            else:
                relay.set_state(state)

    def add_relay(self, relay: _Relay) -> None:
        """Register a newly accepted connection."""
        self._connections += 1
        self._relays[relay] = None
        if self.state.reset:
            self._resets += 1
            relay.reset()
        else:
            relay.set_state(self.state)

    def remove_relay(self, relay: _Relay) -> None:
        """Unregister a closed connection, and add its byte counts to the totals."""
        if relay not in self._relays:
            return
        del self._relays[relay]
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
