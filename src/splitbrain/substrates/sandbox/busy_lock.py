"""Holds the write lock of an SQLite database until the programs have stopped waiting for it.

SQLite does not block on a lock. It tries again after 1 ms, and then less often, up to every 100 ms.
A thread has therefore given up when its tries end, or when they begin again with a short interval.

``sidecar`` imports this file as a top-level module, so it uses only the standard library.
"""

from __future__ import annotations

import math
import os
import struct
import threading
import time
from collections.abc import Callable

_LOCK = struct.Struct("hhqqi4x")
"""``struct flock``."""
_SHORT_S, _LONG_S = 0.05, 0.09
_SILENCE_S = 1.2
"""Without ``usleep``, SQLite tries once per second."""
_LAST_TRY_S = 0.2
"""The last try before a timeout can also follow a short interval, and must still fail."""
_POLL_S = 0.05


class _Waiter:
    def __init__(self) -> None:
        self._tried_s = time.monotonic()
        self._has_backed_off = False
        self._restarted_s = math.inf

    def note_try(self) -> None:
        now_s = time.monotonic()
        interval_s, self._tried_s = now_s - self._tried_s, now_s
        if interval_s > _LONG_S:
            self._has_backed_off = True
        elif interval_s < _SHORT_S and self._has_backed_off:
            self._restarted_s = min(self._restarted_s, now_s)

    @property
    def has_given_up(self) -> bool:
        end_s = min(self._tried_s + _SILENCE_S, self._restarted_s + _LAST_TRY_S)
        return time.monotonic() > end_s


class BusyLock:
    """Locks one byte of a file for ``least_s``, and until all who came by then have given up.

    Args:
        on_end: called from another thread, with whether one was still waiting after ``most_s``.

    Raises:
        OSError: the byte is locked already, or the file cannot be opened.
    """

    def __init__(
        self,
        path: str,
        byte: int,
        least_s: float,
        most_s: float,
        on_end: Callable[[bool], None],
    ) -> None:
        import fcntl  # this module is also imported on systems without it

        self._file = os.open(path, os.O_RDWR)
        try:
            # Unlike a classic lock, this one survives when the tracer closes another descriptor.
            request = _LOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, byte, 1, 0)
            fcntl.fcntl(self._file, fcntl.F_OFD_SETLK, request)
        except OSError:
            os.close(self._file)
            raise
        self._earliest_end_s = time.monotonic() + least_s
        self._latest_end_s = time.monotonic() + max(least_s, most_s)
        self._on_end = on_end
        self._waiters: dict[int, _Waiter] = {}
        self.is_held = True
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._hold, daemon=True)
        self._thread.start()

    def release(self) -> None:
        """End the lock now, without ``on_end``."""
        self._is_over.set()
        self._thread.join()

    def note_try(self, thread: int) -> None:
        if thread in self._waiters:
            self._waiters[thread].note_try()
        elif not self._waiters or time.monotonic() < self._earliest_end_s:
            self._waiters[thread] = _Waiter()

    def _is_awaited(self) -> bool:
        return not all(waiter.has_given_up for waiter in list(self._waiters.values()))

    def _hold(self) -> None:
        wait_s = max(_POLL_S, self._earliest_end_s - time.monotonic())
        while not self._is_over.wait(wait_s):
            if not self._is_awaited() or time.monotonic() >= self._latest_end_s:
                break
            wait_s = _POLL_S
        is_awaited = self._is_awaited()
        self.is_held = False
        os.close(self._file)
        if not self._is_over.is_set():
            self._on_end(is_awaited)
