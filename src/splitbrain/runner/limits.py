"""Stops code that does not check its budget itself: readers of files, and checkers of plug-ins.

A timer on CPU time interrupts the main thread.  In other threads, or if the host uses that timer, only
code that checks its budget itself is limited.  An import is never interrupted: it would leave files
open, and a library such as numpy half loaded for all later checks of the process.
"""

from __future__ import annotations

import gc
import inspect
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

from splitbrain.checkers.budget import Budget, BudgetExhausted

_TICK_S: Final = 0.05
_NEXT_GRACE_S: Final = 0.5
"""Once one checker was stopped, the next one may run this long before it is stopped, too."""

_watched: list[_Watch] = []


class _Watch:
    def __init__(self, budget: Budget, grace_s: float) -> None:
        self.budget = budget
        self.grace_s = grace_s
        self.spent_since_s: float | None = None
        self.import_depth = _import_depth(inspect.currentframe())

    def check(self) -> None:
        """Raise BudgetExhausted if the budget has been spent for longer than the grace."""
        resource = self.budget.why()
        if resource is None:
            self.spent_since_s = None
            return
        now_s = time.monotonic()
        if self.spent_since_s is None:
            self.spent_since_s = now_s
        if now_s >= self.spent_since_s + self.grace_s:
            self.spent_since_s, self.grace_s = now_s, _NEXT_GRACE_S
            raise BudgetExhausted(resource)


def _import_depth(frame: FrameType | None) -> int:
    """How many frames of the stack belong to Python's import system."""
    depth = 0
    while frame is not None:
        depth += frame.f_code.co_filename.startswith("<frozen importlib._bootstrap")
        frame = frame.f_back
    return depth


def _tick(_number: int, frame: FrameType | None) -> None:
    if _watched and _import_depth(frame) <= _watched[-1].import_depth:
        _watched[-1].check()


@contextmanager
def rare_garbage_collection() -> Iterator[None]:
    """Run the garbage collector less often: it took a fifth of a long check.

    Histories and searches hold millions of objects, and hardly ever a cycle.
    """
    old_threshold = gc.get_threshold()
    gc.set_threshold(100_000, 50, 50)
    try:
        yield
    finally:
        gc.set_threshold(*old_threshold)


@contextmanager
def enforced(budget: Budget, grace_s: float = 0.0) -> Iterator[None]:
    """Raise ``BudgetExhausted`` in the code within, once the budget has been spent for ``grace_s``.

    The grace lets code that checks its budget itself return a better result.  Code that catches
    ``BudgetExhausted`` may continue for a short while.
    """
    is_free = signal.getsignal(signal.SIGPROF) in (signal.SIG_DFL, _tick)
    if threading.current_thread() is not threading.main_thread() or not is_free:
        yield
        return
    signal.signal(signal.SIGPROF, _tick)  # and stays: a late tick would end the process
    _watched.append(_Watch(budget, grace_s))
    try:
        try:
            signal.setitimer(signal.ITIMER_PROF, _TICK_S, _TICK_S)
            yield
        finally:
            _watched.pop()
    finally:
        if not _watched:
            signal.setitimer(signal.ITIMER_PROF, 0)
