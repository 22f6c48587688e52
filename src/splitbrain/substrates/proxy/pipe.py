"""The queue in which one direction of a proxied connection waits for its delay or bandwidth."""

from __future__ import annotations

from collections import deque

from splitbrain.env.random import Stream
from splitbrain.substrates.proxy import Flow

_BYTES_PER_KILOBIT = 125
_CHUNK_S = 0.02
_CHUNK_BYTES_MIN = 256
_BURST_S = 0.1
REPLAY_GAP_S = 0.25


class Ending:
    """The way a stream ends. The two instances are ``END`` and ``RESET``."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __repr__(self) -> str:
        return self.name


END = Ending("END")
"""The sender has closed its side (FIN)."""
RESET = Ending("RESET")
"""The sender's connection is gone (RST, or closed on both sides)."""

Item = bytes | Ending


class Wire:
    """The bandwidth state of one direction of a link. ``free_at`` is when it next becomes idle."""

    __slots__ = ("free_at",)

    def __init__(self) -> None:
        self.free_at = 0.0


class DelayPipe:
    """The queue of delayed bytes for one direction of one connection.

    Bytes are only ever delayed. They are never lost, duplicated or reordered.

    - A chunk that arrives at time t is forwarded at ``t + delay + random jitter``, but never before
      an earlier chunk. Chunks wait concurrently, so a delay does not limit throughput. (A proxy
      that slept for each chunk would limit a 50 ms link to twenty chunks per second.)
    - With a rate limit, chunks are sent one at a time, each taking size / rate, before their delay
      starts. All connections on a link share the rate.
    - While the direction is held, nothing is forwarded. When the hold ends, the waiting data is
      forwarded immediately.
    - The end of the stream is queued as a chunk, so that it also stays in order.

    Example::

        pipe = DelayPipe(Random(7).stream("jitter"))
        pipe.shape(Flow(delay_ms=50), 0.0)
        pipe.put(b"hello", 1.0)
        assert pipe.take(1.049) == [] and pipe.due(1.049) == 1.05
        assert pipe.take(1.05) == [b"hello"]
    """

    __slots__ = ("_flow", "_last_due", "_queue", "_stream", "_wire", "queued_bytes")

    def __init__(self, stream: Stream, wire: Wire | None = None) -> None:
        self._stream = stream
        self._wire = wire or Wire()
        self._flow = Flow()
        self._queue: deque[tuple[float, Item]] = deque()
        self._last_due = 0.0
        self.queued_bytes = 0

    def shape(self, flow: Flow, now: float) -> None:
        """Set the faults. Without a delay or a rate limit, all queued data becomes due at once."""
        if flow == self._flow:
            return
        is_slowed = flow.delay_ms or flow.jitter_ms or flow.rate_kbps
        self._flow = flow
        if not is_slowed:
            self._queue = deque((min(due, now), item) for due, item in self._queue)
            self._last_due = now
            self._wire.free_at = min(self._wire.free_at, now)

    def put(self, item: Item, now: float) -> None:
        """Queue a chunk of data or the end of the stream."""
        if isinstance(item, Ending) or not self._flow.rate_kbps:
            self._put(item, now)
            return
        # Split the data into small chunks, so that a slow link delivers a steady stream.
        size = max(_CHUNK_BYTES_MIN, int(self._flow.rate_kbps * _BYTES_PER_KILOBIT * _CHUNK_S))
        for start in range(0, len(item), size):
            self._put(item[start : start + size], now)

    def _put(self, item: Item, now: float) -> None:
        flow = self._flow
        size = 0 if isinstance(item, Ending) else len(item)
        due = now
        if flow.rate_kbps:
            sending_s = size / (flow.rate_kbps * _BYTES_PER_KILOBIT)
            self._wire.free_at = max(self._wire.free_at, now) + sending_s
            due = self._wire.free_at
        if flow.delay_ms or flow.jitter_ms:
            due += (flow.delay_ms + self._stream.random() * flow.jitter_ms) / 1000
        self._last_due = max(self._last_due, due)
        self._queue.append((self._last_due, item))
        self.queued_bytes += size

    def take(self, now: float) -> list[Item]:
        """Remove and return everything that is due, in order, joining adjacent chunks."""
        if self._flow.hold:
            return []
        items: list[Item] = []
        chunks: list[bytes] = []
        while self._queue and self._queue[0][0] <= now:
            _, item = self._queue.popleft()
            if isinstance(item, Ending):
                if chunks:
                    items.append(b"".join(chunks))
                    chunks = []
                items.append(item)
            else:
                self.queued_bytes -= len(item)
                chunks.append(item)
        if chunks:
            items.append(b"".join(chunks))
        return items

    def due(self, now: float) -> float | None:
        """Return when the next chunk is due, or None if the pipe is empty or held."""
        if self._flow.hold or not self._queue:
            return None
        return max(self._queue[0][0], now)

    def replay(self, now: float) -> None:
        """Make the first burst of queued data due now, and the rest a little later.

        The rest is what a client sent when it gave up, such as a cancellation. If it arrived
        together with the request, the server might never execute the request.
        """
        if not self._queue:
            return
        burst_end = self._queue[0][0] + _BURST_S
        self._queue = deque(
            (now if due <= burst_end else now + REPLAY_GAP_S, item) for due, item in self._queue
        )
        self._last_due = self._queue[-1][0]

    def drop(self) -> None:
        """Drop everything, because the receiver is gone."""
        self._queue.clear()
        self.queued_bytes = 0
