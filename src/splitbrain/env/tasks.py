"""Starts and ends background tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Coroutine
from typing import Any

_RETRY_S = 1.0


def start_task(work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    """Start a task that runs until it is cancelled; the event loop reports its exception at once."""
    task = asyncio.create_task(work)
    task.add_done_callback(_raise_exception)
    return task


def _raise_exception(task: asyncio.Task[Any]) -> None:
    if not task.cancelled():
        task.result()


async def end_tasks(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel tasks and wait until they have ended, ignoring their exceptions.

    Client libraries sometimes lose a cancellation, such as one that coincides with one of their
    timeouts.  So it is repeated; otherwise an endless task would never end.
    """
    pending = {task for task in tasks if not task.done()}
    while pending:
        for task in pending:
            task.cancel()
        _, pending = await asyncio.wait(pending, timeout=_RETRY_S)
    for task in tasks:
        if not task.cancelled():
            task.exception()  # marks it as retrieved
