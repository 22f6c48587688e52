"""Running blocking functions without blocking the event loop."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
from collections.abc import AsyncIterator, Callable, Generator
from functools import partial
from queue import SimpleQueue
from typing import Any, TypeVar

T = TypeVar("T")
_Outcome = asyncio.Future[tuple[Any, BaseException | None]]
"""The result of a call, and its exception. A ``concurrent.futures.Future`` is much slower."""


class CallThread:
    """A daemon thread that runs calls in order. A hung call does not keep the process alive."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        threading.Thread(target=self._work, name="splitbrain-client", daemon=True).start()

    def submit(self, function: Callable[[], None]) -> None:
        """Run ``function`` in the thread without waiting for it. It must not raise an exception."""
        self._calls.put(function)

    async def call(self, function: Callable[[], T]) -> T:
        """Run ``function`` in the thread. Cancellation does not stop a call that has started."""
        outcome: _Outcome = asyncio.get_running_loop().create_future()
        self.submit(partial(_run, outcome, function))
        result: T
        result, error = await outcome
        if error is not None:
            raise error
        return result

    async def iterate(self, items: Generator[Any, None, None]) -> AsyncIterator[Any]:
        """Yield the items of a blocking generator, which runs and is closed in the thread."""
        end = object()
        try:
            while (item := await self.call(partial(next, items, end))) is not end:
                yield item
        finally:
            await self.call(items.close)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            call()
            del call  # an idle thread must not keep the function's object alive

    def end(self) -> None:
        """Stop the thread after all queued calls have finished."""
        self._calls.put(None)


def _run(outcome: _Outcome, function: Callable[[], Any]) -> None:
    if outcome.cancelled():
        return
    result = failure = None
    try:
        result = function()
    except BaseException as error:  # noqa: BLE001  # re-raised in the caller
        failure = error
    with contextlib.suppress(RuntimeError):  # the event loop is closed
        outcome.get_loop().call_soon_threadsafe(_deliver, outcome, result, failure)


def _deliver(outcome: _Outcome, result: Any, error: BaseException | None) -> None:
    if not outcome.cancelled():
        outcome.set_result((result, error))


async def call_plugin(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a plugin's function, in a separate thread unless it is a coroutine function."""
    if inspect.iscoroutinefunction(function):
        return await function(*arguments)
    thread = CallThread()
    try:
        result = await thread.call(partial(function, *arguments))
    finally:
        thread.end()
    return await result if inspect.isawaitable(result) else result
