"""Best-effort messaging between nodes, with one TCP connection and bounded queue per direction.

    n1 ── greeting, frames ──> n2     opened by n1; n2 sends only periodic acknowledgments
    n1 <── greeting, frames ── n2     opened by n2

Each node connects to every other node, and a connection carries messages in one direction only. A
fault on one connection, such as one injected by a proxy on the link from n1 to n2, therefore
affects only that direction.

The node that opened the connection sends records, each a four-byte length followed by a MessagePack
value. The first record is a :class:`Greeting`. Each later record is a list of :class:`Frame` with
the messages from one iteration of the sender's event loop. An empty record is a heartbeat. The
receiver replies with single bytes: the first accepts the greeting, and each later byte acknowledges
that more data has arrived.

When a link fails, the connection is closed, either immediately after a reset or after about 1.5 s
without a reply. Queued messages are dropped, and so are new ones until the peer accepts a new
connection. Raft resends any that still matter. While a connection is up but slow, the queue holds
at most ``MAX_FRAMES`` messages or ``MAX_BYTES`` bytes. A full queue drops the *newest* message,
because each message in Raft's pipeline depends on those before it.

A configuration can list many stores that do not exist yet. A peer is therefore dialed *on demand*
if its address is a host name (because each attempt queries DNS), or if it has not accepted a
connection in the first ten seconds. An on-demand link dials only when it has messages to send. They
are queued during the attempt and dropped if it fails.

The transport handles ``Echo``, ``EchoReply`` and ``Probe`` itself instead of passing them to the
node. They measure the link, so they use the same connections as other messages.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from splitbrain.cluster import messages as m
from splitbrain.env.control import LinkCounts
from splitbrain.env.real import crash

MAGIC = b"minitikv"
"""The first bytes of a connection between nodes."""
MAX_FRAMES = 4096
MAX_BYTES = 64 << 20
_RECORD_BYTES = 1 << 20
_MAX_PROBES = 1024

_DIAL_S = 0.5
"""The connect timeout. A new attempt is faster than the kernel's backoff of 1, 2, 4 ... s."""
_PAUSE_S = 0.05
_EAGER_DIALS = 200
"""A peer that accepts none of this many initial attempts is dialed on demand from then on."""
_LOOKUP_S = 1.0
"""How long the result of a DNS lookup is cached, even if it failed."""
_HEARTBEAT_S = 0.4
_MAX_MISSED_HEARTBEATS = 4
"""A connection is aborted after this many unanswered heartbeats."""
_ALIVE = b"\x06"

Receive = Callable[[str, Any], None]
"""Passes (sender, message) to the node, on the event loop."""


