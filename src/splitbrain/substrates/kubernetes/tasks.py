"""The background tasks of a testbed, and waits for the state that they maintain."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

T = TypeVar("T")
POLL_S: Final = 0.05


class Tasks:
    """A group of tasks. Once one has failed, the state of the cluster is no longer known.

    Attributes:
        failure: the first exception of any task.
    """

    def __init__(self) -> None:
        self.failure: BaseException | None = None
        self._tasks: set[asyncio.Task[Any]] = set()

    def start(self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        self.failure = self.failure or error

    async def until(self, condition: Callable[[], object], limit_s: float = math.inf) -> bool:
        """Return whether the condition becomes true in time, or raise ``failure``."""
        deadline = time.monotonic() + limit_s
        while not condition():
            if self.failure is not None:
                raise self.failure
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(POLL_S)
        return True

    async def close(self) -> None:
        """Cancel each task only once, so that it can wait for its process."""
        while tasks := list(self._tasks):
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
