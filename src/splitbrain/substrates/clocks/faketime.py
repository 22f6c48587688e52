"""Skews wall clocks with libfaketime, where the vDSO cannot be patched.

The library is preloaded into dynamically linked programs, and reads its offset from a file. It is
not used for monotonic clocks, which it would move backward when a fault is healed.
"""

from __future__ import annotations

import glob
import os
import time

from splitbrain.env.skewed_clock import SkewedClock

_LIBRARIES = ("/usr/lib/*/faketime", "/usr/lib*/faketime", "/usr/local/lib/faketime")


def find_library() -> str | None:
    """Return the path of the thread-safe libfaketime, or None if it is not installed."""
    paths = (path for each in _LIBRARIES for path in glob.glob(f"{each}/libfaketimeMT.so.1"))
    return next(paths, None)


class Faketime:
    """Applies the wall clock of a ``SkewedClock`` to the programs that have ``environment``.

    Args:
        path: the file for the offset. The programs must be able to read it.
    """

    def __init__(self, clock: SkewedClock, path: str) -> None:
        library = find_library()
        if library is None:
            raise OSError("libfaketime is not installed. Run: apt install faketime")
        self._clock = clock
        self._path = path
        self.environment = {
            "LD_PRELOAD": library,
            "FAKETIME_TIMESTAMP_FILE": path,
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # with this workaround, the JVM's waits spin
            "NO_FAKE_STAT": "1",
        }
        self.publish()

    def publish(self) -> None:
        """Write the current offset. Call this again after ``seconds_to_next_change``."""
        offset_ns = self._clock.wall_ns(time.monotonic_ns(), 0)
        with open(f"{self._path}.new", "w", encoding="ascii") as file:
            os.fchmod(file.fileno(), 0o644)
            file.write(f"{offset_ns / 1e9:+.6f}\n")
        os.rename(f"{self._path}.new", self._path)

    def seconds_to_next_change(self) -> float | None:
        """Return the time until a strobe flips, or None if there is no strobe."""
        skew = self._clock.skew(time.monotonic_ns())
        return skew.until_flip_ns / 1e9 if skew.strobe_delta_ns else None