class Greeting(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a connection's sender, its recipient and the sender's process incarnation."""

    sender: str
    to: str
    incarnation: int


class Frame(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One message on a link.

    Attributes:
        number: the sequence number of messages to this peer since the sender's process started.
        sent_ns: when the message was sent, by the monotonic clock of the sender's machine.
    """

    number: int
    sent_ns: int
    message: m.Message


_encoder = msgspec.msgpack.Encoder()
_frames_decoder = msgspec.msgpack.Decoder(list[Frame])
_greeting_decoder = msgspec.msgpack.Decoder(Greeting)


def record(content: bytes) -> bytes:
    return len(content).to_bytes(4, "big") + content


class PeerTransport:
    """Implements :class:`splitbrain.env.Transport` and :class:`splitbrain.env.control.Links`.

    Args:
        addresses: maps each peer to the address at which this node reaches it, which may be a
            proxy.
        receive: passes each message to the node.
    """

    def __init__(self, node: str, addresses: Mapping[str, str], receive: Receive) -> None:
        self.node = node
        self._receive = receive
        incarnation = time.monotonic_ns()
        self._links = {
            peer: _Link(address, Greeting(node, peer, incarnation))
            for peer, address in addresses.items()
        }
        self._received: dict[str, _Received] = {peer: _Received() for peer in addresses}
        self._requests: dict[str, asyncio.Future[Any]] = {}
        self._request_number = 0
        self._nonce = 0
        self._echoes: dict[int, asyncio.Future[None]] = {}
        self._probes: dict[int, int] = {}

    def start(self) -> None:
        """Connect to the peers. Must be called inside a running event loop."""
        for link in self._links.values():
            link.start()

    async def close(self) -> None:
        for future in self._requests.values():
            future.cancel()
        for link in self._links.values():
            await link.close()

    # -- env.Transport -----------------------------------------------------------------------

    def send(self, to: str, message: Any) -> None:
        """Send a best-effort message to a peer, or a reply to a client's request."""
        link = self._links.get(to)
        if link is not None:
            link.send(message)
        elif (future := self._requests.get(to)) is not None and not future.done():
            future.set_result(message)

    # -- server side -------------------------------------------------------------------------

    async def call_node(self, request: Any) -> Any:
        """Pass a client's request to the node, and wait for the node's reply."""
        self._request_number += 1
        sender = f"request:{self._request_number}"
        future = asyncio.get_running_loop().create_future()
        self._requests[sender] = future
        try:
            self._receive(sender, request)
            return await future
        finally:
            del self._requests[sender]

    def incoming_protocol(self) -> asyncio.Protocol:
        """Create the protocol object for a connection from a peer."""
        return _Incoming(self)

    def accepts(self, greeting: Greeting) -> bool:
        return greeting.to == self.node and greeting.sender in self._links

    def on_record(self, greeting: Greeting, data: bytes) -> None:
        """Handle a record from a peer. Raises msgspec.DecodeError if it is invalid."""
        now_ns = time.monotonic_ns()
        peer = greeting.sender
        received = self._received[peer]
        received.on_incarnation(greeting.incarnation)
        for frame in _frames_decoder.decode(data):
            received.count(frame, now_ns)
            message = frame.message
            match message:
                case m.Echo():
                    self.send(peer, m.EchoReply(nonce=message.nonce))
                case m.EchoReply():
                    echo = self._echoes.get(message.nonce)
                    if echo is not None and not echo.done():
                        echo.set_result(None)
                case m.Probe():
                    if len(self._probes) >= _MAX_PROBES:
                        del self._probes[next(iter(self._probes))]
                    self._probes[message.nonce] = now_ns
                case _:
                    self._receive(peer, message)

    # -- env.control.Links -------------------------------------------------------------------

    def probe_send(self, to: str, nonce: int, wait_s: float) -> bool:
        """Send a probe. If the link is down, send it once the link recovers, within ``wait_s``."""
        return self._link(to).send_when_up(m.Probe(nonce=nonce), wait_s)

    def probe_seen(self, nonce: int) -> int | None:
        """Return when a probe arrived, by this machine's monotonic clock, or None."""
        return self._probes.get(nonce)

    async def echo(self, to: str, timeout_s: float) -> float | None:
        """Return the round-trip time to a peer in milliseconds, or None on timeout."""
        link = self._link(to)
        self._nonce += 1
        nonce, start_ns = self._nonce, time.monotonic_ns()
        self._echoes[nonce] = future = asyncio.get_running_loop().create_future()
        try:
            link.send_when_up(m.Echo(nonce=nonce), timeout_s)
            await asyncio.wait_for(future, timeout_s)
        except TimeoutError:
            return None
        finally:
            del self._echoes[nonce]
        return (time.monotonic_ns() - start_ns) / 1e6

    def counts(self) -> Mapping[str, LinkCounts]:
        return {
            peer: LinkCounts(
                sent=link.sent,
                dropped=link.dropped,
                connected=link.is_up,
                received=self._received[peer].frames,
                reordered=self._received[peer].reordered,
                lateness_ns=self._received[peer].lateness_ns,
            )
            for peer, link in self._links.items()
        }

    def _link(self, to: str) -> _Link:
        if to not in self._links:
            raise ValueError(f"unknown peer {to!r}: expected one of {', '.join(self._links)}")
        return self._links[to]


class _Received:
    """Counters for the messages from one peer."""

    __slots__ = ("frames", "incarnation", "last_number", "lateness_ns", "reordered")

    def __init__(self) -> None:
        self.frames = self.reordered = self.lateness_ns = 0
        self.last_number = self.incarnation = 0

    def on_incarnation(self, incarnation: int) -> None:
        """Reset the sequence number if the peer has restarted."""
        if incarnation > self.incarnation:
            self.incarnation, self.last_number = incarnation, 0

    def count(self, frame: Frame, now_ns: int) -> None:
        self.frames += 1
        self.lateness_ns += max(0, now_ns - frame.sent_ns)
        # Data from an old connection can arrive after a new one was opened.
        if frame.number < self.last_number:
            self.reordered += 1
        else:
            self.last_number = frame.number


def _crash_on_error(task: asyncio.Task[None]) -> None:
    """Crash the process if a link's task fails, because the link would stay down forever."""
    if not task.cancelled() and (error := task.exception()) is not None:
        crash(error)


class _Host:
    """A peer's host, specified as an IP address or a name."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._ips: list[str] = []
        self._expires_s = 0.0
        try:
            ipaddress.ip_address(host)
        except ValueError:
            self.is_name = True
        else:
            self.is_name = False

    async def resolve(self) -> list[str]:
        """Return the host's IP addresses, or an empty list if its name does not resolve.

        There is no timeout. A lookup cannot be canceled, so retries would pile up behind a slow
        one.
        """
        if not self.is_name:
            return [self._host]
        if time.monotonic() >= self._expires_s:
            loop = asyncio.get_running_loop()
            try:
                entries = await loop.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
            except OSError:
                entries = []
            self._ips = [str(entry[4][0]) for entry in entries]
            self._expires_s = time.monotonic() + _LOOKUP_S
        return self._ips


class _Link(asyncio.Protocol):
    """The outgoing connection to one peer, and its message queue."""

    def __init__(self, address: str, greeting: Greeting) -> None:
        self.sent = self.dropped = 0
        self.is_up = False
        host, _, port = address.rpartition(":")
        self._host, self._port = _Host(host.strip("[]")), int(port)
        self._is_on_demand = self._host.is_name
        self._has_connected = False
        self._demand = asyncio.Event()
        """Set when a message is sent while the link is down."""
        self._greeting = MAGIC + record(_encoder.encode(greeting))
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._waiting_probes: list[tuple[int, m.Message]] = []
        """The probes that are waiting for the link to come up, as (deadline, message)."""
        self._task: asyncio.Task[None] | None = None
        self._transport: Any = None
        self._disconnected = asyncio.Event()
        self._is_paused = False
        self._missed_heartbeats = 0

    def start(self) -> None:
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(_crash_on_error)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task

    def send(self, message: m.Message) -> None:
        self.sent += 1
        if not self.is_up and not self._is_on_demand:
            self.dropped += 1
            return
        frame = Frame(number=self.sent, sent_ns=time.monotonic_ns(), message=message)
        data = _encoder.encode(frame)
        if len(self._queue) >= MAX_FRAMES or self._queued_bytes + len(data) > MAX_BYTES:
            self.dropped += 1
            return
        if not self.is_up:
            self._demand.set()
        elif not self._queue and not self._is_paused:
            asyncio.get_running_loop().call_soon(self._write)
        self._queue.append(data)
        self._queued_bytes += len(data)

    def send_when_up(self, message: m.Message, wait_s: float) -> bool:
        if self.is_up:
            self.send(message)
            return True
        now_ns = time.monotonic_ns()
        self._waiting_probes = [entry for entry in self._waiting_probes if entry[0] >= now_ns]
        self._waiting_probes.append((now_ns + int(wait_s * 1e9), message))
        self._demand.set()
        return False

    def _write(self) -> None:
        while self._queue and self.is_up and not self._is_paused:
            self._transport.write(self._next_record())

    def _next_record(self) -> bytes:
        """Build the next record: a MessagePack array of queued, already encoded frames."""
        batch = [self._queue.popleft()]
        size = len(batch[0])
        while self._queue and size < _RECORD_BYTES and len(batch) < 0xFFFF:
            batch.append(self._queue.popleft())
            size += len(batch[-1])
        self._queued_bytes -= size
        return b"".join(
            ((size + 3).to_bytes(4, "big"), b"\xdc", len(batch).to_bytes(2, "big"), *batch)
        )

    async def _run(self) -> None:
        dial_count = 0
        while True:
            if self._is_on_demand and not self._has_waiting_messages():
                self._demand.clear()
                await self._demand.wait()
            dial_count += 1
            if await self._dial():
                await self._keep_alive()
            else:
                self._drop_queue()
            self._is_on_demand |= not self._has_connected and dial_count >= _EAGER_DIALS
            await asyncio.sleep(_PAUSE_S)

    def _has_waiting_messages(self) -> bool:
        now_ns = time.monotonic_ns()
        return bool(self._queue) or any(entry[0] >= now_ns for entry in self._waiting_probes)

    async def _dial(self) -> bool:
        """Try each of the peer's addresses once, and return whether a connection was opened."""
        loop = asyncio.get_running_loop()
        for ip in await self._host.resolve():
            with contextlib.suppress(OSError):  # this includes TimeoutError
                async with asyncio.timeout(_DIAL_S):
                    await loop.create_connection(lambda: self, ip, self._port)
                return True
        return False

    def _drop_queue(self) -> None:
        self.dropped += len(self._queue)
        self._queue.clear()
        self._queued_bytes = 0

    async def _keep_alive(self) -> None:
        """Send heartbeats until the connection closes, and abort it if the peer stops replying.

        This counts heartbeats rather than elapsed time. If this process is paused, a long time
        passes without a reply being read, even though the peer may have sent some.
        """
        try:
            while not self._disconnected.is_set():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_HEARTBEAT_S):
                        await self._disconnected.wait()
                self._missed_heartbeats += 1
                if self._missed_heartbeats > _MAX_MISSED_HEARTBEATS:
                    self._transport.abort()
                elif not self._is_paused:
                    self._transport.write(record(b""))
        finally:
            self._transport.abort()

    # -- asyncio.Protocol --------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._transport.set_write_buffer_limits(_RECORD_BYTES)
        self._transport.write(self._greeting)
        self._disconnected.clear()
        self._missed_heartbeats = 0

    def data_received(self, data: bytes) -> None:
        self._missed_heartbeats = 0
        if self.is_up:
            return
        self.is_up = self._has_connected = True
        self._is_on_demand = self._host.is_name
        self._write()
        now_ns = time.monotonic_ns()
        probes, self._waiting_probes = self._waiting_probes, []
        for deadline_ns, message in probes:
            if now_ns <= deadline_ns:
                self.send(message)

    def connection_lost(self, error: Exception | None) -> None:
        self.is_up = self._is_paused = False
        self._drop_queue()
        self._disconnected.set()

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        self._write()


