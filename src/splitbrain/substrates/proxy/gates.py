"""Gates, at which the calls of a connection can be held. ``watch`` decides which ones are.

A call passes two gates: before the server receives its request, and before the client receives
its reply. Everything behind a held call in the same direction waits too, so the order of bytes is kept.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Literal

from msgspec.structs import replace

from splitbrain.substrates.proxy import CONNECT, HeldCall
from splitbrain.substrates.proxy.digests import digests_of
from splitbrain.substrates.proxy.pipe import END, REPLAY_GAP_S, Ending, Item
from splitbrain.substrates.proxy.protocols.base import (
    Cancellation,
    Delivery,
    ParsedCall,
    Parser,
    Part,
    Side,
    Timeout,
)
from splitbrain.substrates.proxy.protocols.http_calls import declares_idempotence
from splitbrain.substrates.proxy.watch import CallWatch

_PENDING_MAX: Final = 100_000
"""How many calls without a reply a connection remembers."""
_NOTICE_S: Final = 0.1


class ParsedConnection:
    """The two gates of a connection.

    Args:
        reset: closes both of its sockets with RST.
    """

    def __init__(
        self, link: str, parser: Parser, watch: CallWatch, reset: Callable[[], None]
    ) -> None:
        self.watch = watch
        self.reset = reset
        self.link = link
        self._number = next(watch.connection_numbers)
        self._parser = parser
        self._pending: dict[ParsedCall, int] = {}
        self.requests = CallGate(self, "request", parser.from_client)
        self.replies = CallGate(self, "reply", parser.from_server)
        if watch.connections:
            connect = ParsedCall("tcp", CONNECT, writes=False, may_write=False, has_reply=False)
            self.requests.begin_with(connect)

    def hold(self, call: ParsedCall, gate: CallGate) -> bool:
        """Report a call if its link is watched, and return whether the gate must wait."""
        responder = self._parser.responder
        if responder and responder.discards(call, gate.side):
            return False
        number = self._pending.pop(call, None)
        if number is None:
            number = next(self.watch.numbers)
        # A server may respond on a stream before the request has passed its gate.
        awaits_reply = gate is self.requests and call.has_reply and not call.outcome
        if awaits_reply and len(self._pending) < _PENDING_MAX:
            self._pending[call] = number
        if self.link not in self.watch.links:
            return False
        return self.watch.offer(self._describe(call, number, gate.side), gate)

    def send(self, data: bytes, side: Side) -> None:
        """Send bytes that have passed a gate, unless an error has taken their place."""
        responder = self._parser.responder
        self._deliver(responder.edit(data, side) if responder else [(side, data)])

    def fail(self, call: ParsedCall, side: Side, error: str) -> bool:
        """Answer a held call with an error, and return whether that is possible."""
        responder = self._parser.responder
        deliveries = responder.fail(call, side, error) if responder else None
        if deliveries is None:
            return False
        self._deliver(deliveries)
        self.cancel(call)
        return True

    def drop(self) -> None:
        """Reset the connection at a held call, after any notice that its protocol provides.

        The first bytes of an unparsed reply may precede the execution, so the server gets more time.
        """
        responder = self._parser.responder
        notice = responder.closing_notice() if responder else []
        if not (notice or self.replies.holds_unparsed_call):
            self.reset()
            return
        self._deliver(notice)
        self.replies.flush()
        asyncio.get_running_loop().call_later(_NOTICE_S, self.reset)

    def _deliver(self, deliveries: Sequence[Delivery]) -> None:
        for side, data in deliveries:
            gate = self.requests if side == "request" else self.replies
            gate.send(data or END)

    def cancel(self, call: ParsedCall) -> None:
        """Report a call that will get no reply."""
        number = self._pending.pop(call, None)
        if number is None:
            call.has_reply = False  # its request may still be waiting at the other gate
        elif self.link in self.watch.links:
            self.watch.offer(self._describe(call, number, "abandoned"), None)

    def abandon(self) -> None:
        """Report the calls that will get no reply, because the connection has ended."""
        for call in list(self._pending):
            self.cancel(call)

    def _describe(
        self, call: ParsedCall, number: int, side: Side | Literal["abandoned"]
    ) -> HeldCall:
        is_reply = side == "reply"
        if side == "request" or not call.request_digests:  # unparsed content may grow later
            call.request_digests = digests_of(call.content)
        details = call.details
        if declares_idempotence(call):
            details = replace(details, is_idempotent=True)
        return HeldCall(
            number=number,
            side=side,
            link=self.link,
            protocol=call.protocol,
            signature=call.signature,
            writes=call.writes,
            outcome=call.outcome if is_reply else "",
            status=call.status if is_reply else "",
            may_write=call.may_write,
            has_reply=call.has_reply,
            connection=self._number,
            time_ns=time.monotonic_ns(),
            errors=call.errors,
            is_repeatable=bool(call.copy),
            request_digests=call.request_digests,
            reply_digests=digests_of(call.result) if is_reply else (),
            details=details,
        )


class CallGate:
    """Parses one direction of a connection, and forwards it up to the first held call.

    Attributes:
        forward: receives what has passed the gate.
    """

    forward: Callable[[Sequence[Item]], None]

    def __init__(
        self, connection: ParsedConnection, side: Side, parse: Callable[[bytes], Sequence[Part]]
    ) -> None:
        self.connection = connection
        self.side = side
        self.queued_bytes = 0
        self._parse = parse
        self._queue: deque[Item | ParsedCall | Cancellation] = deque()
        self._passed: list[Item] = []
        self._held: ParsedCall | None = None
        self._held_since = 0.0
        self._error = ""
        self._lasting_error = ""
        self._is_holding = False
        self._has_ended = False
        self._has_passed_ending = False
        self._has_made_room = False
        self._is_closed = False

    @property
    def holds_unparsed_call(self) -> bool:
        if not self._is_holding or self._held is None:
            return False
        return self._held.protocol in ("tls", "bytes")

    def begin_with(self, call: ParsedCall) -> None:
        self._queue.append(call)

    def put(self, item: Item) -> None:
        if not self._has_ended:
            self._has_ended = isinstance(item, Ending)
            self._enqueue(self._parse(item if isinstance(item, bytes) else b""))
        if isinstance(item, Ending):
            self._queue.append(item)
        if not self._is_holding:
            self._advance()

    def _enqueue(self, parts: Sequence[Part]) -> None:
        for part in parts:
            if isinstance(part, Timeout):
                asyncio.get_running_loop().call_later(part.seconds, self._expire, part)
                continue
            if isinstance(part, bytes):
                self.queued_bytes += len(part)
            self._queue.append(part)

    def _expire(self, timeout: Timeout) -> None:
        if self._is_closed or self._has_ended:
            return
        self._enqueue(timeout.expire())
        if not self._is_holding:
            self._advance()

    def release(self) -> None:
        # If a late request arrived together with its sender's FIN or cancellation, a server might
        # not execute it.
        is_late = asyncio.get_running_loop().time() - self._held_since > REPLAY_GAP_S
        self._advance(delays_ending=is_late and self.side == "request")

    def drop(self) -> None:
        self.connection.drop()

    def copy(self) -> tuple[str, bytes]:
        assert self._held is not None
        return self.connection.link, self._held.copy

    def answer_with_error(self, error: str, *, is_lasting: bool) -> None:
        """Give the caller an error instead of forwarding the held request or reply.

        A call that cannot get this error is forwarded. If it is too late, the connection is reset.
        """
        call = self._held
        assert call is not None
        if error not in call.errors:
            self._advance()
        elif call.substitute:
            self._error = error
            if is_lasting:
                self._lasting_error = error
            self._advance()
        elif self.connection.fail(call, self.side, error):
            self._advance()
        else:
            self.connection.reset()

    def close(self) -> None:
        self._is_closed = True
        self._queue.clear()
        self.queued_bytes = 0

    def send(self, item: Item) -> None:
        """Add to what the next ``flush`` forwards, even if the gate is holding a call."""
        if isinstance(item, Ending):
            self._has_passed_ending = True
        elif self._has_passed_ending:
            return
        self._passed.append(item)

    def flush(self) -> None:
        """Forward what has passed.

        Discarded bytes also make room in the buffer, so they cause a call even without items.
        Otherwise the relay might never resume reading.
        """
        passed, self._passed = self._passed, []
        has_room, self._has_made_room = self._has_made_room, False
        if passed or has_room:
            self.forward(passed)

    def _substitute(self, data: bytes) -> bytes:
        """Return what to forward instead of bytes, which may be the first ones after a mark."""
        call = self._held
        if self.side == "reply" or call is None or call.substitute is None:
            return data
        substitute, call.substitute = call.substitute, None
        error, self._error = self._error, ""
        if self._lasting_error in call.errors:
            error = self._lasting_error
        return substitute(data, error)

    def _advance(self, *, delays_ending: bool = False) -> None:
        loop = asyncio.get_running_loop()
        self._is_holding = False
        while self._queue and not self._is_holding:
            if delays_ending and isinstance(self._queue[0], Ending | Cancellation):
                self._is_holding = True
                loop.call_later(REPLAY_GAP_S, self._advance)
                break
            item = self._queue.popleft()
            if isinstance(item, ParsedCall):
                self._held = item
                self._held_since = loop.time()
                self._is_holding = self.connection.hold(item, self)
            elif isinstance(item, Cancellation):
                self.connection.cancel(item.call)
            elif isinstance(item, Ending):
                self.send(item)
            else:
                self.queued_bytes -= len(item)
                self._has_made_room = True
                self.connection.send(self._substitute(item), self.side)
        self.connection.requests.flush()
        self.connection.replies.flush()
