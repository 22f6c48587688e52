"""The machine code that replaces the vDSO's time functions, and the page that controls it.

The page starts with a generation number. It also has a table with the latest reading of each clock,
which the stub writes, and two tables of skews, which the agent writes. The agent fills the unused
table and then increments the generation, so a process never waits for the agent.
"""

from __future__ import annotations

import mmap
import os
import struct
import time
from typing import NamedTuple

from splitbrain.env.skewed_clock import Skew

CODE = bytes.fromhex(
    "4885f6740b5731ffb8600000000f055f4885ff741e574889fe31ffe8500000005f488b470831d2b9e8030000"
    "48f7f14889470831c0c300000000000000000000574883ec104889e6bf05000000e81e000000585f5f4885ff"
    "7403488907c300000000000000000000000000000000000083ff0b0f87e4000000b8f30b00000fa3f80f83d6"
    "00000053415441554189fc4889f34c8b2d670f00004489e74889dee8b900000085c00f85ab0000004c690300"
    "ca9a3b4c0343084489e7c1e706488d353c0f00004801fe4489ef83e701c1e70a488dbc3e000400004c89c048"
    "2b0748f76f10480facd0204d8d0c004c034f08488b4f28e3144c89c0482b471831d248f7f1a80175044c034f"
    "20488b4f304c3b2dec0e00000f8578ffffff4c8946404c89c84c29c04889464831c0e311488b46504939c17e"
    "08f04c0fb14e5075f34939c1490f4fc131d2b900ca9a3b48f7f14889034889530831c0415d415c5bc3"
)
"""The assembled ``stub.s``."""

ENTRY_POINTS = {"__vdso_gettimeofday": 0, "__vdso_time": 64, "__vdso_clock_gettime": 112}
"""The offset in ``CODE`` of the replacement for each function of the vDSO."""

PAGE_BYTES = 4096

WALL_CLOCKS = {0: 0, 5: 0, 8: 0, 11: 11}
MONOTONIC_CLOCKS = {1: 1, 4: 4, 6: 1, 7: 7, 9: 7}
"""The IDs of the skewed clocks. Each maps to the precise clock that has the same origin."""

_RECORD_BYTES = 64
_READINGS = 64
_SKEWS = 1024
_SKEW = struct.Struct("<7q")
_READING = struct.Struct("<2q")


class Reading(NamedTuple):
    """A time that the stub returned to a program.

    Attributes:
        at_ns: when the program read the clock, on the machine's monotonic clock.
        offset_ns: how far the returned time was ahead of the true time.
    """

    at_ns: int
    offset_ns: int


def clock_origins() -> dict[int, int]:
    """Return how far each skewed clock is ahead of the machine's monotonic clock."""

    def measure(clock: int) -> tuple[int, int]:
        before_ns, value_ns = time.monotonic_ns(), time.clock_gettime_ns(clock)
        return time.monotonic_ns() - before_ns, value_ns - before_ns

    clocks = {**WALL_CLOCKS, **MONOTONIC_CLOCKS}
    origins = {each: min(measure(each) for _ in range(3))[1] for each in set(clocks.values())}
    origins[time.CLOCK_MONOTONIC] = 0
    return {clock: origins[precise] for clock, precise in clocks.items()}


def encode(skew: Skew) -> bytes:
    """Return the table of skews."""
    table = bytearray(_SKEWS)
    rate = round(skew.rate * (1 << 32))
    for clock, origin_ns in clock_origins().items():
        if clock in MONOTONIC_CLOCKS:
            fields = (skew.monotonic_offset_ns, rate, 0, 0, 0, 1)
        else:
            # A coarse clock lags, so the strobe must not start in that clock's future.
            lead_ns = 2 * skew.strobe_period_ns * (10**9 // skew.strobe_period_ns + 1)
            start_ns = origin_ns + skew.strobe_start_ns - lead_ns
            period_ns = skew.strobe_period_ns if skew.strobe_delta_ns else 0
            fields = (skew.wall_offset_ns, rate, start_ns, skew.strobe_delta_ns, period_ns, 0)
        _SKEW.pack_into(table, clock * _RECORD_BYTES, origin_ns + skew.base_ns, *fields)
    return bytes(table)


def encode_offsets(wall_offset_ns: int, monotonic_offset_ns: int) -> bytes:
    """Return the table for clocks that run at the true rate. This is much faster than ``encode``."""
    wall = _SKEW.pack(0, wall_offset_ns, 0, 0, 0, 0, 0).ljust(_RECORD_BYTES, b"\0")
    monotonic = _SKEW.pack(0, monotonic_offset_ns, 0, 0, 0, 0, 1).ljust(_RECORD_BYTES, b"\0")
    clocks = range(_SKEWS // _RECORD_BYTES)
    return b"".join([monotonic if clock in MONOTONIC_CLOCKS else wall for clock in clocks])


def monotonic_offset_ns(page: bytes) -> int:
    """Return the current offset of the monotonic clock, given the contents of a page."""
    start = _SKEWS * (1 + page[0] % 2) + time.CLOCK_MONOTONIC * _RECORD_BYTES
    origin_ns, offset_ns, rate = _SKEW.unpack_from(page, start)[:3]
    return int(offset_ns + ((time.monotonic_ns() - origin_ns) * rate >> 32))


class Page:
    """The agent's mapping of a page, which one program and its forked children share.

    Args:
        path: the memory file, which the program has opened.

    Attributes:
        is_evidence: whether its readings count, which those of splitbrain's own launchers do not.
    """

    is_evidence = True

    def __init__(self, path: str) -> None:
        fd = os.open(path, os.O_RDWR)
        try:
            os.ftruncate(fd, PAGE_BYTES)
            self.inode = os.fstat(fd).st_ino
            self._memory = mmap.mmap(fd, PAGE_BYTES)
        finally:
            os.close(fd)

    def publish(self, table: bytes) -> None:
        """Switch the programs to a new table of skews."""
        with memoryview(self._memory) as view, view.cast("Q") as words:
            generation = words[0] + 1
            start = _SKEWS * (1 + generation % 2)
            view[start : start + _SKEWS] = table
            words[0] = generation

    def reading(self, clock: int, origin_ns: int) -> Reading | None:
        """Return the latest reading of a clock, or None if the programs have never read it."""
        true_ns, offset_ns = _READING.unpack_from(
            self._memory, _READINGS + clock * _RECORD_BYTES
        )
        return Reading(true_ns - origin_ns, offset_ns) if true_ns else None

    def close(self) -> None:
        self._memory.close()
