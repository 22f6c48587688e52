"""Building blocks for workload clients: sessions, registers and compare-and-swap loops."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol, Self

import msgspec

from splitbrain.checkers.linearizable.version_order import ORDER
from splitbrain.contracts.option import NUMBER_MAX, Options, option
from splitbrain.contracts.revisions import REVISION, with_revision
from splitbrain.contracts.workload import Kv, OpenKv
from splitbrain.errors import NOT_REPORTED, Definite, HarnessError, Undecodable
from splitbrain.history.op import Op


class SessionClient:
    """A client that opens a session with ``opener``, and runs each operation with ``_do``."""

    def __init__(self, opener: Callable[[str], Awaitable[Any]], session: Any = None) -> None:
        self._opener = opener
        self._session = session

    async def open(self, node: str) -> Self:
        """Return a copy of the client with a new session to the node."""
        session = await self._opener(node)
        client = copy.copy(self)
        client._session = session
        return client

    async def setup(self) -> None:
        """Do nothing, because keys start out absent, and sets, logs and queues start out empty."""

    async def invoke(self, op: Op) -> Op:
        """Run the operation, and return a completion with the result of ``_do``."""
        if self._session is None:
            raise HarnessError(
                "the client's invoke() method was called before the client was opened"
            )
        return msgspec.structs.replace(op, type="ok", value=await self._do(self._session, op))

    async def _do(self, session: Any, op: Op) -> Any:
        raise NotImplementedError

    async def teardown(self) -> None:
        """Leave the data in place, so that it can be inspected."""

    async def close(self) -> None:
        await close_session(self._session)


async def close_session(session: Any) -> None:
    """Close a session, if it has a ``close`` method."""
    if hasattr(session, "close"):
        await session.close()


class KvClient(SessionClient):
    """A workload client that runs read, write, cas and delete operations on a key-value session."""

    def __init__(self, open_kv: OpenKv, session: Kv | None = None) -> None:
        super().__init__(open_kv, session)

    async def invoke(self, op: Op) -> Op:
        """Run the operation, and record the revision that the session reports, if any."""
        return await with_revision(super().invoke(op), {ORDER: REVISION})

    async def _do(self, session: Kv, op: Op) -> Any:
        key = str(op.key)
        if op.f == "read":
            return await session.get(key)
        if op.f == "write":
            await session.put(key, op.value)
        elif op.f == "cas":
            old, new = op.value
            await session.cas(key, old, new)
        elif op.f == "delete":
            await session.delete(key)
        else:
            raise HarnessError(
                f"unknown register operation {op.f!r}: expected read, write, cas or delete"
            )
        return op.value


def of_kind(value: Any, kind: type, key: str) -> Any:
    """Return a key's value after checking that it is None or of the type that the workload writes.

    >>> of_kind([1], list, "x"), of_kind(None, int, "x")
    ([1], None)

    Raises:
        Undecodable: the value has another type, so no client can have written it.
    """
    kinds = (list, tuple) if kind is list else (kind,)  # some sessions return tuples for lists
    if value is not None and not isinstance(value, kinds):
        raise Undecodable(value, key=key)
    return value


CONTENDED: Final = "contended"
"""The error code for losing the race in every attempt. It does not count as unavailability."""


class CasOptions(Options, owner="workloads"):
    attempts: int = option(
        10,
        "Maximum number of compare-and-swap attempts for one update.",
        between=(1, NUMBER_MAX),
    )


async def change(
    session: Kv, key: str, alter: Callable[[Any], Any], *, kind: type = object, tries: int
) -> Any:
    """Replace the value of ``key`` (None if absent) with ``alter(value)``, and return the result.

    A compare-and-swap that fails with a mismatch had no effect, so it is attempted up to ``tries``
    times. One with an unknown outcome is not retried, because the update could then be applied
    twice. ``alter`` must not modify its argument, which is sent as the expected value.

    Raises:
        Definite: every attempt found a different value (``contended``), or the session rejected a
            request.
        Undecodable: the key holds a value of the wrong type.
        Exception: the outcome is unknown, and the update may have been applied.
    """
    current = await session.get(key)
    for _ in range(tries):
        new_value = alter(of_kind(current, kind, key))
        try:
            await session.cas(key, current, new_value)
        except Definite as rejection:
            if rejection.code != "cas-mismatch":
                raise
            is_unreported = rejection.observed is NOT_REPORTED
            current = await session.get(key) if is_unreported else rejection.observed
        else:
            return new_value
    raise Definite(
        CONTENDED,
        f"the update was abandoned after {tries} compare-and-swap attempts, because another "
        "client changed the value each time",
    )


class Rpc(Protocol):
    """A session for the ``rpc`` vocabulary, which sends typed requests to one node."""

    async def call(self, kind: str, *reply_fields: str, **fields: Any) -> Mapping[str, Any]:
        """Send a request, and return a response that contains the ``reply_fields``.

        Raise ``Definite`` if the request was not executed.
        """

    async def close(self) -> None:
        """Close the session."""


OpenRpc = Callable[[str], Awaitable[Rpc]]
"""Opens a session with the named node."""
