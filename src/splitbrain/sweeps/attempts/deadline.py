"""Interrupts a test that waits forever for the effect that a control attempt has withheld."""

from __future__ import annotations

import signal
import threading
from types import FrameType


class AttemptEnded(BaseException):
    """The rest of the test is omitted. A loop that catches ``Exception`` does not catch this."""


class ControlOverdue(AttemptEnded):
    """The test is still running."""


class ControlDeadline:
    """Raises ``ControlOverdue`` in the main thread after ``seconds``, until ``cancel`` is called.

    It uses a real-time signal, because pytest-timeout and the test may use the others. In any
    other thread, it does nothing.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._is_over = threading.Event()
        self._thread: threading.Thread | None = None
        if threading.current_thread() is threading.main_thread():
            self._previous = signal.signal(signal.SIGRTMAX, self._on_signal)
            self._thread = threading.Thread(
                target=self._interrupt, args=[threading.get_ident()], daemon=True
            )
            self._thread.start()

    def _interrupt(self, thread: int) -> None:
        while not self._is_over.wait(self._seconds):  # the test may catch the exception
            signal.pthread_kill(thread, signal.SIGRTMAX)

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        if not self._is_over.is_set():
            raise ControlOverdue(f"the test did not end within {self._seconds:.0f} s")

    def cancel(self) -> None:
        self._is_over.set()
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.join()
            signal.signal(signal.SIGRTMAX, self._previous)
