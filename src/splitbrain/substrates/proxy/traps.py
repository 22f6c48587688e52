"""Traps, which hold one request or its reply during one operation of a client.

The proxy does not parse any protocol. It counts *exchanges*: an exchange begins when the client
sends data on a connection on which it has not sent anything since the trap was armed, or since the
server last sent data. A trap catches one exchange, and holds one direction of its connection.

    reply    The server's bytes are never delivered. The connection is reset after ``after_ms``, or
             stalls until the operation ends and is reset then.
    request  The client's bytes are delivered ``after_ms`` after the operation has ended.

The receiver therefore always gets a prefix of the stream, without any gap.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Callable
from typing import Protocol

import msgspec

from splitbrain.substrates.proxy import TrapReport, TrapSpec

_RESPONSE_S = 1.0
"""How long to wait for the server to respond to a late request."""


class Connection(Protocol):
    """The part of a proxied connection that a trap controls."""

    trap: Trap | None
    """The trap that has caught this connection."""

    def hold(self, *, forward: bool) -> None:
        """Stop forwarding the client's bytes, or else the server's."""

    def release(self) -> None:
        """Deliver the held bytes, and resume forwarding."""

    def reset(self) -> None:
        """Close both sockets with RST."""


class Trap:
    """The state of one trap.

    Attributes:
        report: what has happened so far.
    """

    def __init__(self, spec: TrapSpec) -> None:
        self.spec = spec
        self.report = TrapReport()
        self._is_armed = True
        self._awaiting_reply: set[Connection] = set()
        self._caught: Connection | None = None
        self._is_holding_request = False
        self._timer: asyncio.TimerHandle | None = None

    def on_request(self, connection: Connection, data: bytes) -> None:
        """Handle data from the client, before it is forwarded."""
        self._update(checksum=zlib.crc32(data, self.report.checksum))
        if connection in self._awaiting_reply:
            return
        self._awaiting_reply.add(connection)
        self._update(exchanges=self.report.exchanges + 1)
        is_due = self.spec.holds is not None and self.report.exchanges > self.spec.skip
        if is_due and self._caught is None and connection.trap is None:
            self._caught = connection
            connection.trap = self
            self._is_holding_request = self.spec.holds == "request"
            self._update(caught=True)
            connection.hold(forward=self._is_holding_request)

    def on_reply(self, connection: Connection) -> None:
        """Handle data from the server, before it is forwarded."""
        self._awaiting_reply.discard(connection)
        if connection is not self._caught or self._is_holding_request or self.report.answered:
            return
        self._update(answered=True)
        if self.spec.holds == "request":
            self._finish()
        elif not self.spec.stalls:
            self._timer = self._call_later(self.spec.after_ms / 1000, connection.reset)

    def on_server_closed(self) -> None:
        """Record that the server closed the caught connection while the request was held."""
        if self._is_holding_request:
            self._update(rejected=True)

    def disarm(self) -> None:
        """End the operation, and start to end the fault. Later calls have no effect."""
        if not self._is_armed:
            return
        self._is_armed = False
        if self._caught is not None and self._is_holding_request:
            self._timer = self._call_later(self.spec.after_ms / 1000, self._deliver)
            return
        if self._caught is not None and self.report.answered:
            self._caught.reset()
        elif self._caught is not None:
            self._caught.release()
        self._finish()

    def _deliver(self) -> None:
        assert self._caught is not None
        self._is_holding_request = False
        self._caught.release()
        self._timer = self._call_later(0 if self.report.rejected else _RESPONSE_S, self._finish)

    def _finish(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._caught is not None:
            self._caught.trap = None
        self._update(is_over=True)

    def _update(self, **changes: object) -> None:
        self.report = msgspec.structs.replace(self.report, **changes)

    @staticmethod
    def _call_later(delay_s: float, action: Callable[[], None]) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(delay_s, action)
