"""The agent's UDP socket, over which it exchanges heartbeats, probes and echoes with its peers.

Firewall rules and queues treat these datagrams like any other packet between the nodes, so the
datagrams show the real effect of a fault. A probe counts as delivered only if this socket received
it. The rules are never consulted.

Each datagram carries a sequence number and its send time, which let the receiver count duplicate
and reordered datagrams and measure latency. The number lost is the sender's count minus the
receiver's. Datagrams carry their own checksum instead of a UDP checksum, because the kernel would
otherwise drop corrupted ones before they could be counted.

    >>> heartbeat = Datagram(HEARTBEAT, "n1", epoch=7, sequence=1, sent_ns=1000, nonce=0)
    >>> data = encode(heartbeat, "s3cret")
    >>> decode(data, "s3cret") == heartbeat, decode(data, "other") is None
    (True, True)
    >>> is_damaged(data), is_damaged(data[:-1] + b"?")
    (False, True)

The secret provides no security. It only separates the datagrams of two runs on one machine.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import socket
import struct
import zlib
from collections.abc import Mapping
from typing import Any, Callable, NamedTuple

from .arguments import Rejected
from .loop import Loop, Timer

NO_CHECKSUM = 11
"""Linux's SO_NO_CHECK option, which disables UDP checksums on outgoing datagrams."""

HEARTBEAT, PROBE, ECHO, ECHO_REPLY = 1, 2, 3, 4

_HEADER = struct.Struct("!4s8sBQQqQ")
_CHECKSUM = struct.Struct("!I")
_MAGIC = b"SBag"
_WINDOW = 4096
_PAST_EPOCHS_MAX = 64


CLIENT = "client"
"""The sender name used by clients. Their datagrams are not counted, and replies go to the source
address.
"""
_PROBES_MAX = 65_536
_PROBE_INTERVAL_NS = 40_000_000
_ECHO_INTERVAL_NS = 250_000_000
_BATCH = 256
Respond = Callable[[Mapping[str, Any]], None]
SocketAddress = tuple[str, int]


class Datagram(NamedTuple):
    """A datagram exchanged between agents.

    Attributes:
        kind: ``HEARTBEAT``, ``PROBE``, ``ECHO`` or ``ECHO_REPLY``.
        sender: the node's name, or ``client``.
        epoch: identifies the sending process. Each process starts its sequence numbers at 1.
        sequence: the datagram's number among those from this sender to this receiver.
        sent_ns: the send time on the sender's monotonic clock.
        nonce: identifies a probe or an echo.
    """

    kind: int
    sender: str
    epoch: int
    sequence: int
    sent_ns: int
    nonce: int


def _run_tag(secret: str) -> bytes:
    return hashlib.sha256(secret.encode()).digest()[:8]


def encode(datagram: Datagram, secret: str) -> bytes:
    kind, sender, epoch, sequence, sent_ns, nonce = datagram
    head = _HEADER.pack(_MAGIC, _run_tag(secret), kind, epoch, sequence, sent_ns, nonce)
    body = head + sender.encode()
    return _CHECKSUM.pack(zlib.crc32(body)) + body


def is_damaged(data: bytes) -> bool:
    """Return whether the datagram's checksum is wrong."""
    return data[: _CHECKSUM.size] != _CHECKSUM.pack(zlib.crc32(data[_CHECKSUM.size :]))


def decode(data: bytes, secret: str) -> Datagram | None:
    """Decode a datagram. Return None if it is corrupted or belongs to another run."""
    if len(data) < _CHECKSUM.size + _HEADER.size or is_damaged(data):
        return None
    magic, tag, kind, epoch, sequence, sent_ns, nonce = _HEADER.unpack_from(
        data, _CHECKSUM.size
    )
    if magic != _MAGIC or tag != _run_tag(secret):
        return None
    try:
        sender = data[_CHECKSUM.size + _HEADER.size :].decode()
    except UnicodeDecodeError:
        return None
    return Datagram(kind, sender, epoch, sequence, sent_ns, nonce)


class Tally:
    """Statistics for the datagrams received from one sender.

    Attributes:
        received: datagrams that arrived, including duplicates.
        duplicates: datagrams whose sequence number had already arrived.
        reordered: datagrams that arrived after one with a higher sequence number.
        lateness_ns: the total latency, or 0 if the sender and receiver do not share a clock.
        damaged: datagrams with a wrong checksum. They are not included in ``received``.
    """

    def __init__(self, *, same_clock: bool) -> None:
        self.received = self.duplicates = self.reordered = self.lateness_ns = self.damaged = 0
        self._same_clock = same_clock
        self._epoch = 0
        self._past_epochs: list[int] = []
        self._highest = 0
        self._recent: set[int] = set()

    def count(self, datagram: Datagram, now_ns: int) -> None:
        """Count a datagram, unless it is a late one from the sender's previous process."""
        if datagram.epoch != self._epoch and not self._start_epoch(datagram.epoch):
            return
        sequence = datagram.sequence
        self.received += 1
        if self._same_clock:
            self.lateness_ns += now_ns - datagram.sent_ns
        if sequence in self._recent or sequence <= self._highest - _WINDOW:
            self.duplicates += 1
            return
        self._recent.add(sequence)
        if sequence < self._highest:
            self.reordered += 1
            return
        self._highest = sequence
        if len(self._recent) > 2 * _WINDOW:
            self._recent = {recent for recent in self._recent if recent > sequence - _WINDOW}

    def _start_epoch(self, epoch: int) -> bool:
        if epoch in self._past_epochs:
            return False
        self._past_epochs = [*self._past_epochs[1 - _PAST_EPOCHS_MAX :], self._epoch]
        self._epoch, self._highest, self._recent = epoch, 0, set()
        return True

    def counts(self) -> dict[str, int]:
        return {
            "received": self.received,
            "duplicates": self.duplicates,
            "reordered": self.reordered,
            "lateness_ns": self.lateness_ns,
            "damaged": self.damaged,
        }


