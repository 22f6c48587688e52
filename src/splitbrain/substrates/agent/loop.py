"""A small event loop for files and timers."""

from __future__ import annotations

import heapq
import selectors
import time
from typing import Any, Callable


class Timer:
    """A pending callback from ``Loop.call_at``."""

    __slots__ = ("callback",)

    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        """Cancel the callback if it has not run yet."""
        self.callback = None


class Loop:
    """Runs callbacks for files and timers until it is stopped."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._timers: list[tuple[int, int, Timer]] = []
        self._sequence = 0
        self._stopped = False

    @staticmethod
    def now_ns() -> int:
        """Return the machine's monotonic time."""
        return time.monotonic_ns()

    def watch(self, file: Any, callback: Callable[[], None]) -> None:
        """Call ``callback`` whenever ``file`` can be read without blocking."""
        self._selector.register(file, selectors.EVENT_READ, callback)

    def watch_writable(self, file: Any, callback: Callable[[], None]) -> None:
        """Call ``callback`` whenever ``file`` can be written without blocking."""
        self._selector.register(file, selectors.EVENT_WRITE, callback)

    def unwatch(self, file: Any) -> None:
        self._selector.unregister(file)

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Timer:
        """Call ``callback`` once, when ``now_ns`` reaches ``when_ns``."""
        timer = Timer(callback)
        self._sequence += 1
        heapq.heappush(self._timers, (when_ns, self._sequence, timer))
        return timer

    def stop(self) -> None:
        self._stopped = True

    def run(self) -> None:
        """Run until ``stop`` is called."""
        while not self._stopped:
            for key, _ in self._selector.select(self._wait_s()):
                # An earlier callback may have unregistered this file.
                if self._selector.get_map().get(key.fd) is key:
                    key.data()
            self._call_due()

    def _wait_s(self) -> float | None:
        while self._timers and self._timers[0][2].callback is None:
            heapq.heappop(self._timers)
        if not self._timers:
            return None
        return max(0.0, (self._timers[0][0] - self.now_ns()) / 1e9)

    def _call_due(self) -> None:
        now_ns = self.now_ns()
        while self._timers and self._timers[0][0] <= now_ns:
            timer = heapq.heappop(self._timers)[2]
            if timer.callback is not None:
                timer.callback()
