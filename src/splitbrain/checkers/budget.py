"""Time and memory limits for a check.  No other module in this package reads a clock.

>>> Budget(seconds=1e9, megabytes=64).exceeded()
False
>>> Budget(seconds=0.0).exceeded()
True
"""

from __future__ import annotations

import gc
import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

from splitbrain.env.memory import resident_bytes

_MEMORY_CHECK_S: Final = 0.05
"""The interval between memory checks, which cost 100 times as much as reading the clock."""

Task = TypeVar("Task")


class BudgetExhausted(BaseException):
    """Raised asynchronously inside a check that keeps running after its budget is used up.

    It does not derive from ``Exception``, so the handlers that report a crashed checker do not
    catch it.
    """


class Budget:
    """The time and memory that a check may use.

    Args:
        seconds: the limit on wall-clock time, measured from the creation of the budget.
        megabytes: the memory in MiB that the check may use, in addition to what the process already
            uses.
        whole: apply ``megabytes`` to the total memory of the process instead of its growth.
        clock: a function that returns the time in seconds since an arbitrary origin.  A clock other
            than the default also replaces the clock for CPU time.
        memory: a function that returns the number of bytes that the process uses.
        processes: a function that returns how many processes the check may fork, each with these
            limits. By default, it forks none.
    """

    __slots__ = (
        "_bytes",
        "_clock",
        "_cpu_check_at",
        "_cpu_deadline",
        "_cpu_start",
        "_deadline",
        "_memory",
        "_memory_check_at",
        "processes",
        "seconds",
    )

    def __init__(
        self,
        seconds: float = 60.0,
        megabytes: float = 2048.0,
        *,
        whole: bool = False,
        clock: Callable[[], float] = time.monotonic,
        memory: Callable[[], int] = resident_bytes,
        processes: Callable[[], int] | None = None,
    ) -> None:
        self.seconds, self.processes = seconds, processes
        self._clock = clock
        self._memory = memory
        self._bytes = int(megabytes * (1 << 20)) + (0 if whole else memory())
        self._memory_check_at = clock()
        self._deadline = self._memory_check_at + seconds
        self._cpu_start = self._cpu_time(self._memory_check_at)
        self._cpu_deadline = self._cpu_check_at = math.inf

    @property
    def bytes_max(self) -> int:
        """The number of bytes that may still be allocated."""
        return max(0, self._bytes - self._memory())

    def remaining_s(self) -> float:
        """Return the remaining time in seconds, which is never negative."""
        return max(0.0, self._deadline - self._clock())

    def used_cpu_s(self) -> float:
        """Return the CPU time that this thread has used since the budget was created."""
        return self._cpu_time(self._clock()) - self._cpu_start

    def remaining_cpu_s(self) -> float:
        """Return the most CPU time that the check can still use, which is never negative."""
        now = self._clock()
        return max(0.0, min(self._deadline - now, self._cpu_deadline - self._cpu_time(now)))

    def _cpu_time(self, now: float) -> float:
        return time.thread_time() if self._clock is time.monotonic else now

    def exceeded(self) -> bool:
        """Return whether the time is up or the memory limit is currently exceeded."""
        return self.why() is not None

    def why(self) -> str | None:
        """Return the limit that has been reached, ``time`` or ``memory``, or None."""
        now = self._clock()
        if now >= self._deadline:
            return "time"
        if now >= self._cpu_check_at:
            # Reading the CPU time is a system call, and it cannot pass faster than wall-clock time.
            remaining_cpu_s = self._cpu_deadline - self._cpu_time(now)
            if remaining_cpu_s <= 0:
                return "time"
            self._cpu_check_at = now + remaining_cpu_s
        if now < self._memory_check_at:
            return None
        if self._memory() > self._bytes:
            return "memory"
        self._memory_check_at = now + _MEMORY_CHECK_S
        return None

    def part(self, seconds: float) -> Budget:
        """Return a budget that expires after ``seconds``, or earlier if this budget expires."""
        budget = object.__new__(Budget)
        budget.seconds = min(seconds, self.remaining_s())
        budget._clock, budget._memory, budget._bytes = self._clock, self._memory, self._bytes
        budget._memory_check_at, budget.processes = self._clock(), self.processes
        budget._deadline = min(self._deadline, budget._memory_check_at + seconds)
        budget._cpu_start = self._cpu_time(budget._memory_check_at)
        budget._cpu_deadline, budget._cpu_check_at = self._cpu_deadline, self._cpu_check_at
        return budget

    def effort(self, cpu_seconds: float) -> Budget:
        """Return a budget that expires after ``cpu_seconds`` of this thread, or with this budget.

        Use it to limit an attempt that has an alternative, so that the load of the machine does not
        decide which method is used.  ``part`` divides the user's time limit instead.
        """
        budget = self.part(math.inf)
        budget._cpu_deadline = min(self._cpu_deadline, budget._cpu_start + cpu_seconds)
        budget._cpu_check_at = -math.inf
        return budget


def try_in_rounds(
    tasks: Iterable[Task], budget: Budget, attempt: Callable[[Task, Budget], bool]
) -> list[Task]:
    """Attempt the tasks until all have finished or the budget ends, and return the unfinished ones.

    The order of the tasks does not affect the result.  Each task first gets a short time slice.  If
    it does not finish, it gets at least twice the time in the next round, in case it must restart.
    Time that a task does not need goes to the others, and the last task gets all that remains.  A
    task that never finishes has had more than half of its fair share in a single attempt.

    >>> try_in_rounds(["easy", "hard"], Budget(60), lambda task, part: task == "easy")
    ['hard']

    Args:
        tasks: the tasks, in the order in which they are attempted.
        attempt: runs one task within the given budget, and returns whether it finished.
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


_RARE_THRESHOLD: Final = (2_000_000, 50, 50)


@contextmanager
def rare_garbage_collection() -> Iterator[None]:
    """Run the garbage collector less often, because it can take a fifth of a long check.

    Histories and searches hold millions of objects, but hardly any reference cycles.
    """
    old_threshold = gc.get_threshold()
    if old_threshold[0] >= _RARE_THRESHOLD[0]:  # the command or another thread has set it
        yield
        return
    gc.set_threshold(*_RARE_THRESHOLD)
    try:
        yield
    finally:
        gc.set_threshold(*old_threshold)
