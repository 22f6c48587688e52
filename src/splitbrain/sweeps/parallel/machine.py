"""Shares the machine's CPU between the attempts of a sweep, and between sweeps under pytest-xdist.

With ``jobs="auto"``, an attempt or a copy starts only while the CPUs are less busy than ``BUSY_MAX``,
and attempts begin at intervals of about their CPU time per core. Each job needs twice the memory
that the application has taken.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from splitbrain.runner.pool import cpu_usage, jobs_here
from splitbrain.sweeps.applications.clock import real_time_s

BUSY_MAX: Final = 0.9
"""The share of the CPU time beyond which no further attempt begins."""
_WINDOW_S: Final = 0.25
_SPACING_MAX_S: Final = 1.0
_JOBS_PER_CORE: Final = 6
_COPY_BYTES_MIN: Final = 400 << 20


class Neighbors(NamedTuple):
    """The processes that may sweep at the same time.

    Attributes:
        number: how many there are, including this one.
        directory: where they keep their locks, if there are several.
    """

    number: int = 1
    directory: Path | None = None

    @contextlib.contextmanager
    def running(self, *, is_alone: bool) -> Iterator[None]:
        """Wait until an attempt may run. One that must run alone excludes all parallel attempts."""
        if self.directory is None:
            yield
            return
        import fcntl  # the pytest plugin imports this module on Windows, which has no fcntl

        with (self.directory / "splitbrain-attempts.lock").open("a") as attempts:
            # Without a queue, overlapping parallel attempts would never let an exclusive lock in.
            with (self.directory / "splitbrain-queue.lock").open("a") as line:
                fcntl.flock(line, fcntl.LOCK_EX)
                fcntl.flock(attempts, fcntl.LOCK_EX if is_alone else fcntl.LOCK_SH)
            yield


def automatic_jobs(copy_bytes: int, neighbors: Neighbors) -> int:
    """Return the most jobs that ``auto`` may use, given the memory that the application has taken."""
    jobs = jobs_here(max(2 * copy_bytes, _COPY_BYTES_MIN), per_core=_JOBS_PER_CORE)
    return max(1, jobs // neighbors.number)


class FreeCores:
    """Admits work for as long as cores are idle.

    Attempts that begin together also compute together, and slow each other down. They are therefore
    spaced out.

    Args:
        attempt_s: how long all cores together would need for the CPU time of one attempt.
    """

    def __init__(self, attempt_s: float) -> None:
        self._spacing_s = min(BUSY_MAX * attempt_s, _SPACING_MAX_S)
        self._next_s = 0.0
        self._sampled_s = real_time_s()
        self._usage = cpu_usage()
        self._free = 0

    @property
    def count(self) -> int:
        """How many attempts or copies may begin before the next sample."""
        return self._free if real_time_s() >= self._next_s else 0

    def admit(self) -> None:
        self._free = max(0, self._free - 1)
        self._next_s = real_time_s() + self._spacing_s

    def sample(self) -> bool:
        """Update the count if that is due, and return whether it was."""
        now_s = real_time_s()
        if now_s < self._sampled_s + _WINDOW_S:
            return False
        busy_before_s, total_before_s = self._usage
        busy_s, total_s = cpu_usage()
        free_s = BUSY_MAX * (total_s - total_before_s) - (busy_s - busy_before_s)
        self._free = max(0, math.ceil(free_s / (now_s - self._sampled_s)))
        self._sampled_s = now_s
        self._usage = (busy_s, total_s)
        return True
