"""Measures how much memory a process uses, on Linux, macOS and Windows."""

from __future__ import annotations

import gc
import mmap
import os
import sys
import time
from contextlib import suppress
from functools import lru_cache
from typing import Final

from splitbrain.errors import HostError

_PS_INTERVAL_S: Final = 0.1
"""How long a result of ``ps`` is reused, because starting it takes milliseconds."""


def resident_bytes(pid: int | None = None) -> int:
    """Return the current memory use of a process, by default this one.

    The peak that ``getrusage`` reports is no substitute. After one large check, it would make all
    later checks in the process exceed their budgets.

    Raises:
        HostError: the process does not exist, or its memory cannot be measured.
    """
    with suppress(OSError, AttributeError):  # ctypes raises the latter for a missing function
        if sys.platform == "darwin":
            return _on_macos(pid or os.getpid())
        if sys.platform == "win32":
            return _on_windows(pid or os.getpid())
        return _on_linux(pid)
    return _from_ps(pid or os.getpid(), time.monotonic() // _PS_INTERVAL_S)


def release_free_memory() -> None:
    """Return the memory of discarded objects to the system, so that it is no longer measured."""
    import ctypes

    gc.collect()
    if sys.platform == "linux":
        # Only glibc keeps the memory, and has this function.
        with suppress(OSError, AttributeError):
            ctypes.CDLL(None).malloc_trim(0)


def _on_linux(pid: int | None) -> int:
    with open(f"/proc/{pid or 'self'}/statm", "rb") as file:
        resident_pages = int(file.read().split()[1])
    return resident_pages * mmap.PAGESIZE


def _on_macos(pid: int) -> int:
    """Return the physical footprint, which includes compressed pages and excludes freed ones."""
    import ctypes

    # A struct rusage_info_v0 is a UUID and ten 64-bit numbers. The eighth is ri_phys_footprint.
    usage = (ctypes.c_uint64 * 12)()
    if ctypes.CDLL(None).proc_pid_rusage(pid, 0, usage) != 0:
        raise OSError("proc_pid_rusage failed")
    return int(usage[2 + 7])


def _on_windows(pid: int) -> int:
    """Return the size of the working set."""
    import ctypes

    class Counters(ctypes.Structure):
        """PROCESS_MEMORY_COUNTERS."""

        _fields_ = (
            ("size", ctypes.c_uint32),
            ("page_faults", ctypes.c_uint32),
            ("peak_working_set", ctypes.c_size_t),
            ("working_set", ctypes.c_size_t),
            ("other_counters", ctypes.c_size_t * 6),
        )

    if pid != os.getpid():
        raise OSError("only this process can be measured")
    kernel32 = ctypes.windll.kernel32  # type: ignore[attr-defined]
    this_process = ctypes.c_void_p(-1)
    counters = Counters()
    size = ctypes.sizeof(counters)
    if not kernel32.K32GetProcessMemoryInfo(this_process, ctypes.pointer(counters), size):
        raise OSError("GetProcessMemoryInfo failed")
    return int(counters.working_set)


@lru_cache(maxsize=1)
def _from_ps(pid: int, _interval: float) -> int:
    import subprocess

    try:
        kilobytes = subprocess.check_output(("ps", "-o", "rss=", "-p", str(pid)))
        return int(kilobytes) << 10
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        raise HostError(
            f"cannot measure the memory use of process {pid}, which the checkers' memory limit "
            "requires. Run splitbrain on Linux with /proc mounted, or install ps"
        ) from error
