"""A timer that repeatedly interrupts the main thread, so that a time limit can stop any code."""

from __future__ import annotations

import _thread
import signal
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Final

_INTERVAL_S: Final = 0.05

_HAS_CPU_TIMER: Final = hasattr(signal, "setitimer")
_SIGNAL: Final = signal.SIGPROF if _HAS_CPU_TIMER else signal.SIGABRT
"""Windows has no such timer and no spare signal, so a thread simulates SIGABRT.

A handler for that signal does not change the effect of a real ``abort``.
"""

Handler = Callable[[int, FrameType | None], None]


def install(handler: Handler) -> bool:
    """Install the handler for ticks. Return False in another thread, or if the timer is in use.

    The handler is never removed, because a late tick would kill the process.
    """
    if threading.current_thread() is not threading.main_thread():
        return False
    if signal.getsignal(_SIGNAL) not in (signal.SIG_DFL, handler):
        return False
    signal.signal(_SIGNAL, handler)
    return True


def start() -> None:
    if _HAS_CPU_TIMER:
        signal.setitimer(signal.ITIMER_PROF, _INTERVAL_S, _INTERVAL_S)
    else:
        _thread_timer.start()


def stop() -> None:
    if _HAS_CPU_TIMER:
        signal.setitimer(signal.ITIMER_PROF, 0)
    else:
        _thread_timer.is_ticking = False


class _ThreadTimer:
    """Ticks from a thread. It uses no locks, because a handler may raise at any instruction."""

    def __init__(self) -> None:
        self.is_ticking = False
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="ticks", daemon=True)
            self._thread.start()
        self.is_ticking = True

    def _run(self) -> None:
        while True:
            time.sleep(_INTERVAL_S)
            if self.is_ticking:
                _thread.interrupt_main(_SIGNAL)


_thread_timer: Final = _ThreadTimer()
