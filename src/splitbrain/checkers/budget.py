"""Limits on the time and memory of a check.  No other module of this package reads a clock.

>>> Budget(seconds=1e9, megabytes=64).exceeded()
False
>>> Budget(seconds=0.0).exceeded()
True
"""

from __future__ import annotations

import gc
import resource
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, TypeVar

_MEMORY_CHECK_S: Final = 0.05
"""Time between two checks of the memory, which cost a hundred times as much as reading the clock."""

Task = TypeVar("Task")

_PAGE_BYTES: Final = resource.getpagesize()
_STATM: Final = Path("/proc/self/statm")


class BudgetExhausted(BaseException):
    """Raised from outside in a check that continues after its budget has ended.

    Not an ``Exception``, so that code that catches those to report a broken checker lets it pass.
    """


def resident_bytes() -> int:
    """The resident memory of this process."""
    return int(_STATM.read_bytes().split()[1]) * _PAGE_BYTES


class Budget:
    """Seconds from now, and bytes by which the process may grow.  A check obeys both.

    Args:
        seconds: wall time from now.
        megabytes: memory, in MiB, beyond what the process uses now.
        whole: ``megabytes`` limits all memory of the process, not its growth.
        clock: seconds, from any origin.
        memory: bytes that the process uses.
    """

    __slots__ = ("_bytes", "_clock", "_deadline", "_look_at", "_memory", "seconds")

    def __init__(
        self,
        seconds: float = 60.0,
        megabytes: float = 2048.0,
        *,
        whole: bool = False,
        clock: Callable[[], float] = time.monotonic,
        memory: Callable[[], int] = resident_bytes,
    ) -> None:
        self.seconds = seconds
        self._clock = clock
        self._memory = memory
        self._bytes = int(megabytes * (1 << 20)) + (0 if whole else memory())
        self._look_at = clock()
        self._deadline = self._look_at + seconds

    @property
    def bytes_max(self) -> int:
        """Bytes that may still be allocated."""
        return max(0, self._bytes - self._memory())

    def remaining_s(self) -> float:
        """Seconds left, never negative."""
        return max(0.0, self._deadline - self._clock())

    def exceeded(self) -> bool:
        """True once the time is up, and while the memory is used up."""
        return self.why() is not None

    def why(self) -> str | None:
        """Which limit is reached, ``time`` or ``memory``; None if neither is."""
        now = self._clock()
        if now >= self._deadline:
            return "time"
        if now < self._look_at:
            return None
        if self._memory() > self._bytes:
            return "memory"
        self._look_at = now + _MEMORY_CHECK_S
        return None

    def part(self, seconds: float) -> Budget:
        """A budget that ends after ``seconds`` or with this one, whichever comes first."""
        budget = object.__new__(Budget)
        budget.seconds = min(seconds, self.remaining_s())
        budget._clock, budget._memory, budget._bytes = self._clock, self._memory, self._bytes
        budget._look_at = self._clock()
        budget._deadline = min(self._deadline, budget._look_at + seconds)
        return budget


def try_in_rounds(
    tasks: Iterable[Task], budget: Budget, attempt: Callable[[Task, Budget], bool]
) -> list[Task]:
    """Try the tasks until all are finished or the budget ends; returns the unfinished ones.

    The order of the tasks does not matter.  Each is tried for a short time; if it did not finish, it
    starts again in the next round with at least twice the time.  Time that a task does not need goes to
    the others, and the last one gets the whole rest.  A task that never finishes had more than half of
    its fair share in one attempt.

    >>> try_in_rounds(["easy", "hard"], Budget(60), lambda task, part: task == "easy")
    ['hard']

    Args:
        tasks: in the order in which they are tried.
        attempt: tries one task within a budget of its own; true if the task is finished.
    """
    unfinished_tasks = list(tasks)
    last_slice_s = 0.0
    while unfinished_tasks:
        remaining_s = budget.remaining_s()
        fair_share_s = remaining_s / len(unfinished_tasks)
        if fair_share_s <= last_slice_s or budget.exceeded():
            break  # a shorter attempt than the last one cannot finish
        slice_s = max(fair_share_s / 8, 2 * last_slice_s)
        is_last_round = len(unfinished_tasks) == 1 or 3 * slice_s > fair_share_s
        next_tasks: list[Task] = []
        for number, task in enumerate(unfinished_tasks):
            if is_last_round:
                slice_s = budget.remaining_s() / (len(unfinished_tasks) - number)
            if not attempt(task, budget.part(slice_s)):
                next_tasks.append(task)
        unfinished_tasks, last_slice_s = next_tasks, slice_s
    return unfinished_tasks


_RARE_THRESHOLD: Final = (100_000, 50, 50)


@contextmanager
def rare_garbage_collection() -> Iterator[None]:
    """Run the garbage collector less often: it took a fifth of a long check.

    Histories and searches hold millions of objects, and hardly ever a cycle.
    """
    old_threshold = gc.get_threshold()
    if old_threshold == _RARE_THRESHOLD:  # another thread has set it, and restores it
        yield
        return
    gc.set_threshold(*_RARE_THRESHOLD)
    try:
        yield
    finally:
        gc.set_threshold(*old_threshold)
