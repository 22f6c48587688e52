"""Keeps the simulator and its simulated processes on one CPU.

They take turns, so only one of them runs at any time. The kernel would wake each one on an idle CPU,
which is much slower than a switch on the same CPU.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import threading
from typing import Final

_PINNED_STEPS: Final = 500
_FREE_STEPS: Final = 4
"""After each ``_PINNED_STEPS``, the kernel may move the simulator for this many steps. Otherwise two
simulators could stay on one CPU while another CPU is idle."""


class Affinity:
    """The CPU affinity of the thread that runs one simulation."""

    def __init__(self) -> None:
        self._current_cpu = ctypes.PyDLL(None).sched_getcpu  # only Linux has it
        self._cpu = -1
        self._thread = threading.get_native_id()
        self._allowed = os.sched_getaffinity(0)
        self._steps_left = 1
        self._is_pinned = False

    def cpu_for_step(self) -> int:
        """Return the CPU on which a simulated process should run its next step."""
        self._steps_left -= 1
        if not self._steps_left:
            if self._is_pinned:
                self.release()
            else:
                self._cpu = self._current_cpu()
                self._steps_left, self._is_pinned = _PINNED_STEPS, True
                confine(self._thread, {self._cpu})
        return self._cpu

    def release(self) -> None:
        """Restore the thread's original affinity."""
        if self._is_pinned:
            self._steps_left, self._is_pinned = _FREE_STEPS, False
            confine(self._thread, self._allowed)


def confine(task: int, cpus: set[int]) -> None:
    """Set the affinity of a process or thread. A failure affects only the speed."""
    with contextlib.suppress(OSError, ValueError):
        os.sched_setaffinity(task, cpus)
