"""Starting and stopping background tasks."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Collection, Coroutine, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

T = TypeVar("T")

_RETRY_S = 1.0
_SHUTDOWN_S = 5.0


def run_loop(main: Coroutine[Any, Any, T]) -> T:
    """Run ``main`` like ``asyncio.run``, but abandon the tasks and threads that do not end.

    ``asyncio.run`` would wait forever for a client library's task that ignores its cancellation.
    """
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    executor = ThreadPoolExecutor(thread_name_prefix="asyncio")
    loop.set_default_executor(executor)
    try:
        return loop.run_until_complete(main)
    finally:
        try:
            loop.run_until_complete(_shut_down(asyncio.all_tasks(loop)))
        finally:
            asyncio.set_event_loop(None)
            loop.close()
            joiner = threading.Thread(target=executor.shutdown, daemon=True)
            joiner.start()
            joiner.join(_SHUTDOWN_S)


async def _shut_down(tasks: Collection[asyncio.Task[Any]]) -> None:
    loop = asyncio.get_running_loop()
    for step in (end_tasks(tasks), loop.shutdown_asyncgens()):
        await asyncio.wait([loop.create_task(step)], timeout=_SHUTDOWN_S)


def start_task(work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    """Start a long-running task. If it raises, the event loop reports the exception immediately."""
    task = asyncio.create_task(work)
    task.add_done_callback(_raise_exception)
    return task


def _raise_exception(task: asyncio.Task[Any]) -> None:
    if not task.cancelled():
        task.result()


async def run_all(works: Iterable[Coroutine[Any, Any, Any]]) -> None:
    """Run coroutines concurrently. The first exception ends the others, and is raised unwrapped."""
    tasks = list(map(asyncio.create_task, works))
    try:
        await asyncio.gather(*tasks)
    finally:
        await end_tasks(tasks)


async def end_tasks(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel tasks and wait for them to finish, ignoring their exceptions.

    Client libraries sometimes swallow a cancellation, for example when it coincides with one of
    their own timeouts. The cancellation is repeated so that such a task does not run forever.
    """
    pending = {task for task in tasks if not task.done()}
    while pending:
        for task in pending:
            task.cancel()
        _, pending = await asyncio.wait(pending, timeout=_RETRY_S)
    for task in tasks:
        if not task.cancelled():
            task.exception()  # mark the exception as retrieved
