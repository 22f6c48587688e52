"""The datagrams that agents send each other, and how a receiver counts them.  Pure.

Every datagram to a peer has a sequence number and the time at which it was sent.  So the receiver
can count duplicates and reordered datagrams, and measure their latency.  The number of lost datagrams
is the sender's count minus the receiver's.  A datagram has its own checksum, and no UDP checksum,
because the kernel would drop damaged ones.

    >>> heartbeat = Datagram(HEARTBEAT, "n1", epoch=7, sequence=1, sent_ns=1000, nonce=0)
    >>> data = encode(heartbeat, "s3cret")
    >>> decode(data, "s3cret") == heartbeat, decode(data, "other") is None
    (True, True)
    >>> is_damaged(data), is_damaged(data[:-1] + b"?")
    (False, True)

The secret is not for security: it separates the datagrams of two runs on one machine.
"""

from __future__ import annotations

import hashlib
import struct
import zlib
from typing import NamedTuple

NO_CHECKSUM = 11
"""Linux's SO_NO_CHECK: send datagrams without a UDP checksum."""

HEARTBEAT, PROBE, ECHO, ECHO_REPLY = 1, 2, 3, 4

_HEADER = struct.Struct("!4s8sBQQqQ")
_CHECKSUM = struct.Struct("!I")
_MAGIC = b"SBag"
_WINDOW = 4096
_PAST_EPOCHS_MAX = 64


class Datagram(NamedTuple):
    """One datagram.

    Attributes:
        kind: ``HEARTBEAT``, ``PROBE``, ``ECHO`` or its ``ECHO_REPLY``.
        sender: the node's name, or ``client``.
        epoch: identifies the sending process, whose sequence numbers start at 1.
        sequence: counts the datagrams from this sender to this receiver.
        sent_ns: the sender's monotonic clock.
        nonce: of a probe or an echo.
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
    """Whether the checksum is wrong."""
    return data[: _CHECKSUM.size] != _CHECKSUM.pack(zlib.crc32(data[_CHECKSUM.size :]))


def decode(data: bytes, secret: str) -> Datagram | None:
    """The datagram of these bytes; None if it is damaged, or from another run."""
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
    """The counts of one receiver for one sender.

    Attributes:
        received: datagrams that arrived, including duplicates.
        duplicates: those whose sequence number had arrived before.
        reordered: those that arrived after one with a higher sequence number.
        lateness_ns: the sum of all latencies; 0 if sender and receiver do not share a clock.
        damaged: datagrams with a wrong checksum; not included in ``received``.
    """

    def __init__(self, *, same_clock: bool) -> None:
        self.received = self.duplicates = self.reordered = self.lateness_ns = self.damaged = 0
        self._same_clock = same_clock
        self._epoch = 0
        self._past_epochs: list[int] = []
        self._highest = 0
        self._recent: set[int] = set()

    def count(self, datagram: Datagram, now_ns: int) -> None:
        """Count a datagram; late ones from a process that was replaced are ignored."""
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
