"""One-way probes, which test whether a message gets through a link.

Probes never rely on the proxies or on splitbrain's record of the faults.

If both nodes have control sockets, the *node link* from i to j is probed with a numbered message.
Node i sends it over its normal data link, and j is queried for that number. The message is resent
periodically, because a transport can drop messages while it reconnects. The result is None if /proc
shows that either node is dead or stopped, or if a control socket does not respond.

A *client link* is probed with a new HTTP/2 connection through the node's client proxy, similar to a
gRPC connection. The probe consists of a preface, a settings frame of distinctive length, and a
ping.

- If the ping is acknowledged, both directions work.
- Otherwise the probe still counts as delivered if the kernel shows a new connection that has
  received exactly the number of bytes sent.
- The return direction is blocked if the probe was delivered but no bytes came back. If the probe
  was not delivered, the return direction is untested, and its result is None.
- A negative result is confirmed by pinging the node directly, without the proxy. If that also
  fails, the result is None, because the node is dead, is paused, or does not support HTTP/2.

``BareProbes`` probes programs that have no control socket.

The number of bytes that each socket has received comes from sock_diag(7), which needs no
privileges. Neither a proxy nor a node can therefore fake the delivery of a probe.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
import struct
from collections import Counter
from collections.abc import AsyncIterator, Iterator

import msgspec

from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.real.node import RealNode
from splitbrain.substrates.real.process import ProcessHost
from splitbrain.substrates.real.testbed import HOST
from splitbrain.substrates.tools.procfs import socket_inodes

_SOCK_DIAG = 4
_BY_FAMILY = 20
_DONE = 3
_ERROR = 2
_REQUEST_DUMP = 0x301
_INFO = 2
_ESTABLISHED = 1 << 1
# The TCP states ESTABLISHED, FIN_WAIT1, FIN_WAIT2 and CLOSE_WAIT.
_STATES = _ESTABLISHED | (1 << 4) | (1 << 5) | (1 << 8)
_BYTES_RECEIVED_AT = 128
_MESSAGE_BYTES = 72
_PEER_AT, _INODE_AT = 24, 68
_LOOPBACK = socket.inet_aton("127.0.0.1")


Node = RealNode[ProcessHost]


class Connection(msgspec.Struct, frozen=True):
    """A connection to a local port, with the peer's port and the number of bytes received."""

    peer_port: int
    bytes_received: int


def connections_of(port: int) -> tuple[Connection, ...]:
    """Return all IPv4 connections on a local TCP port, in the kernel's order.

    Raises:
        OSError: sock_diag is unavailable, as in some sandboxes.
    """
    connections = (_parse(message, port) for message in _dump(_STATES))
    return tuple(connection for connection in connections if connection is not None)


def connected_inodes(port: int) -> frozenset[int]:
    """Return the inodes of the local sockets that are connected to a loopback port.

    ``/proc/PID/fd`` shows which process owns each inode.

    Raises:
        OSError: sock_diag is unavailable.
    """
    return frozenset(
        struct.unpack_from("=I", message, _INODE_AT)[0]
        for message in _dump(_ESTABLISHED)
        if struct.unpack_from("!H", message, 6)[0] == port
        and message[_PEER_AT : _PEER_AT + 4] == _LOOPBACK
    )


