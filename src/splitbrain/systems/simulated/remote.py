"""Calls between the harness and the simulated process of the clients. They take no virtual time.

Arguments, results and exceptions are pickled. Sessions, transaction bodies and streams stay where
they are, and the other side gets a ``Remote`` in their place.
"""

from __future__ import annotations

import asyncio
import inspect
import io
import pickle
import sys
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Any, NamedTuple

from splitbrain.env.threads import CallThread
from splitbrain.errors import HarnessError, mistake_in


class Shared(NamedTuple):
    """Marks an object that is passed by reference.

    Attributes:
        names: the methods that it has, or None if any name may be one.
    """

    target: object
    names: Collection[str] | None


def shared(target: object, methods_of: object = None) -> Shared:
    """Share ``target``, which has the same methods as ``methods_of`` if it is only a wrapper."""
    model = target if methods_of is None else methods_of
    if hasattr(type(model), "__getattr__"):
        return Shared(target, None)
    return Shared(target, [name for name in dir(model) if not name.startswith("_")])


class Blocking:
    """A shared object whose calls run in its own thread, which is faster than an event loop."""

    def __init__(self, thread: CallThread) -> None:
        self.thread = thread


class Remote:
    """An object in the other process. All of its methods are coroutines."""

    def __init__(self, peer: Peer, number: int, names: Collection[str] | None) -> None:
        self._peer, self._number, self._names = peer, number, names

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        if name.startswith("_") or (self._names is not None and name not in self._names):
            raise AttributeError(f"the client has no method {name!r}")
        return partial(self._peer.call, self._number, name)


# These are functions, because the names of methods would hide those of the remote object.


def invoke(remote: Remote, method: str, *arguments: Any) -> Awaitable[Any]:
    """Call a method, even if the object does not list it."""
    return remote._peer.call(remote._number, method, *arguments)


def release(remote: Remote) -> None:
    """Let the other process discard the object."""
    remote._peer.send("release", remote._number)


def _rebuild_error(
    kind: type[BaseException], arguments: tuple[Any, ...], state: dict[str, Any], name: str = ""
) -> BaseException:
    """Recreate an exception without calling its ``__init__``, whose parameters are unknown.

    With ``name``, the result stands in for a subclass of ``kind`` that is not imported here.
    """
    if name:
        kind = type(name, (kind,), {"__str__": Exception.__str__})
    error = kind.__new__(kind, *arguments)
    if issubclass(kind, OSError) and len(arguments) == 2:
        OSError.__init__(error, *arguments)
    error.args = arguments
    vars(error).update(state)
    return error


def _is_portable(value: object) -> bool:
    try:
        pickle.dumps(value)
    except Exception:  # noqa: BLE001 - an object's own reducer can raise anything
        return False
    return True


class _Pickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO, share: Callable[[object], int]) -> None:
        super().__init__(file)
        self._share = share

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, Shared):
            return Shared, (self._share(value.target), value.names)
        if not isinstance(value, BaseException):
            return NotImplemented
        kind = type(value)
        state = {"remote_mistake": mistake_in(value)}
        if kind.__module__ == "builtins" or _is_ours(kind):
            arguments = value.args if _is_portable(value.args) else (str(value),)
            state |= {name: field for name, field in vars(value).items() if _is_portable(field)}
            return _rebuild_error, (kind, arguments, state)
        base = next(parent for parent in kind.__mro__ if parent.__module__ == "builtins")
        base = Exception if issubclass(base, BaseExceptionGroup) else base
        return _rebuild_error, (base, (str(value),), state, kind.__name__)


def _is_ours(kind: type) -> bool:
    """Whether an exception class comes from splitbrain or a plugin, or extends one that does."""
    if kind.__module__ == __name__:  # a stand-in, on its way back to the other process
        return False
    return any(base.__module__.startswith("splitbrain") for base in kind.__mro__)


