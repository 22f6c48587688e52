"""A timeout that is cheap enough to put around every request of a connection."""

from __future__ import annotations

import asyncio
from typing import Any


class ReusableTimeout:
    """Like ``asyncio.timeout``, but for a series of ``with`` blocks that do not overlap.

    ``asyncio.timeout`` schedules and cancels a timer for each block. This class keeps one timer, and
    moves it to the current block's deadline only when it fires.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._task: asyncio.Task[Any] | None = None
        self._timer_loop: asyncio.AbstractEventLoop | None = None
        self._deadline = 0.0
        self._earlier_cancellations = 0
        self._expired = False

    def __enter__(self) -> None:
        task = asyncio.current_task()
        if task is None or self._task is not None:
            raise RuntimeError("a timeout must be used by one task at a time")
        loop = task.get_loop()
        self._task = task
        self._earlier_cancellations = task.cancelling()
        self._deadline = loop.time() + self.seconds
        if self._timer_loop is not loop:
            self._set_timer(loop)

    def __exit__(self, kind: type[BaseException] | None, error: Any, trace: object) -> None:
        task, self._task = self._task, None
        if self._expired and task is not None:
            self._expired = False
            is_only_cause = task.uncancel() <= self._earlier_cancellations
            if is_only_cause and kind is asyncio.CancelledError:
                raise TimeoutError from error

    def _set_timer(self, loop: asyncio.AbstractEventLoop) -> None:
        self._timer_loop = loop
        loop.call_at(self._deadline, self._on_timer, loop, self._deadline)

    def _on_timer(self, loop: asyncio.AbstractEventLoop, deadline: float) -> None:
        self._timer_loop = None
        if self._task is None:
            return
        if self._deadline > deadline:
            self._set_timer(loop)
        else:
            self._expired = True
            self._task.cancel()
