"""What SIGINT and SIGTERM do while a test runs.

    first    the main phase ends: faults are healed, the history is checked and reported
    second   faults are healed, and the run is given up; so it is after a first one outside the test
    further  ignored, so that healing can finish

Between the tests of a drill or a hunt, a signal only requests that no further test starts.

While an event loop is created or closed, signals are deferred: an exception would leave it half made.

One plain handler stays installed throughout, on a real and on a virtual event loop, so that no signal
arrives between two handlers and ends the process.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable, Coroutine, Iterator
from types import FrameType
from typing import Any, TypeVar

T = TypeVar("T")

_KINDS = (signal.SIGINT, signal.SIGTERM)


def take_signals(handler: Callable[[int, FrameType | None], None]) -> dict[signal.Signals, Any]:
    """Install ``handler`` for SIGINT and SIGTERM; returns the previous handlers.

    Does nothing outside the main thread: there the host handles signals.
    """
    try:
        return {kind: signal.signal(kind, handler) for kind in _KINDS}
    except ValueError:
        return {}


class Signals:
    """The handler of SIGINT and SIGTERM.  As a context manager, it covers one test.

    Args:
        own_process: the process exits once the user has given up, so later signals are always ignored,
            and the previous handlers are not restored.

    Attributes:
        count: the number of signals that have arrived.
    """

    def __init__(self, *, own_process: bool = False) -> None:
        self.count = 0
        self._own_process = own_process
        self._old_handlers: dict[signal.Signals, Any] = {}
        self._is_campaign = False
        self._is_testing = False
        self._has_given_up = False
        self._has_cancelled = False
        self._holds_signals = False
        self._has_waiting_signal = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event | None = None
        self._task: asyncio.Future[Any] | None = None

    def __enter__(self) -> Signals:
        if not self._is_campaign:
            self.count = 0
            self._has_given_up = self._has_cancelled = self._has_waiting_signal = False
        self._old_handlers = take_signals(self._on_signal)
        self._is_testing = True
        return self

    def __exit__(self, *_exception: object) -> None:
        self._is_testing = False
        self._restore(self._old_handlers)

    @contextlib.contextmanager
    def campaign(self) -> Iterator[Signals]:
        """A context for many tests, each of which enters this object again.

        Between tests, signals are only counted.  If a test starts nevertheless, it is ended at once.
        """
        self._is_campaign = True
        old_handlers = take_signals(self._on_signal)
        try:
            yield self
        finally:
            self._restore(old_handlers)
            self._is_campaign = False

    def _restore(self, old_handlers: dict[signal.Signals, Any]) -> None:
        stays_ignored = self._own_process and self._has_given_up
        for kind, old_handler in old_handlers.items():
            signal.signal(kind, signal.SIG_IGN if stays_ignored else old_handler)

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """A context for an event loop from its creation to its end; outside ``run`` signals wait.

        Raises:
            KeyboardInterrupt: at the end, if a signal arrived after ``run``.
        """
        self._holds_signals = True
        try:
            yield
        finally:
            self._holds_signals = False
        if self._has_waiting_signal:
            self._has_given_up = True
            raise KeyboardInterrupt

    async def run(self, work: Callable[[asyncio.Event], Coroutine[Any, Any, T]]) -> T:
        """Carry out ``work``: a first signal sets its event, a second one cancels it."""
        self._stop = asyncio.Event()
        task = asyncio.ensure_future(work(self._stop))
        self._task = task
        self._loop = asyncio.get_running_loop()
        if self._has_waiting_signal:
            self._has_waiting_signal = False
            self._loop.call_soon(self._forward)
        try:
            return await task
        finally:
            self._loop = None  # the loop is about to end: from now on a signal gives up the run

    def ignore(self) -> None:
        """Ignore signals from now on: what remains is short and must be finished."""
        self._has_given_up = True

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.count += 1
        if self._has_given_up:
            return
        is_between_tests = self._is_campaign and not self._is_testing
        if self._loop is None and (self._holds_signals or is_between_tests):
            self._has_waiting_signal = True
            return
        if self._loop is None:
            self._has_given_up = True
            raise KeyboardInterrupt
        self._has_given_up = self.count > 1
        self._loop.call_soon_threadsafe(self._forward)

    def _forward(self) -> None:
        assert self._stop is not None
        assert self._task is not None
        if not self._has_given_up:
            self._stop.set()
        elif not self._has_cancelled:  # a second cancellation would interrupt the healing
            self._has_cancelled = True
            self._task.cancel()
