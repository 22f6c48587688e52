"""An event loop in a background thread, which keeps running while the test blocks."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

from splitbrain.env.tasks import end_tasks, run_loop
from splitbrain.substrates.sandbox.inside import mark_thread

T = TypeVar("T")


class BackgroundLoop:
    """Its methods are called from other threads."""

    def __init__(self) -> None:
        started: Future[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = Future()

        async def main() -> None:
            mark_thread(is_own=True)
            stop = asyncio.Event()
            started.set_result((asyncio.get_running_loop(), stop))
            await stop.wait()

        self._thread = threading.Thread(target=run_loop, args=(main(),), daemon=True)
        self._thread.start()
        self._loop, self._stop = started.result()
        self._tasks: set[asyncio.Task[Any]] = set()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Return the result of a coroutine. After a signal, it continues until ``cancel``."""

        async def tracked() -> T:
            task = asyncio.create_task(work)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            return await task

        return asyncio.run_coroutine_threadsafe(tracked(), self._loop).result()

    def call_soon(self, function: Callable[..., object], *arguments: Any) -> None:
        if not self._loop.is_closed():  # an abandoned action may outlive the sweep
            self._loop.call_soon_threadsafe(function, *arguments)

    def cancel(self) -> None:
        """End the coroutines whose callers were interrupted."""

        async def end() -> None:
            await end_tasks(list(self._tasks))

        asyncio.run_coroutine_threadsafe(end(), self._loop).result()

    def close(self) -> None:
        self.call_soon(self._stop.set)
        self._thread.join()