class _Incoming(asyncio.Protocol):
    """A connection that a peer has opened."""

    def __init__(self, owner: PeerTransport) -> None:
        self._owner = owner
        self._transport: Any = None
        self._greeting: Greeting | None = None
        self._buffer = bytearray()
        self._last_ack_s = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        try:
            self._read()
        except msgspec.DecodeError:
            self._transport.abort()
            return
        now_s = time.monotonic()
        if self._greeting is not None and now_s - self._last_ack_s > _HEARTBEAT_S / 2:
            self._last_ack_s = now_s
            self._transport.write(_ALIVE)

    def _read(self) -> None:
        """Handle all complete records."""
        start = 0 if self._greeting is not None else len(MAGIC)
        while len(self._buffer) >= start + 4:
            end = start + 4 + int.from_bytes(self._buffer[start : start + 4], "big")
            if len(self._buffer) < end:
                break
            content = bytes(self._buffer[start + 4 : end])
            start = end
            if self._greeting is None:
                self._check_greeting(content)
            elif content:
                self._owner.on_record(self._greeting, content)
        if self._greeting is not None:
            del self._buffer[:start]

    def _check_greeting(self, content: bytes) -> None:
        """Check the sender and recipient, because the port may have been reused by another node."""
        greeting = _greeting_decoder.decode(content)
        if not self._owner.accepts(greeting):
            raise msgspec.ValidationError(
                f"node {self._owner.node} rejected a connection whose handshake names an "
                f"unexpected sender or recipient: {greeting}"
            )
        self._greeting = greeting
