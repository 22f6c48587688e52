"""Shifts the times of files, which the kernel takes from the real clock.

A lock file that was created after an hour had been skipped would otherwise seem an hour old.
"""

from __future__ import annotations

import bisect
import os
import struct
import time
from array import array
from collections.abc import Sequence
from typing import Final

from splitbrain.substrates.sandbox.skipping.calls import BILLION, STATUS_CALLS, STATX

_TIME: Final = struct.Struct("=qI")
_TIME_BYTES: Final = 16
_STAT_TIMES: Final = (72, 3)
_STATX_TIMES: Final = (64, 4)
"""The offset and the number of the times in the result."""
_COARSE_CLOCK: Final = 5


class FileTimes:
    """The offsets of the wall clock, each with the real time at which it began."""

    def __init__(self) -> None:
        self._began_ns = array("q")
        self._offsets_ns = array("q")

    def note(self, offset_ns: int) -> None:
        """Files get the coarse time. One that has changed in the same tick counts as newer."""
        coarse_ns = time.clock_gettime_ns(_COARSE_CLOCK)
        if self._began_ns and self._began_ns[-1] == coarse_ns:
            self._offsets_ns[-1] = offset_ns
        else:
            self._began_ns.append(coarse_ns)
            self._offsets_ns.append(offset_ns)

    def shift(self, memory: int, number: int, arguments: Sequence[int]) -> None:
        """Change the result of a successful call. A time that a program has chosen stays."""
        start, count = _STATX_TIMES if number == STATX else _STAT_TIMES
        address = arguments[STATUS_CALLS[number]] + start
        times = bytearray(os.pread(memory, count * _TIME_BYTES, address))
        now_ns = time.time_ns()
        for position in range(0, len(times), _TIME_BYTES):
            seconds, nanoseconds = _TIME.unpack_from(times, position)
            real_ns = seconds * BILLION + nanoseconds
            index = bisect.bisect_right(self._began_ns, real_ns)
            if index and real_ns <= now_ns:
                shifted_ns = real_ns + self._offsets_ns[index - 1]
                _TIME.pack_into(times, position, *divmod(shifted_ns, BILLION))
        os.pwrite(memory, times, address)
