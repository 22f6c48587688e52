"""Measures how much memory a process uses, on Linux, macOS and Windows."""

from __future__ import annotations

import gc
import sys
from contextlib import suppress

from splitbrain.errors import HostError


def resident_bytes(pid: int | None = None) -> int:
    """Return the current memory use of a process, by default this one.

    The peak that ``getrusage`` reports is no substitute. After one large check, it would make all
    later checks in the process exceed their budgets.

    Raises:
        HostError: the process does not exist, or its memory cannot be measured.
    """
    import psutil  # imported lazily, because most commands measure nothing

    try:
        return psutil.Process(pid).memory_info().rss
    except psutil.Error as error:
        raise HostError(f"cannot measure the memory use of a process: {error}") from error


def release_free_memory() -> None:
    """Return the memory of discarded objects to the system, so that it is no longer measured."""
    import ctypes

    gc.collect()
    if sys.platform == "linux":
        # Only glibc keeps the memory, and has this function.
        with suppress(OSError, AttributeError):
            ctypes.CDLL(None).malloc_trim(0)
