"""Ends a sweep that is still running when ``minutes`` and a grace period have passed.

No planned attempt begins after ``minutes``, but a test can block inside one. The limit raises an
exception in the test's thread, and kills the processes that the test may be waiting for. If the
thread still does not return, as from native code, the sweep ends without it.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Final

from splitbrain.substrates.tools import procfs
from splitbrain.sweeps.applications.clock import real_time_s
from splitbrain.sweeps.applications.probing import children_of, with_descendants

_GRACE_S: Final = 30.0
_GRACE_SHARE: Final = 0.1
_INTERRUPTIONS: Final = 4
"""The test may catch the exception, and its teardown may also block."""
_INTERVAL_S: Final = 5.0


class SweepOverdue(BaseException):
    """The time limit has passed. A test that catches ``Exception`` does not catch this."""


def grace_s(minutes: float) -> float:
    """Return how long the last attempt and the confirmation of a failure may exceed ``minutes``."""
    return max(_GRACE_S, _GRACE_SHARE * 60 * minutes)


class AttemptWork:
    """The threads and child processes that a test has started since this object was created.

    It must be created in the test's thread. The sweep starts its own processes from older threads.
    """

    def __init__(self) -> None:
        self._thread = threading.current_thread()
        self._old_threads = set(threading.enumerate())
        self._old_children = children_of(self._thread)

    def _threads(self) -> list[threading.Thread]:
        new = [each for each in threading.enumerate() if each not in self._old_threads]
        return [*new, self._thread]

    def processes(self) -> list[procfs.Process]:
        children = set[int]().union(*map(children_of, self._threads())) - self._old_children
        return list(filter(None, map(procfs.read_process, with_descendants(children))))

    def positions(self) -> list[str]:
        """Return the line that each thread has reached in the user's own code."""
        return list(dict.fromkeys(filter(None, map(position_of, self._threads()))))


def kill_all(processes: list[procfs.Process]) -> None:
    for process in processes:
        with contextlib.suppress(PermissionError):
            procfs.send_signal(process.pid, process.start, signal.SIGKILL)


def _frames_of(thread: threading.Thread) -> Iterator[tuple[FrameType, int]]:
    frame = sys._current_frames().get(thread.ident or 0)
    return iter(()) if frame is None else traceback.walk_stack(frame)


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def position_of(thread: threading.Thread) -> str:
    """Return the innermost line of a thread that does not belong to a library, or ""."""
    for frame, line in _frames_of(thread):
        path = frame.f_code.co_filename
        is_installed = path.startswith(("<", sysconfig.get_path("stdlib")))
        is_installed |= "/site-packages/" in path or "/dist-packages/" in path
        if not is_installed and _package_of(frame) not in ("splitbrain", "__main__"):
            return f"{os.path.relpath(path)}:{line}, in {frame.f_code.co_name}"
    return ""


class TimeLimit:
    """Applies from ``start`` to ``cancel``. It has its own real-time signal, like a control's deadline.

    Args:
        error_type: the class of the exception.
        describe: returns the text of the exception. This and the others run in another thread.
        processes: returns those of the test.
        abandon: ends the sweep and its process.

    Attributes:
        overdue: the exception, once the limit has passed. The test may have caught it.
    """

    def __init__(
        self,
        minutes: float,
        *,
        error_type: type[SweepOverdue],
        describe: Callable[[threading.Thread], str],
        processes: Callable[[], list[procfs.Process]],
        abandon: Callable[[], None],
    ) -> None:
        self._seconds = min(60 * minutes + grace_s(minutes), threading.TIMEOUT_MAX)
        self._error_type = error_type
        self._describe = describe
        self._processes = processes
        self._abandon = abandon
        self._is_over = threading.Event()
        self._watchdog = threading.Thread(target=self._watch, daemon=True)
        self.overdue: SweepOverdue | None = None

    def start(self) -> None:
        """Call this in the test's thread. Only the main thread can be interrupted."""
        self._thread = threading.current_thread()
        self._has_handler = self._thread is threading.main_thread()
        if self._has_handler:
            self._previous = signal.signal(signal.SIGRTMAX - 1, self._on_signal)
        self._watchdog.start()

    def cancel(self) -> None:
        self._is_over.set()
        self._watchdog.join()
        if self._has_handler:
            signal.signal(signal.SIGRTMAX - 1, self._previous)

    def check(self) -> None:
        """Raise the exception again, so that an interrupted attempt never gets a result."""
        if self.overdue is not None:
            raise self.overdue

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        __tracebackhide__ = True
        if self.overdue is not None and not self._is_over.is_set():
            raise self._error_type(str(self.overdue))

    def _watch(self) -> None:
        deadline_s = real_time_s() + self._seconds
        while (left_s := deadline_s - real_time_s()) > 0:
            if self._is_over.wait(left_s):
                return
        if any(_package_of(frame) == "bdb" for frame, _ in _frames_of(self._thread)):
            return  # the user is in the debugger
        self.overdue = self._error_type(self._describe(self._thread))
        for _ in range(_INTERRUPTIONS):
            processes = self._processes()  # the exception may orphan some of them
            if self._has_handler:
                signal.pthread_kill(self._thread.ident or 0, signal.SIGRTMAX - 1)
            kill_all(processes)
            if self._is_over.wait(_INTERVAL_S):
                return
        self._abandon()
