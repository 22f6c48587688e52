"""Handling of SIGINT and SIGTERM while a test runs.

- The first signal ends the main phase. Faults are healed, and the history is checked and reported.
- The second signal aborts the run after healing its faults. Outside the test itself, the first
  signal already aborts the run.
- Further signals are ignored so that healing can finish.

Between the tests of a drill or hunt, a signal only prevents further tests from starting.

Signals are deferred while an event loop is being created or closed, because an exception would
leave the loop partially initialized.

One plain signal handler stays installed throughout, for both real and virtual event loops.
Otherwise a signal that arrived while handlers were being swapped would kill the process.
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
    """Install ``handler`` for SIGINT and SIGTERM, and return the previous handlers.

    This does nothing outside the main thread, where signals are left to the host application.
    """
    try:
        return {kind: signal.signal(kind, handler) for kind in _KINDS}
    except ValueError:
        return {}


class Signals:
    """The handler for SIGINT and SIGTERM. Use it as a context manager around one test.

    Args:
        own_process: whether the process exits when the run is aborted. If so, later signals stay
            ignored, and the previous handlers are not restored.

    Attributes:
        count: the number of signals received.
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
        """Handle signals for a series of tests, each of which also enters this object.

        Between tests, signals are only counted. A test that starts after a signal is stopped
        immediately.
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
        """Defer signals during the lifetime of an event loop, except while ``run`` is active.

        Raises:
            KeyboardInterrupt: on exit, if a signal arrived after ``run`` returned.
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
        """Run ``work``. The first signal sets its event, and the second cancels it."""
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
            self._loop = None  # the loop is closing, so any further signal aborts the run

    def ignore(self) -> None:
        """Ignore all further signals, so that short but essential cleanup can finish."""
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
        elif not self._has_cancelled:  # a second cancellation would interrupt healing
            self._has_cancelled = True
            self._task.cancel()
