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

from splitbrain.substrates.proxy import CONNECT, HeldCall
from splitbrain.substrates.proxy.digests import digests_of
from splitbrain.substrates.proxy.pipe import REPLAY_GAP_S, Ending, Item
from splitbrain.substrates.proxy.protocols.base import Call, Parser
from splitbrain.substrates.proxy.watch import Watch

Side = Literal["request", "reply"]
_PENDING_MAX: Final = 100_000
"""How many calls without a reply a connection remembers."""


class ParsedConnection:
    """The two gates of a connection.

    Args:
        reset: closes both of its sockets with RST.
    """

    def __init__(
        self, link: str, parser: Parser, watch: Watch, reset: Callable[[], None]
    ) -> None:
        self.watch, self.reset = watch, reset
        self._link = link
        self._pending: dict[Call, int] = {}
        self._has_sent_plumbing = False
        self.requests = Gate(self, "request", parser.from_client)
        self.replies = Gate(self, "reply", parser.from_server)
        if watch.connections:
            connect = Call("tcp", CONNECT, writes=False, may_write=False, has_reply=False)
            self.requests.begin_with(connect)

    def hold(self, call: Call, gate: Gate) -> bool:
        """Report a call if its link is watched, and return whether the gate must wait."""
        number = self._pending.pop(call, 0) or next(self.watch.numbers)
        if gate is self.requests and call.has_reply and len(self._pending) < _PENDING_MAX:
            self._pending[call] = number
        if self._link not in self.watch.links:
            return False
        return self.watch.offer(self._describe(call, number, gate.side), gate)

    def abandon(self) -> None:
        """Report the calls that will get no reply, because the connection has ended."""
        pending, self._pending = self._pending, {}
        if self._link in self.watch.links:
            for call, number in pending.items():
                self.watch.offer(self._describe(call, number, "abandoned"), None)

    def count_plumbing(self, side: Side, *, has_call: bool) -> None:
        """Count the exchanges in which the parser has found no call, given each chunk of bytes."""
        is_plumbing = not (has_call or self._pending)
        if side == "request":
            self._has_sent_plumbing = is_plumbing
        elif self._has_sent_plumbing:
            self._has_sent_plumbing = False
            if is_plumbing and self._link in self.watch.links:
                self.watch.plumbing += 1

    def _describe(self, call: Call, number: int, side: Side | Literal["abandoned"]) -> HeldCall:
        is_reply = side == "reply"
        return HeldCall(
            number=number,
            side=side,
            link=self._link,
            protocol=call.protocol,
            shape=call.shape,
            writes=call.writes,
            outcome=call.outcome if is_reply else "",
            status=call.status if is_reply else "",
            may_write=call.may_write,
            has_reply=call.has_reply,
            time_ns=time.monotonic_ns(),
            accepts_error=call.protocol in ("http", "grpc"),
            request_digests=digests_of(call.content),
            reply_digests=digests_of(call.result) if is_reply else (),
        )


class Gate:
    """Parses one direction of a connection, and forwards it up to the first held call.

    Attributes:
        forward: receives what has passed the gate.
    """

    forward: Callable[[Sequence[Item]], None]

    def __init__(
        self,
        connection: ParsedConnection,
        side: Side,
        parse: Callable[[bytes], Sequence[bytes | Call]],
    ) -> None:
        self.connection, self.side = connection, side
        self.queued_bytes = 0
        self._parse = parse
        self._queue: deque[Item | Call] = deque()
        self._is_holding = self._has_ended = False
        self._held_since = 0.0

    def begin_with(self, call: Call) -> None:
        self._queue.append(call)

    def put(self, item: Item) -> None:
        if not self._has_ended:
            self._has_ended = isinstance(item, Ending)
            parts = self._parse(item if isinstance(item, bytes) else b"")
            self.queued_bytes += sum(len(part) for part in parts if isinstance(part, bytes))
            self._queue.extend(parts)
            if not self._has_ended:
                has_call = any(isinstance(part, Call) for part in parts)
                self.connection.count_plumbing(self.side, has_call=has_call)
        if isinstance(item, Ending):
            self._queue.append(item)
        if not self._is_holding:
            self._advance()

    def release(self) -> None:
        loop = asyncio.get_running_loop()
        # If a late request arrived together with its sender's FIN, a server might not execute it.
        is_late = self._has_ended and loop.time() - self._held_since > REPLAY_GAP_S
        self._advance(delays_ending=is_late and self.side == "request")

    def answer_with_error(self) -> None:
        """Give the caller an error instead of forwarding the held request or reply."""
        self.connection.reset()

    def close(self) -> None:
        self._queue.clear()
        self.queued_bytes = 0

    def _advance(self, *, delays_ending: bool = False) -> None:
        loop, passed = asyncio.get_running_loop(), list[Item]()
        self._is_holding = False
        while self._queue and not self._is_holding:
            if delays_ending and isinstance(self._queue[0], Ending):
                self._is_holding = True
                loop.call_later(REPLAY_GAP_S, self._advance)
            elif isinstance(item := self._queue.popleft(), Call):
                self._is_holding = self.connection.hold(item, self)
                self._held_since = loop.time()
            else:
                self.queued_bytes -= len(item) if isinstance(item, bytes) else 0
                passed.append(item)
        self.forward(passed)
