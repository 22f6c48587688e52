"""Lets a parser read one direction of a connection as if reads could block.

A parser is a pair of generators, which yield when they need more bytes. Reading does not delay
forwarding: an incomplete message is forwarded as it arrives, because its receiver cannot act on it.
A call is then marked before the bytes that complete the message. Only ``ByteStream.hold`` withholds
bytes. If their sender might not continue before they arrive, ``ByteStream.wait`` limits the delay.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from functools import partial
from typing import Protocol, TypeVar

from splitbrain.substrates.proxy.protocols.base import ParsedCall, Part, Timeout

T = TypeVar("T")
Reading = Generator[None, None, T]

HELD_BYTES_MAX = 1 << 20
"""How much of a completed reply is withheld while the server finishes the call."""
ROWS_BYTES_MAX = 8000
"""How much of an incomplete result is withheld. SQL servers buffer at least this much themselves."""
TEXT_BYTES_MAX = 1 << 16
"""How much of a statement, a line or an HTTP head is examined."""


class Unreadable(Exception):
    """The rest of the connection cannot be parsed, and is divided into exchanges of bytes."""

    def __init__(self, protocol: str = "bytes") -> None:
        super().__init__(protocol)
        self.protocol = protocol


class Conversation(Protocol):
    """The state of one protocol on one connection."""

    def requests(self, client: ByteStream) -> Reading[None]:
        """Read the client's bytes, and mark each call."""

    def replies(self, server: ByteStream) -> Reading[None]:
        """Read the server's bytes, and mark each call again."""

    def unanswered(self) -> Iterable[ParsedCall]:
        """Return the calls that have been marked only once."""


class PostponedDecision:
    """A decision that a parser postpones until more bytes arrive, but only for a limited time."""

    def __init__(self, seconds: float, decide: Callable[[], None]) -> None:
        self.seconds = seconds
        self._decide: Callable[[], None] | None = decide

    @property
    def is_over(self) -> bool:
        return self._decide is None

    def finish(self) -> None:
        """Make the decision with what is known now, unless it has been made."""
        decide, self._decide = self._decide, None
        if decide:
            decide()


class ByteStream:
    """The bytes of one direction. All positions are offsets from the start of the connection."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._base = 0  # the position of the buffer's first byte
        self._end = 0
        self._read = 0
        self._forwarded = 0
        # Where the next call is marked, unless later bytes have been forwarded.
        self._anchor = 0
        self._hold_bytes = 0
        self._withholds_unread = False
        self._output: list[Part] = []
        self._new_waits: list[PostponedDecision] = []
        self._timed_waits: dict[PostponedDecision, None] = {}

    @property
    def position(self) -> int:
        """How many bytes have been read."""
        return self._read

    def feed(self, data: bytes) -> None:
        self._buffer += data
        self._end += len(data)

    def drain(self) -> list[Part]:
        """Return the marked calls, and all bytes that are not withheld."""
        is_held = self._end - self._anchor <= self._hold_bytes
        end = self._read if self._withholds_unread else self._end
        self._forward(self._anchor if is_held else end)
        done = min(self._read, self._forwarded)
        del self._buffer[: done - self._base]
        self._base = done
        for wait in self._new_waits:
            if not wait.is_over:
                self._timed_waits[wait] = None
                self._output.append(Timeout(wait.seconds, partial(self._expire, wait)))
        self._new_waits.clear()
        output, self._output = self._output, []
        return output

    def wait(self, seconds: float, decide: Callable[[], None]) -> PostponedDecision:
        """Call ``decide`` when the wait is finished, the time is up, or parsing ends."""
        wait = PostponedDecision(seconds, decide)
        self._new_waits.append(wait)
        return wait

    def _expire(self, wait: PostponedDecision) -> list[Part]:
        self._timed_waits.pop(wait, None)
        wait.finish()
        return self.drain()

    def finish_waits(self) -> None:
        for wait in [*self._timed_waits, *self._new_waits]:
            wait.finish()
        self._timed_waits.clear()

    def abandon(self) -> tuple[list[Part], bytes]:
        """Return the output up to the current message, and the remaining bytes."""
        self.finish_waits()
        self._forward(self._anchor)
        rest = bytes(self._buffer[self._forwarded - self._base :])
        self._forwarded = self._end
        self.release()
        return self.drain(), rest

    def release(self) -> None:
        """Stop withholding bytes. The next call will be marked at the current position."""
        self._anchor = self._read
        self._hold_bytes = 0

    def hold(self, limit: int) -> None:
        """Withhold the bytes from here until ``release``, unless they exceed ``limit``.

        An earlier hold that is within its own limit is extended instead.
        """
        if self._read - self._anchor > self._hold_bytes:
            self.release()
        self._hold_bytes = max(self._hold_bytes, limit)

    def mark(self, call: ParsedCall) -> None:
        """Mark a call before the bytes that were read since ``release``, or are withheld."""
        self._forward(self._anchor)
        self._output.append(call)

    def take(self, size: int) -> None:
        """Consume bytes that have been withheld. The caller forwards them later, with ``emit``."""
        self._forward(self._read)
        self._read += size
        self._forwarded = self._read
        self.release()

    def emit(self, parts: Iterable[Part]) -> None:
        self._output.extend(parts)

    def _forward(self, position: int) -> None:
        position = min(position, self._end)
        if position > self._forwarded:
            chunk = self._buffer[self._forwarded - self._base : position - self._base]
            self._output.append(bytes(chunk))
            self._forwarded = position

    def available(self, limit: int, offset: int = 0) -> bytes:
        """Return up to ``limit`` unread bytes, without consuming them."""
        start = self._read - self._base + offset
        return bytes(self._buffer[start : start + limit])

    def peek(self, size: int, offset: int = 0) -> Reading[bytes]:
        while self._end - self._read < offset + size:
            yield
        return self.available(size, offset)

    def peek_withheld(self, size: int) -> Reading[bytes]:
        """Like ``peek``, but the bytes are not forwarded in the meantime."""
        self._withholds_unread = True
        data = yield from self.peek(size)
        self._withholds_unread = False
        return data

    def replace(self, size: int, data: bytes) -> None:
        """Replace the bytes that ``peek_withheld`` has returned, to inject an error."""
        start = self._read - self._base
        self._buffer[start : start + size] = data
        self._end += len(data) - size

    def skip(self, size: int) -> Reading[None]:
        self._read += size
        while self._read > self._end:
            yield

    def read(self, size: int, keep: int = TEXT_BYTES_MAX) -> Reading[bytes]:
        """Consume ``size`` bytes, and return the first ``keep`` of them."""
        keep = min(size, keep)
        while self._end - self._read < keep:
            yield
        data = self.available(keep)
        self._read += size
        while self._read > self._end:
            yield
        return data

    def peek_line(self) -> Reading[bytes]:
        """Return the next line, including its end."""
        searched = 0
        while True:
            start = self._read - self._base
            end = self._buffer.find(b"\n", start + searched, start + TEXT_BYTES_MAX)
            if end >= 0:
                return bytes(self._buffer[start : end + 1])
            searched = self._end - self._read
            if searched >= TEXT_BYTES_MAX:
                raise Unreadable
            yield

    def line(self) -> Reading[bytes]:
        """Consume a line, and return it without its end."""
        line = yield from self.peek_line()
        self._read += len(line)
        return line[:-1].removesuffix(b"\r")
