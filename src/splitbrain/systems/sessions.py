"""Building blocks for the sessions of several databases: stored values, versions and transactions."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Final, NoReturn, Protocol, TypeVar

import msgspec

from splitbrain.env.nesting import decode_json
from splitbrain.errors import Definite, HarnessError, Undecodable

OTHER_VERSION: Final = "other-version"
_TRIES: Final = 10


class _Closable(Protocol):
    async def close(self) -> None: ...


C = TypeVar("C", bound=_Closable)


@contextlib.asynccontextmanager
async def closing(connection: C) -> AsyncIterator[C]:
    try:
        yield connection
    finally:
        await connection.close()


def encoded(value: Any) -> bytes:
    """The value as JSON.  Equal values give equal bytes, so that the database can compare them.

    >>> encoded({"b": 1, "a": [2]}) == encoded({"a": [2], "b": 1})
    True
    """
    return msgspec.json.encode(value, order="deterministic")


def decoded(data: Any, key: str) -> Any:
    """The value that was read for a key; None if the key is absent.

    Raises:
        Undecodable: it is not a value that the test can have written.
    """
    try:
        return None if data is None else decode_json(data)
    except msgspec.DecodeError:
        raise Undecodable(data, key=key) from None


class Versioned:
    """Implements the vocabulary ``kv`` by the methods ``read`` and ``write`` of a blocking client.

    This suits stores that compare versions, such as an ETag, a ``_rev`` or Consul's ``ModifyIndex``.

    A version must never be reused.  If the store restarts the versions of a deleted key, let ``write``
    keep the key with a value that stands for none.
    """

    def read(self, key: str) -> tuple[Any, Any]:
        """The value, None if there is none, and its version."""
        raise NotImplementedError

    def write(self, key: str, value: Any, version: Any = None) -> None:
        """Set the value, or remove it if it is None.

        With a version only if the key still has that one; else ``Definite(OTHER_VERSION)``.
        """
        raise NotImplementedError

    def get(self, key: str) -> Any:
        return self.read(key)[0]

    def put(self, key: str, value: Any) -> None:
        self.write(key, value)

    def delete(self, key: str) -> None:
        self.write(key, None)

    def cas(self, key: str, old: Any, new: Any) -> None:
        """Another version may have the same value, so a version mismatch is retried."""
        for _ in range(_TRIES):
            value, version = self.read(key)
            if value != old:
                raise Definite("cas-mismatch", f"saw {value}", observed=value)
            try:
                return self.write(key, new, version)
            except Definite as refusal:
                if refusal.code != OTHER_VERSION:
                    raise
        raise Definite("contended", f"the version changed at each of {_TRIES} attempts")


class WithoutTimestamps:
    """The part of ``contracts.workload.Transactions`` that a database without timestamps refuses.

    Attributes:
        system: the database, for messages.
    """

    system: str = ""

    async def timestamp(self) -> int:
        raise Definite("not-supported", f"{self.system} has no timestamps")

    async def safe_timestamp(self, keys: Sequence[str]) -> int:
        raise Definite("not-supported", f"{self.system} has no timestamps")

    async def dump(self) -> Mapping[str, Any]:
        raise Definite("no-dump")


class WholeTransactions(WithoutTimestamps):
    """Transactions whose steps are all known before they begin, on keys of this run's own.

    Args:
        prefix: before each key.
        changed: collects the keys that may have been changed.
    """

    def __init__(self, prefix: str, changed: set[str]) -> None:
        self._prefix = prefix
        self._changed = changed

    async def do(self, steps: list[list[Any]]) -> Sequence[Sequence[Any]]:
        """Run a transaction; return its steps with the values that were read."""
        raise NotImplementedError

    async def whole(self, micros: Sequence[Sequence[Any]]) -> list[list[Any]]:
        steps = [[kind, f"{self._prefix}{key}", value] for kind, key, value in micros]
        self._changed.update(key for kind, key, _ in steps if kind != "r")
        results = await self.do(steps)
        return [
            [kind, key, result[2]]
            for (kind, key, _), result in zip(micros, results, strict=True)
        ]

    async def transact(self, *_arguments: Any) -> NoReturn:
        raise HarnessError(f"{self.system} gets whole transactions, which decide nothing")


class OptimisticTxn:
    """See ``contracts.workload.Txn``: writes are buffered until the commit, and nothing is locked.

    Attributes:
        changes: what it wrote; None where it deleted a key.
    """

    def __init__(self) -> None:
        self.changes: dict[str, Any] = {}

    async def read(self, key: str) -> Any:
        """The committed value, which must still be the same at the commit."""
        raise NotImplementedError

    async def get(self, key: str) -> Any:
        return self.changes[key] if key in self.changes else await self.read(key)

    async def get_for_update(self, key: str) -> Any:
        return await self.get(key)

    async def put(self, key: str, value: Any) -> None:
        self.changes[key] = value

    async def insert(self, key: str, value: Any) -> None:
        if await self.get(key) is not None:
            raise Definite("already-exists", key)
        self.changes[key] = value

    async def delete(self, key: str) -> None:
        self.changes[key] = None

    def changes_in(self, start: str, end: str) -> dict[str, Any]:
        """Its own changes to keys of [start, end); an empty end is unbounded."""
        return {
            key: value
            for key, value in self.changes.items()
            if start <= key and (not end or key < end)
        }


def pairs_of(values: Mapping[str, Any], limit: int) -> list[tuple[str, Any]]:
    """The first keys that have a value; all with limit 0."""
    pairs = [(key, value) for key, value in sorted(values.items()) if value is not None]
    return pairs[: limit or None]
