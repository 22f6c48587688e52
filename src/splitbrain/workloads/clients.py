"""The base of most workloads' clients: a session with one node, opened and closed with the client."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable
from typing import Any, Self

import msgspec

from splitbrain.errors import HarnessError
from splitbrain.history.op import Op


class SessionClient:
    """Carries out operations by ``_do``, in a session that ``opener`` opens with a node."""

    def __init__(self, opener: Callable[[str], Awaitable[Any]], session: Any = None) -> None:
        self._opener = opener
        self._session = session

    async def open(self, node: str) -> Self:
        """A client with a session of its own."""
        session = await self._opener(node)
        client = copy.copy(self)
        client._session = session
        return client

    async def setup(self) -> None:
        """Nothing to prepare: keys begin absent, and sets, logs and queues empty."""

    async def invoke(self, op: Op) -> Op:
        """Do the operation; its completion has the value that ``_do`` returns."""
        if self._session is None:
            raise HarnessError("this client was not opened")
        return msgspec.structs.replace(op, type="ok", value=await self._do(self._session, op))

    async def _do(self, session: Any, op: Op) -> Any:
        raise NotImplementedError

    async def teardown(self) -> None:
        """Leave the data, so that they can be inspected."""

    async def close(self) -> None:
        await close_session(self._session)


async def close_session(session: Any) -> None:
    """Close a session; its ``close`` method is optional."""
    if hasattr(session, "close"):
        await session.close()
