"""Replaces the semaphore on which the locks, events and queues of ``multiprocessing`` build.

Programs also use these between threads. The real semaphore would wait in real time, and would
consider all simulated threads to be one owner.
"""

from __future__ import annotations

import _multiprocessing
import mmap
import os
from typing import Final

from splitbrain.guest import scheduler
from splitbrain.guest.patching import replace
from splitbrain.guest.scheduler import WaitQueue, current_ident

_RECURSIVE: Final = 0

_waiters: Final[WaitQueue] = {}
"""The threads that wait for any semaphore. A child process may release any of them."""


class SemLock:
    """A ``_multiprocessing.SemLock``. Its value is in memory that child processes share."""

    SEM_VALUE_MAX = 2**31 - 1
    name, handle = None, 0

    def __init__(self, kind: int, value: int, maxvalue: int, name: str, unlink: bool) -> None:
        self.kind, self.maxvalue = kind, maxvalue
        self._value = memoryview(mmap.mmap(-1, 4)).cast("i")
        self._value[0] = value
        self._owner = self._acquisitions = 0

    def acquire(self, block: bool = True, timeout: float | None = None) -> bool:
        if self.kind != _RECURSIVE or not self._is_mine():
            scheduler.preempt()
            deadline_ns = scheduler.deadline_after(timeout)
            while self._is_zero():
                if not block or scheduler.has_passed(deadline_ns):
                    return False
                scheduler.wait((_waiters,), deadline_ns)
            self._value[0] -= 1
            self._owner = current_ident()
        self._acquisitions += 1
        return True

    def release(self) -> None:
        if self.kind == _RECURSIVE and not self._is_mine():
            raise AssertionError("attempt to release recursive lock not owned by thread")
        if self._value[0] >= self.maxvalue:
            raise ValueError("semaphore or lock released too many times")
        self._acquisitions -= 1
        if self.kind != _RECURSIVE or not self._acquisitions:
            self._value[0] += 1
            scheduler.wake_all(_waiters)

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def _is_mine(self) -> bool:
        return self._acquisitions > 0 and self._owner == current_ident()

    def _count(self) -> int:
        return self._acquisitions

    def _get_value(self) -> int:
        return self._value[0]

    def _is_zero(self) -> bool:
        return not self._value[0]

    def _after_fork(self) -> None:
        self._acquisitions = 0


def install() -> None:
    replace(_multiprocessing, SemLock=SemLock)
    os.register_at_fork(after_in_parent=lambda: scheduler.wake_all(_waiters))