class _Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, peer: Peer) -> None:
        super().__init__(io.BytesIO(data))
        self._peer = peer

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == (__name__, "Shared"):
            return partial(Remote, self._peer)
        # A plugin is loaded by its path, so it cannot be imported by name.
        found = vars(sys.modules[module]).get(name) if module in sys.modules else None
        return found or super().find_class(module, name)


class Peer:
    """One side of the connection.

    Args:
        transmit: sends a message to the other side's ``receive``.
        root: the object with number 0, on which the other side makes its first calls.
    """

    def __init__(self, transmit: Callable[[bytes], None], root: object = None) -> None:
        self._transmit = transmit
        self._loop = asyncio.get_running_loop()
        self._objects = {0: (root, self._loop)}
        self._last_number = 0
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._serving: dict[int, asyncio.Task[None] | None] = {}

    def _share(self, target: object) -> int:
        """Number an object. Its methods run on the current loop, and so in the current thread."""
        self._last_number += 1
        self._objects[self._last_number] = target, asyncio.get_running_loop()
        return self._last_number

    def send(self, *message: Any) -> None:
        file = io.BytesIO()
        try:
            _Pickler(file, self._share).dump(message)
        except (pickle.PicklingError, TypeError, AttributeError) as error:
            raise HarnessError(
                f"in a simulation, the system, and the arguments and results of its client, must "
                f"support pickle: {error}. Define classes at the top level of a module."
            ) from error
        self._transmit(file.getvalue())

    async def call(self, target: int, method: str, /, *arguments: Any, **named: Any) -> Any:
        """Call a method of the other side's object. Cancellation is passed on."""
        number = self._last_number = self._last_number + 1
        outcome = self._pending[number] = asyncio.get_running_loop().create_future()
        try:
            self.send("call", number, target, method, arguments, named)
            result, error = await outcome
        except asyncio.CancelledError:
            self.send("cancel", number)
            raise
        finally:
            del self._pending[number]
        if error is not None:
            raise error
        return result

    def receive(self, data: bytes) -> None:
        """Handle a message. This may be called from any thread."""
        kind, number, *rest = _Unpickler(data, self).load()
        if kind == "call":
            target, loop = self._objects[rest[0]]
            self._serving[number] = None
            if isinstance(target, Blocking):
                target.thread.submit(partial(self._serve_blocking, number, target, *rest[1:]))
            else:
                loop.call_soon_threadsafe(self._begin, number, target, *rest[1:])
        elif kind == "result":
            if (outcome := self._pending.get(number)) is not None:
                outcome.get_loop().call_soon_threadsafe(_resolve, outcome, tuple(rest))
        elif kind == "release":
            # The object's finalizer may block, which only a thread can do.
            self._loop.call_soon_threadsafe(self._objects.pop, number, None)
        elif (task := self._serving.pop(number, None)) is not None:
            task.get_loop().call_soon_threadsafe(task.cancel)

    def _begin(self, number: int, *call: Any) -> None:
        if number in self._serving:  # otherwise it has been cancelled
            self._serving[number] = asyncio.create_task(self._serve(number, *call))

    def _serve_blocking(
        self, number: int, target: object, method: str, arguments: Any, named: Any
    ) -> None:
        try:
            if number in self._serving:  # otherwise it has been cancelled
                result = getattr(target, method)(*arguments, **named)
                self.send("result", number, result, None)
        except BaseException as error:  # noqa: BLE001 - passed on
            self.send("result", number, None, error)
        finally:
            self._serving.pop(number, None)

    async def _serve(
        self, number: int, target: object, method: str, arguments: Any, named: Any
    ) -> None:
        try:
            result = getattr(target, method)(*arguments, **named)
            if inspect.isawaitable(result):
                result = await result
            self.send("result", number, result, None)
        except (Exception, SystemExit, asyncio.CancelledError) as error:  # noqa: BLE001 - passed on
            if number in self._serving:
                self.send("result", number, None, error)
        finally:
            self._serving.pop(number, None)


def _resolve(outcome: asyncio.Future[Any], result: tuple[Any, ...]) -> None:
    if not outcome.done():
        outcome.set_result(result)
