"""Gates, which hold each call of a connection until the proxy's client has decided its fate.

A watched call is held twice: before the server receives its request, and before the client receives
its reply. Everything behind it in the same direction waits too, so the order of bytes is kept.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Literal

from splitbrain.substrates.proxy import CONNECT, HeldCall
from splitbrain.substrates.proxy.pipe import REPLAY_GAP_S, Ending, Item
from splitbrain.substrates.proxy.protocols.base import Call, Parser

Side = Literal["request", "reply"]
_PENDING_MAX: Final = 100_000
"""How many calls without a reply a connection remembers."""


class Watch:
    """The calls that one proxy process holds.

    Attributes:
        links: the names of the links whose calls are held.
        connections: whether their new connections are also held, at the client's first bytes.
    """

    def __init__(self, report: Callable[[HeldCall], None]) -> None:
        self.report = report
        self.links: frozenset[str] = frozenset()
        self.connections = False
        self.numbers = itertools.count(1)
        self.held: dict[tuple[int, str], Gate] = {}

    def decide(self, number: int, side: str, *, drop: bool) -> None:
        """Release a held call, or reset its connection. The connection may have ended meanwhile."""
        if gate := self.held.pop((number, side), None):
            gate.connection.reset() if drop else gate.release()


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
        self.requests = Gate(self, "request", parser.from_client)
        self.replies = Gate(self, "reply", parser.from_server)
        if watch.connections:
            self.requests.begin_with(Call("tcp", CONNECT, writes=False))

    def hold(self, call: Call, gate: Gate) -> bool:
        """Report a call if its link is watched, and return whether the gate must wait."""
        number = self._pending.pop(call, 0) or next(self.watch.numbers)
        if (
            gate is self.requests
            and call.shape != CONNECT
            and len(self._pending) < _PENDING_MAX
        ):
            self._pending[call] = number
        if self._link not in self.watch.links:
            return False
        self.watch.held[number, gate.side] = gate
        self._report(call, number, gate.side)
        return True

    def abandon(self) -> None:
        """Report the calls that will get no reply, because the connection has ended."""
        pending, self._pending = self._pending, {}
        for call, number in pending.items() if self._link in self.watch.links else ():
            self._report(call, number, "abandoned")

    def _report(self, call: Call, number: int, side: Side | Literal["abandoned"]) -> None:
        self.watch.report(
            HeldCall(
                number=number,
                side=side,
                link=self._link,
                protocol=call.protocol,
                shape=call.shape,
                writes=call.writes,
                outcome=call.outcome if side == "reply" else "",
                status=call.status if side == "reply" else "",
            )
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
        if isinstance(item, Ending):
            self._queue.append(item)
        if not self._is_holding:
            self._advance()

    def release(self) -> None:
        loop = asyncio.get_running_loop()
        # If a late request arrived together with its sender's FIN, a server might not execute it.
        is_late = self._has_ended and loop.time() - self._held_since > REPLAY_GAP_S
        self._advance(delays_ending=is_late and self.side == "request")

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