class Endpoint:
    """The UDP socket and the record of what it has sent and received."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._socket: socket.socket | None = None
        self._port = 0
        self._name = self._secret = ""
        self._epoch = loop.now_ns()
        self._peers: dict[str, tuple[str, int]] = {}
        self._heartbeat_ns = 0
        self._same_clock = True
        self._heartbeat_timer: Timer | None = None
        self._sent: dict[str, int] = {}
        self._tallies: dict[str, Tally] = {}
        self._arrived_probes: dict[int, None] = {}
        self._probe_waiters: dict[int, list[Callable[[], None]]] = {}
        self._echo_callbacks: dict[int, Callable[[int], None]] = {}
        self._last_echo_nonce = 0

    def configure(
        self,
        name: str,
        port: int,
        secret: str,
        peers: Mapping[str, str],
        *,
        heartbeat_ms: float,
        same_clock: bool,
    ) -> None:
        """Set the name, port and peers. Existing peers keep their counts."""
        if self._socket is None or port != self._port:
            self._open(port)
        self._name, self._secret, self._same_clock = name, secret, same_clock
        self._peers = {peer: (ip, port) for peer, ip in peers.items()}
        self._heartbeat_ns = int(heartbeat_ms * 1e6)
        if self._heartbeat_timer is not None:
            self._heartbeat_timer.cancel()
        self._send_heartbeats(self._loop.now_ns())

    def close(self) -> None:
        """Stop sending heartbeats and close the socket."""
        if self._heartbeat_timer is not None:
            self._heartbeat_timer.cancel()
        if self._socket is not None:
            self._loop.unwatch(self._socket)
            self._socket.close()
            self._socket = None

    def _open(self, port: int) -> None:
        self.close()
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 21)
            sock.setsockopt(socket.SOL_SOCKET, NO_CHECKSUM, 1)
            sock.bind(("", port))
        except OSError as error:
            sock.close()
            raise Rejected(f"cannot open UDP port {port}: {error.strerror}") from None
        self._socket, self._port = sock, port
        self._loop.watch(sock, self._receive)

    # --- sending --------------------------------------------------------------------------------

    def _send_heartbeats(self, due_ns: int) -> None:
        for peer in self._peers:
            self._send(HEARTBEAT, peer, 0)
        # Skip the heartbeats missed during a stall, because a burst would add load.
        due_ns = max(due_ns + self._heartbeat_ns, self._loop.now_ns())
        self._heartbeat_timer = self._loop.call_at(
            due_ns, lambda: self._send_heartbeats(due_ns)
        )

    def _send(
        self, kind: int, peer: str, nonce: int, address: SocketAddress | None = None
    ) -> None:
        number = 0
        if peer in self._peers:
            address = self._peers[peer]
            number = self._sent[peer] = self._sent.get(peer, 0) + 1
        now_ns = self._loop.now_ns()
        data = encode(
            Datagram(kind, self._name, self._epoch, number, now_ns, nonce), self._secret
        )
        assert self._socket is not None
        assert address is not None
        # If blocked or unroutable, it counts as sent and lost
        with contextlib.suppress(OSError):
            self._socket.sendto(data, address)

    def _check_peer(self, peer: str, address: SocketAddress | None) -> None:
        if self._socket is None:
            raise Rejected(
                "no peers are configured in the network fault agent. Send the agent a "
                "'peers' request first"
            )
        if address is None and peer not in self._peers:
            raise Rejected(
                f"unknown peer {peer!r}: expected one of {', '.join(sorted(self._peers))}"
            )

    def probe(self, peer: str, nonce: int, for_s: float, address: SocketAddress | None) -> None:
        """Send the nonce now, and keep resending it for ``for_s`` seconds."""
        self._check_peer(peer, address)
        deadline_ns = self._loop.now_ns() + int(for_s * 1e9)

        def send() -> None:
            self._send(PROBE, peer, nonce, address)
            due_ns = self._loop.now_ns() + _PROBE_INTERVAL_NS
            if due_ns < deadline_ns:
                self._loop.call_at(due_ns, send)

        send()

    def echo(self, peer: str, wait_s: float, answer: Respond) -> None:
        """Respond with ``round_trip_ms`` for the first echo to return, or null on a timeout."""
        self._check_peer(peer, None)
        deadline_ns = self._loop.now_ns() + int(wait_s * 1e9)
        nonces: list[int] = []
        timers: list[Timer] = []

        def finish(round_trip_ms: float | None) -> None:
            for nonce in nonces:
                self._echo_callbacks.pop(nonce, None)
            for timer in timers:
                timer.cancel()
            answer({"round_trip_ms": round_trip_ms})

        def send() -> None:
            sent_ns = self._loop.now_ns()
            self._last_echo_nonce += 1
            nonces.append(self._last_echo_nonce)
            self._echo_callbacks[self._last_echo_nonce] = lambda now_ns: finish(
                (now_ns - sent_ns) / 1e6
            )
            if sent_ns + _ECHO_INTERVAL_NS < deadline_ns:
                timers.append(self._loop.call_at(sent_ns + _ECHO_INTERVAL_NS, send))
            self._send(ECHO, peer, self._last_echo_nonce)

        timers.append(self._loop.call_at(deadline_ns, lambda: finish(None)))
        send()

    def burst(self, peer: str, count: int, wait_s: float, answer: Respond) -> None:
        """Send ``count`` echoes, and respond with the total ``took_ms``, or null on a timeout."""
        self._check_peer(peer, None)
        sent_ns = self._loop.now_ns()
        nonces = range(self._last_echo_nonce + 1, self._last_echo_nonce + count + 1)
        self._last_echo_nonce += count
        pending = set(nonces)

        def finish(took_ms: float | None) -> None:
            timer.cancel()
            for nonce in pending:
                self._echo_callbacks.pop(nonce, None)
            answer({"took_ms": took_ms})

        def on_reply(nonce: int, now_ns: int) -> None:
            self._echo_callbacks.pop(nonce, None)
            pending.discard(nonce)
            if not pending:
                finish((now_ns - sent_ns) / 1e6)

        timer = self._loop.call_at(sent_ns + int(wait_s * 1e9), lambda: finish(None))
        for nonce in nonces:
            self._echo_callbacks[nonce] = functools.partial(on_reply, nonce)
            self._send(ECHO, peer, nonce)

    # --- receiving ------------------------------------------------------------------------------

    def _receive(self) -> None:
        for _ in range(_BATCH):
            if self._socket is None:
                return
            try:
                data, address = self._socket.recvfrom(2048)
            except OSError:  # no more data, or an ICMP error for an earlier datagram
                return
            datagram = decode(data, self._secret)
            if datagram is not None:
                self._handle(datagram, address)
            elif is_damaged(data):
                self._count_damaged(address)

    def _handle(self, datagram: Datagram, address: SocketAddress) -> None:
        now_ns = self._loop.now_ns()
        sender = datagram.sender
        if sender in self._peers:
            self._tally(sender).count(datagram, now_ns)
        elif sender != CLIENT:
            return
        if datagram.kind == PROBE:
            self._probe_arrived(datagram.nonce)
        elif datagram.kind == ECHO:
            self._send(ECHO_REPLY, sender, datagram.nonce, address)
        elif datagram.kind == ECHO_REPLY and datagram.nonce in self._echo_callbacks:
            self._echo_callbacks[datagram.nonce](now_ns)

    def _count_damaged(self, address: SocketAddress) -> None:
        """Attribute a corrupted datagram to a peer by its source address."""
        for peer, peer_address in self._peers.items():
            if peer_address == address:
                self._tally(peer).damaged += 1

    def _tally(self, peer: str) -> Tally:
        tally = self._tallies.get(peer)
        if tally is None:
            tally = self._tallies[peer] = Tally(same_clock=self._same_clock)
        return tally

    def _probe_arrived(self, nonce: int) -> None:
        self._arrived_probes[nonce] = None
        if len(self._arrived_probes) > _PROBES_MAX:
            del self._arrived_probes[next(iter(self._arrived_probes))]
        for notify in self._probe_waiters.pop(nonce, []):
            notify()

    def await_probe(self, nonce: int, wait_s: float, answer: Respond) -> None:
        """Respond with ``seen``, which is true if the probe arrives within ``wait_s`` seconds."""
        if nonce in self._arrived_probes or wait_s <= 0:
            answer({"seen": nonce in self._arrived_probes})
            return

        def time_out() -> None:
            self._probe_waiters[nonce].remove(on_arrival)
            if not self._probe_waiters[nonce]:
                del self._probe_waiters[nonce]
            answer({"seen": False})

        timer = self._loop.call_at(self._loop.now_ns() + int(wait_s * 1e9), time_out)

        def on_arrival() -> None:
            timer.cancel()
            answer({"seen": True})

        self._probe_waiters.setdefault(nonce, []).append(on_arrival)

    def counts(self) -> Mapping[str, Any]:
        return {
            "sent": dict(self._sent),
            "received": {peer: tally.counts() for peer, tally in self._tallies.items()},
        }
