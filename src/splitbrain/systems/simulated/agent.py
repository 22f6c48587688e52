"""The main program of the simulated process in which a plugin's clients run."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import importlib.util
import inspect
import sys
from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import Any

import msgspec

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.deployment import Deployment
from splitbrain.contracts.revisions import collecting
from splitbrain.env.threads import CallThread
from splitbrain.guest import channel
from splitbrain.systems.clients import thread_of, unwrapped
from splitbrain.systems.deployment_calls import DeploymentCalls
from splitbrain.systems.simulated.client_process import TestbedView
from splitbrain.systems.simulated.remote import Blocking, Peer, Remote, Shared, shared


def load(name: str, path: str, digest: int) -> None:
    """Load the module that defines the system. ``digest`` makes an edited file start a new zygote."""
    with contextlib.suppress(ImportError, ValueError):
        spec = None if name == "__main__" else importlib.util.find_spec(name)
        if spec is not None and spec.origin == path:
            importlib.import_module(name)
            return
    # Under another name, a script does not run its ``if __name__ == "__main__"`` block.
    spec = importlib.util.spec_from_file_location(name.replace("__main__", "__script__"), path)
    assert spec is not None, f"{path} is a Python file"
    assert spec.loader is not None, f"{path} is a Python file"
    module = sys.modules[name] = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    for value in vars(module).values():
        if isinstance(value, type) and value.__module__ == spec.name:
            value.__module__ = name


class _Stream:
    """An asynchronous generator, such as a watch."""

    def __init__(self, items: AsyncGenerator[Any, None]) -> None:
        self._items = items
        self._lock = asyncio.Lock()  # a cancelled ``next`` must end before ``close`` begins

    async def next(self) -> tuple[Any] | None:
        async with self._lock:
            async for item in self._items:
                return (item,)
        return None

    async def close(self) -> None:
        async with self._lock:
            await self._items.aclose()


class _Session:
    """Serves the calls of one session, and returns their side effects along with their outcome."""

    def __init__(self, session: Any) -> None:
        self._session = session

    async def call(
        self, method: str, arguments: tuple[Any, ...], named: Any
    ) -> tuple[Any, ...]:
        """Return the result, the exception, the reported revisions and the footprint."""
        result = failure = None
        if method == "close" and not hasattr(self._session, "close"):
            return None, None, (), None
        if method == "transact":
            arguments = (partial(_run_body, arguments[0]), *arguments[1:])
        with collecting() as revisions:
            try:
                result = getattr(self._session, method)(*arguments, **named)
                result = await result if inspect.isawaitable(result) else result
            except Exception as error:  # noqa: BLE001 - raised in the harness
                result, failure = None, error
        if isinstance(result, AsyncGenerator):
            result = shared(_Stream(result))
        return result, failure, revisions, _footprint_in(arguments)


class _BlockingSession(Blocking):
    """Serves the simple calls of a session that blocks. The results are as for ``_Session``."""

    def __init__(self, session: Any, thread: CallThread) -> None:
        super().__init__(thread)
        self._session = session

    def call(self, method: str, arguments: tuple[Any, ...], named: Any) -> tuple[Any, ...]:
        result = failure = None
        with collecting() as revisions:
            try:
                result = getattr(self._session, method)(*arguments, **named)
            except Exception as error:  # noqa: BLE001 - raised in the harness
                failure = error
        return result, failure, revisions, _footprint_in(arguments)


def _footprint_in(arguments: tuple[Any, ...]) -> dict[str, Any] | None:
    for argument in arguments:
        if isinstance(argument, Footprint):
            return msgspec.structs.asdict(argument)
    return None


async def _run_body(body: Remote, txn: Any) -> Any:
    return await body.run(shared(txn, unwrapped(txn)))


class _Agent:
    """The object on which the harness makes its first calls."""

    def attach(self, create: Callable[..., Deployment], testbed: TestbedView) -> None:
        self._calls = DeploymentCalls(create(testbed=testbed))

    def forward(self, method: str, *arguments: Any) -> Any:
        return getattr(self._calls, method)(*arguments)

    def create(self, factory: Callable[..., object], *arguments: Any) -> Shared:
        """Create an object that needs the network, for a system that has no client class."""
        return shared(factory(*arguments))

    async def open(self, vocabulary: str, node: str) -> tuple[Shared, Shared | None]:
        """Return a session, and a faster way to make its simple calls if it blocks."""
        session = await self._calls.session(vocabulary, node)
        own, thread = unwrapped(session), thread_of(session)
        blocking = None if thread is None else shared(_BlockingSession(own, thread))
        return shared(_Session(session), own), blocking


def main() -> None:
    async def serve() -> None:
        peer = Peer(lambda data: channel.effects.append(("remote", data)), _Agent())
        channel.handlers["remote"] = peer.receive
        channel.effects.append(("ready",))
        await asyncio.Event().wait()

    asyncio.run(serve())