def _dump(states: int) -> Iterator[bytes]:
    """Yield a struct inet_diag_msg for each IPv4 TCP socket in one of the given states."""
    body = struct.pack("=BBBxI", socket.AF_INET, socket.IPPROTO_TCP, 1 << (_INFO - 1), states)
    body += struct.pack("!HH", 0, 0) + bytes(36) + b"\xff" * 8
    header = struct.pack("=IHHII", 16 + len(body), _BY_FAMILY, _REQUEST_DUMP, 1, 0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as link:
        link.settimeout(1.0)
        link.send(header + body)
        while True:
            data = link.recv(1 << 18)
            while data:
                length, kind = struct.unpack_from("=IH", data)
                if kind == _DONE:
                    return
                if kind == _ERROR:
                    code = -struct.unpack_from("=i", data, 16)[0]
                    raise OSError(
                        code,
                        "cannot list the open sockets: the kernel rejected a sock_diag request",
                    )
                yield data[16:length]
                data = data[(length + 3) & ~3 :]


def _parse(message: bytes, port: int) -> Connection | None:
    source, peer = struct.unpack_from("!HH", message, 4)
    if source != port:
        return None
    offset = _MESSAGE_BYTES
    while offset + 4 <= len(message):
        length, kind = struct.unpack_from("=HH", message, offset)
        if kind == _INFO and length >= 4 + _BYTES_RECEIVED_AT + 8:
            count = struct.unpack_from("=Q", message, offset + 4 + _BYTES_RECEIVED_AT)[0]
            return Connection(peer, count)
        offset += (max(length, 4) + 3) & ~3
    return None


_ARRIVAL_POLL_S = (0.005, 0.01, 0.02, 0.04)
_PROBE_INTERVAL_S = 0.1
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_SETTINGS, _PING, _ACK = 4, 6, 1


async def probe_link(sender: Node, receiver: Node, nonce: int, timeout_s: float) -> bool | None:
    """Return whether a numbered message from sender to receiver arrives within ``timeout_s``."""
    if not (_can_respond(sender) and _can_respond(receiver)):
        return None
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    next_send, polls, is_sent = 0.0, 0, False
    try:
        while True:
            now = loop.time()
            if now >= next_send:
                wait_s = max(0.0, deadline - now)
                await _call(
                    sender,
                    "probe-send",
                    {"to": receiver.name, "nonce": nonce, "wait_s": wait_s},
                )
                next_send, is_sent = loop.time() + _PROBE_INTERVAL_S, True
            response = await _call(receiver, "probe-seen", {"nonce": nonce})
            if response.get("seen"):
                return True
            if is_sent and loop.time() >= deadline:
                break
            await asyncio.sleep(_ARRIVAL_POLL_S[min(polls, len(_ARRIVAL_POLL_S) - 1)])
            polls += 1
    except (OSError, ValueError):
        return None
    return False if _can_respond(sender) and _can_respond(receiver) else None


async def _call(node: Node, verb: str, arguments: dict[str, object]) -> dict[str, object]:
    return dict(await node.control(verb, arguments, timeout_s=1.0))


def _can_respond(node: Node) -> bool:
    return node.controllable and node.host.program_state() == "running"


class ClientProbe(msgspec.Struct, frozen=True):
    """The result of a probe through a client proxy. A field is None if it is unknown.

    Attributes:
        arrived: whether bytes got from the client to the node.
        answered: whether bytes got from the node to the client.
    """

    arrived: bool | None
    answered: bool | None


async def probe_client(
    node: Node, port: int | None, nonce: int, timeout_s: float
) -> ClientProbe:
    """Probe the links between the clients and ``node``, through the client proxy at ``port``.

    If there is no proxy, the probe goes directly to the node.
    """
    if node.host.program_state() != "running":
        return ClientProbe(None, None)
    node_port = split_address(node.address)[1]
    old_peers = {connection.peer_port for connection in _connections_of(node_port)}
    ping = _Ping(nonce)
    async with ping.connected(port or node_port, timeout_s):
        arrived = ping.acknowledged or any(
            connection.peer_port not in old_peers
            and connection.bytes_received == len(ping.payload)
            for connection in _connections_of(node_port)
        )
    if ping.acknowledged:
        return ClientProbe(True, True)
    direct_ping = _Ping(nonce + 1)
    async with direct_ping.connected(node_port, max(timeout_s, 0.5)):
        if not direct_ping.acknowledged:
            return ClientProbe(None, None)
    if ping.came_back:
        return ClientProbe(arrived, True)
    return ClientProbe(arrived, False if arrived else None)


def _connections_of(port: int) -> tuple[Connection, ...]:
    try:
        return connections_of(port)
    except OSError:
        return ()


class _Ping:
    """One HTTP/2 connection with one ping."""

    def __init__(self, nonce: int) -> None:
        self._data = struct.pack("!Q", nonce & (2**64 - 1))
        # Unknown settings are ignored (RFC 9113, 6.5.2), so they can pad the probe to a distinctive
        # length.
        settings = b"".join(struct.pack("!HI", 0xF000 + i, i) for i in range(20 + nonce % 97))
        self.payload = _PREFACE + _frame(_SETTINGS, 0, settings) + _frame(_PING, 0, self._data)
        self.came_back = False
        self.acknowledged = False

    @contextlib.asynccontextmanager
    async def connected(self, port: int, timeout_s: float) -> AsyncIterator[None]:
        """Send the ping and wait for the response. The connection stays open inside the context."""
        writer: asyncio.StreamWriter | None = None
        try:
            with contextlib.suppress(OSError):  # includes TimeoutError, a valid outcome
                async with asyncio.timeout(timeout_s):
                    reader, writer = await asyncio.open_connection(HOST, port)
                    writer.write(self.payload)
                    await self._listen(reader)
            yield
        finally:
            if writer is not None:
                writer.close()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()

    async def _listen(self, reader: asyncio.StreamReader) -> None:
        response = _frame(_PING, _ACK, self._data)
        received = b""
        while data := await reader.read(1 << 14):
            self.came_back = True
            received = (received + data)[-(1 << 16) :]
            if response in received:
                self.acknowledged = True
                return


def _frame(kind: int, flags: int, body: bytes) -> bytes:
    return struct.pack("!I", len(body))[1:] + struct.pack("!BBI", kind, flags, 0) + body


_PROBE_TEXT = b"PRI * HTTP/2.0"
"""The text of a probe. To HTTP and line-based protocols, it looks like an incomplete request."""

_POLL_S = (0.001, 0.001, 0.002, 0.004, 0.008, 0.016)
_BYPASS_POLL_S = 0.003
"""This is short, because a connection opened for one request may last only a few milliseconds."""
_RETRY_S = 0.05
_DIRECT_TIMEOUT_S = 3.0
"""The timeout for a direct probe. It must be long enough for a very busy machine."""
_LINGER_S = 0.1
"""How long a direct probe stays connected, to see whether the program drops it."""
_NOTICE_DIVISOR = 4
"""A close within ``_LINGER_S`` / this value of the probe's own close counts as a reaction to it."""
_TIMEOUT_FACTOR = 30
"""A proxied probe is allowed this many times the duration of a direct probe."""
_TIMEOUT_MAX_S = 3.0
"""The upper limit for the extended timeout."""


class _ProbeResult(msgspec.Struct, frozen=True):
    """The result of a probe.

    Attributes:
        arrived_ms: the time until the probe arrived, or None if it did not.
        answered: whether data or an end of stream came back.
        dropped: whether the node closed or reset the connection on its own initiative.
    """

    arrived_ms: float | None = None
    answered: bool = False
    dropped: bool = False


class BareProbes:
    """Probes that open a new connection and send too few bytes to form a request.

    Each probe goes through the link's proxy, like the sender's own connections. It counts as
    delivered in either of these cases:

    - The kernel shows a new connection on the receiver's port that has received exactly the number
      of bytes sent.
    - Anything comes back, even an end of stream, because a proxy never sends anything by itself.

    Concurrent probes of one port use different lengths. Probes are harmless: the receiver sees a
    client that disconnects in the middle of its first line.

    A negative result requires both of these conditions:

    - A direct probe of the receiver's port, without the proxy, is delivered.
    - None of the sender's processes is connected directly to that port. A program that ignores the
      addresses it was given bypasses the proxy, so its link is not actually cut.
    """

    def __init__(self) -> None:
        self._used_lengths: dict[int, set[int]] = {}
        self.sent_bytes: Counter[int] = Counter()
        """The number of bytes that probes have sent to each port."""

    async def reaches(
        self, sender: Node, receiver: Node, port: int, timeout_s: float
    ) -> bool | None:
        """Return whether bytes get from ``sender`` to ``receiver`` through the proxy at ``port``.

        The result is None if either node is dead or stopped, or if probes cannot be detected at the
        receiver.
        """
        if not (_is_running(sender) and _is_running(receiver)):
            return None
        receiver_port = _port_of(receiver)
        bypass = asyncio.ensure_future(_wait_for_bypass(sender, receiver_port))
        try:
            observation, check = await self._probe_and_check(port, receiver_port, timeout_s)
            if observation.arrived_ms is not None or bypass.done():
                return True
        finally:
            bypass.cancel()
        if check.arrived_ms is None or not (_is_running(sender) and _is_running(receiver)):
            return None
        return False

    async def one_way_ms(
        self, receiver: Node, port: int, timeout_s: float, *, size: int = 1
    ) -> float | None:
        """Time the delivery of ``size`` bytes to ``receiver`` through the proxy at ``port``.

        The result is None on a timeout, or if the receiver responds before it has received all the
        bytes.
        """
        if not _is_running(receiver):
            return None
        observation = await self._probe(port, _port_of(receiver), timeout_s, size=size)
        return None if size > 1 and observation.answered else observation.arrived_ms

    async def probe_client(self, node: Node, port: int | None, timeout_s: float) -> ClientProbe:
        """Probe the links between the clients and ``node``, through its client proxy at ``port``.

        The return direction can be tested only if the program responds, or closes the connection
        after the client does. If the program drops every client immediately, the only conclusive
        result is that both directions work.
        """
        if not _is_running(node):
            return ClientProbe(None, None)
        node_port = _port_of(node)
        observation, check = await self._probe_and_check(
            port or node_port, node_port, timeout_s, hang_up=True
        )
        if observation.answered:
            return ClientProbe(True, True)
        if check.arrived_ms is None or (check.dropped and observation.arrived_ms is None):
            return ClientProbe(None, None)
        arrived = observation.arrived_ms is not None
        return ClientProbe(arrived, False if arrived and check.answered else None)

    async def _probe_and_check(
        self, port: int, node_port: int, timeout_s: float, *, hang_up: bool = False
    ) -> tuple[_ProbeResult, _ProbeResult]:
        """Probe through the proxy and, if there is no response, directly. Return both results.

        A slow direct probe indicates a busy machine, so the proxied probe is then repeated with a
        longer timeout.
        """
        observation = await self._probe(port, node_port, timeout_s, hang_up=hang_up)
        if observation.answered or (observation.arrived_ms is not None and not hang_up):
            return observation, observation
        check = await self._probe(
            node_port,
            node_port,
            max(timeout_s, _DIRECT_TIMEOUT_S),
            hang_up=hang_up,
            linger_s=_LINGER_S,
        )
        longer_timeout_s = min(
            _TIMEOUT_FACTOR * (check.arrived_ms or 0.0) / 1000, _TIMEOUT_MAX_S
        )
        if longer_timeout_s > timeout_s:
            observation = await self._probe(port, node_port, longer_timeout_s, hang_up=hang_up)
        return observation, check

    async def _probe(
        self,
        port: int,
        node_port: int,
        timeout_s: float,
        *,
        hang_up: bool = False,
        linger_s: float = 0.0,
        size: int = 1,
    ) -> _ProbeResult:
        """Probe ``port``, which forwards to ``node_port``, until delivery or the timeout.

        If a connection is refused or reset, the probe is retried on a new one.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        observation = _ProbeResult()
        with self._length(node_port, size) as length:
            while True:
                self.sent_bytes[port] += length
                with contextlib.suppress(OSError):  # includes TimeoutError
                    observation = await _try_once(
                        port, node_port, length, deadline, linger_s if hang_up else None
                    )
                if observation.arrived_ms is not None or loop.time() + _RETRY_S >= deadline:
                    return observation
                await asyncio.sleep(_RETRY_S)

    @contextlib.contextmanager
    def _length(self, port: int, minimum: int) -> Iterator[int]:
        """Reserve the smallest odd length from ``minimum`` that no active probe of the port uses.

        Lengths are odd because the kernel counts a FIN as one additional byte.
        """
        used_lengths = self._used_lengths.setdefault(port, set())
        length = next(n for n in itertools.count(minimum | 1, 2) if n not in used_lengths)
        used_lengths.add(length)
        try:
            yield length
        finally:
            used_lengths.discard(length)


async def _try_once(
    port: int, node_port: int, length: int, deadline: float, linger_s: float | None
) -> _ProbeResult:
    """Probe over a single connection.

    If ``linger_s`` is set, the connection is half-closed that long after the bytes arrive.

    Raises:
        OSError: the connection failed or timed out.
    """
    loop = asyncio.get_running_loop()
    old_peers = {connection.peer_port for connection in _connections_of(node_port)}
    async with asyncio.timeout_at(deadline):
        reader, writer = await asyncio.open_connection(HOST, port)
    reply = asyncio.ensure_future(_first_reply(reader))
    try:
        start = loop.time()
        writer.write((_PROBE_TEXT * (length // len(_PROBE_TEXT) + 1))[:length])
        arrived = False
        for wait_s in itertools.chain(_POLL_S, itertools.repeat(_POLL_S[-1])):
            arrived = (reply.done() and reply.result() is not None) or any(
                connection.peer_port not in old_peers and connection.bytes_received == length
                for connection in _connections_of(node_port)
            )
            if arrived or reply.done() or loop.time() >= deadline:
                break
            await asyncio.wait([reply], timeout=wait_s)
        took_ms = (loop.time() - start) * 1000
        if arrived and linger_s and not reply.done():
            await asyncio.wait([reply], timeout=linger_s)
        dropped = reply.done() and not reply.result()
        if arrived and linger_s is not None and not reply.done():
            closed_at = loop.time()
            writer.write_eof()
            await asyncio.wait([reply], timeout=max(0.0, deadline - closed_at))
            was_late = loop.time() - closed_at > linger_s / _NOTICE_DIVISOR
            dropped = reply.done() and not reply.result() and was_late
        answered = reply.done() and reply.result() is not None
        return _ProbeResult(took_ms if arrived else None, answered, dropped)
    finally:
        reply.cancel()
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


async def _first_reply(reader: asyncio.StreamReader) -> bytes | None:
    """Return the first byte of the reply, b"" at end of stream, or None after a reset."""
    try:
        return await reader.read(1)
    except OSError:
        return None


async def _wait_for_bypass(sender: Node, port: int) -> None:
    """Wait until one of the sender's processes is connected directly to ``port``."""
    pids = await asyncio.to_thread(sender.host.pids)
    while True:
        try:
            inodes = connected_inodes(port)
        except OSError:
            inodes = frozenset()
        if inodes and any(inodes & socket_inodes(pid) for pid in pids):
            return
        await asyncio.sleep(_BYPASS_POLL_S)


def _is_running(node: Node) -> bool:
    return node.host.program_state() == "running"


def _port_of(node: Node) -> int:
    return split_address(node.address)[1]
