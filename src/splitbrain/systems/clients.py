"""Runs a plugin's clients: in a thread if they block, and with the run's prefix on their keys.

A blocking call on the event loop would delay every other client and the faults. Each blocking
client therefore has one thread, which both creates it and runs its calls, because some drivers
require that.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final, TypeVar

from splitbrain.contracts.fence import FENCE, Fence
from splitbrain.contracts.revisions import reporting
from splitbrain.contracts.workload import METHODS, Body
from splitbrain.env.threads import CallThread
from splitbrain.errors import Definite, Undetermined

T = TypeVar("T")

_MAIN_METHODS: Final = (
    "get",
    "put",
    "put_object",
    "whole",
    "transact_rows",
    "committed_offset",
    "grant_lease",
    *(names[0] for names in METHODS.values() if names),
)
"""Every client has one of these methods. The client is asynchronous if that method is."""


@contextlib.contextmanager
def outcome(
    unanswered: Callable[[str, str], Exception], *, refusals: Mapping[str, str] = {}
) -> Iterator[None]:
    """Convert a driver's exceptions to ``Definite`` or ``Undetermined`` inside a ``with`` block.

    Use this context manager in your client's methods, around each call to the database driver. It
    converts the driver's exceptions to the exception class that you pass as its first argument.
    Pass ``Definite`` (the operation had no effect) for calls that change nothing, such as
    connecting and reading. Pass ``Undetermined`` (the outcome is unknown) for writes. An exception
    that is already a ``Definite`` or an ``Undetermined`` is not converted.

    Args:
        unanswered: the exception class to raise for errors that are not in ``refusals``. It is
            called with the class name and the message of the original exception.
        refusals: the errors that prove that the operation had no effect. Maps the exact class name
            of each exception to the code of the ``Definite`` to raise.

    >>> with outcome(Undetermined, refusals={"KeyError": "no-such-key"}):
    ...     {}["x"]
    Traceback (most recent call last):
    splitbrain.errors.Definite: no-such-key: 'x'
    """
    try:
        yield
    except (Definite, Undetermined):
        raise
    except Exception as error:
        name = type(error).__name__
        if name in refusals:
            raise Definite(refusals[name], str(error)) from error
        raise unanswered(name, str(error)) from error


async def session_of(make: Callable[[], Any]) -> Any:
    """Create a session, and give it its own thread unless its methods are coroutines."""
    thread = CallThread()
    thread.submit(partial(_adopt_fence, FENCE.get()))
    try:
        session = await thread.call(make)
    except BaseException:
        thread.end()
        raise
    if any(inspect.iscoroutinefunction(getattr(session, name, None)) for name in _MAIN_METHODS):
        thread.end()
        return session
    return _InThread(session, thread)


def _adopt_fence(fence: Fence | None) -> None:
    FENCE.set(fence)


def unwrapped(wrapper: Any) -> Any:
    """Return the plugin's own session or transaction, which may be wrapped because it blocks."""
    if isinstance(wrapper, _InThread):
        return wrapper._session
    return wrapper._inner if isinstance(wrapper, _Awaitable) else wrapper


def thread_of(session: Any) -> CallThread | None:
    """Return the thread of a session from ``session_of``, or None if its methods are coroutines."""
    return session._thread if isinstance(session, _InThread) else None


_LOG_REQUESTS: Final = ("send", "poll", "commit_offsets", "list_committed_offsets")
"""The requests of the ``kafka`` workload, whose keys are the names of logs."""


class Prefixed:
    """A session that prepends the run's prefix to every key."""

    def __init__(self, session: Any, prefix: str) -> None:
        self._session = session
        self._prefix = prefix

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method: Callable[..., Awaitable[Any]] = getattr(self._session, name)

        def call(key: str, *arguments: Any, **named: Any) -> Awaitable[Any]:
            return method(f"{self._prefix}{key}", *arguments, **named)

        def request(kind: str, /, *arguments: Any, **fields: Any) -> Awaitable[Any]:
            if kind == "echo":  # it has no key, and stores nothing
                return method(kind, *arguments, **fields)
            if kind not in _LOG_REQUESTS:
                return call(kind, *arguments, **fields)
            return self._log_request(functools.partial(method, kind, *arguments), fields)

        return request if name == "call" else call

    async def _log_request(
        self, send: Callable[..., Awaitable[Any]], fields: dict[str, Any]
    ) -> Any:
        """Add the prefix to the names of the logs in a request, and remove it from the response."""
        prefix = self._prefix
        if "key" in fields:
            fields["key"] = prefix + fields["key"]
        if "keys" in fields:
            fields["keys"] = [prefix + log for log in fields["keys"]]
        if "offsets" in fields:
            fields["offsets"] = {
                prefix + log: offset for log, offset in fields["offsets"].items()
            }
        response = await send(**fields)
        if not isinstance(response, Mapping):
            return response
        by_log = {
            field: {str(log).removeprefix(prefix): item for log, item in items.items()}
            for field, items in response.items()
            if field in ("msgs", "offsets") and isinstance(items, Mapping)
        }
        return {**response, **by_log}

    async def close(self) -> None:
        close = getattr(self._session, "close", None)
        if close is not None:
            await close()


class _InThread:
    """Wraps a blocking session, and runs its calls in order in the session's thread.

    A cancelled call continues until it reaches its own timeout.
    """

    def __init__(self, session: Any, thread: CallThread) -> None:
        self._session = session
        self._thread = thread

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method = getattr(self._session, name)

        async def call(*arguments: Any, **named: Any) -> Any:
            if name == "transact":
                arguments = (_blocking(arguments[0]), *arguments[1:])
            bound = reporting(functools.partial(method, *arguments, **named))
            result = await self._thread.call(bound)
            is_stream = name == "watch" and inspect.isgenerator(result)
            return self._thread.iterate(result) if is_stream else result

        return call

    async def close(self) -> None:
        try:
            if hasattr(self._session, "close"):
                await self.__getattr__("close")()
        finally:
            self._thread.end()


def _blocking(body: Body[T]) -> Callable[[Any], T]:
    """Convert an async transaction body to a blocking function that takes a blocking ``Txn``."""
    return lambda txn: asyncio.run(body(_Awaitable(txn)))  # type: ignore[arg-type]


class _Awaitable:
    """Wraps an object so that its blocking methods can be awaited."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method = getattr(self._inner, name)

        async def call(*arguments: Any, **named: Any) -> Any:
            return method(*arguments, **named)

        return call
