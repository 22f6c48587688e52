"""Building blocks for the clients of workloads: sessions, registers and compare-and-swap loops."""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol, Self

import msgspec

from splitbrain.contracts.option import MOST, Options, option
from splitbrain.contracts.workload import Kv, OpenKv
from splitbrain.errors import UNTOLD, Definite, HarnessError, Undecodable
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


class KvClient(SessionClient):
    """read, write, cas, delete on one key: each is one call of a ``Kv`` session."""

    def __init__(self, open_kv: OpenKv, session: Kv | None = None) -> None:
        super().__init__(open_kv, session)

    @property
    def _open_kv(self) -> OpenKv:
        """The opener, under the name that subclasses in plugins read and assign."""
        return self._opener

    @_open_kv.setter
    def _open_kv(self, open_kv: OpenKv) -> None:
        self._opener = open_kv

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
            raise HarnessError(f"a register has no operation {op.f!r}")
        return op.value


def of_kind(value: Any, kind: type, key: str) -> Any:
    """The value of a key, if it is absent or has the type that the workload writes.

    >>> of_kind([1], list, "x"), of_kind(None, int, "x")
    ([1], None)

    Raises:
        Undecodable: no client can have written it.
    """
    kinds = (list, tuple) if kind is list else (kind,)  # some sessions return tuples for lists
    if value is not None and not isinstance(value, kinds):
        raise Undecodable(value, key=key)
    return value


CONTENDED: Final = "contended"
"""The code if other clients were faster in every attempt; that is an answer, and no refusal."""


class CasOptions(Options, owner="workloads"):
    tries: int = option(
        10, "Maximum number of compare-and-swap attempts for one change.", between=(1, MOST)
    )


async def change(
    session: Kv, key: str, alter: Callable[[Any], Any], *, kind: type = object, tries: int
) -> Any:
    """Replace the value of ``key`` (None if absent) by the result of ``alter``; return the new value.

    A compare-and-swap that fails with a mismatch changed nothing, so it is attempted up to ``tries``
    times.  One with an unknown outcome is not retried, because its change could then happen twice.
    ``alter`` must not modify the old value, which the system compares.

    Raises:
        Definite: ``contended`` if each attempt met another value; or the session refused.
        Undecodable: the key holds a value of another kind.
        Exception: the outcome is unknown; the change may have happened.
    """
    current = await session.get(key)
    for _ in range(tries):
        new_value = alter(of_kind(current, kind, key))
        try:
            await session.cas(key, current, new_value)
        except Definite as refusal:
            if refusal.code != "cas-mismatch":
                raise
            is_untold = refusal.observed is UNTOLD
            current = await session.get(key) if is_untold else refusal.observed
        else:
            return new_value
    raise Definite(CONTENDED, f"another value each of {tries} times")


class Rpc(Protocol):
    """A session of the vocabulary ``rpc``: requests to one node, each with a type and fields."""

    async def call(self, kind: str, *reply_fields: str, **fields: Any) -> Mapping[str, Any]:
        """The reply, which has the ``reply_fields``; ``Definite`` if the request was not done."""

    async def close(self) -> None:
        """End the session."""


OpenRpc = Callable[[str], Awaitable[Rpc]]
"""Opens a session with the named node."""
