"""Building blocks for the clients of the bundled databases."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Protocol, TypeVar

import msgspec

from splitbrain import Definite, HostError, Txn, Undetermined, proxied, split_address

T = TypeVar("T")
Body = Callable[[Txn], Awaitable[T]]

QUERY_TIMEOUT_S: Final = 10.0
"""A timeout for reading a server's settings, which can take longer than a client's operation."""
GO_DURATION_UNITS: Final[Mapping[str, float]] = {"m": 60}
"""The ``units`` of a ``Setting`` such as ``1m30s``, in which ``m`` means minutes, not megabytes."""
OTHER_VERSION: Final = "other-version"
"""The code of the ``Definite`` that ``Versioned.write`` raises if the key has another version."""
NO_RESPONSE: Final = (
    "no-connection",
    "connection-failed",
    "connection-lost",
    "refused",
    "timeout",
)
"""The codes of the errors that a wrong address or a stopped server causes."""


class _Closable(Protocol):
    async def close(self) -> None: ...


C = TypeVar("C", bound=_Closable)


@contextlib.asynccontextmanager
async def closing(connection: C) -> AsyncIterator[C]:
    try:
        yield connection
    finally:
        await connection.close()


def unusable_server(address: str, error: Exception) -> HostError:
    """Return the error for an existing server. It has advice only if the server did not respond."""
    problem = f"cannot use the server at {address}: {str(error).rstrip('.')}"
    if isinstance(error, Definite | Undetermined) and error.code not in NO_RESPONSE:
        return HostError(problem)
    return HostError(
        f"{problem}. Check that the server is running and that the address is correct."
    )


def encode_value(value: Any) -> bytes:
    """Encode a value as canonical JSON, so that the database can compare values as bytes.

    ``decode_value`` is the inverse.

    >>> encode_value({"b": 1, "a": [2]})
    b'{"a":[2],"b":1}'
    """
    return msgspec.json.encode(value, order="deterministic")


def undetermined_after_retry(failure: Definite) -> Undetermined:
    """Return the outcome of an operation whose last attempt failed after an earlier one was sent.

    The earlier attempt may have taken effect, and may even be the reason for the failure. A client
    that retries writes must raise this error in place of ``failure``, or it can cause a false anomaly.

    >>> undetermined_after_retry(Definite("lock-held"))
    Undetermined('retried: a later attempt failed with lock-held')
    """
    return Undetermined("retried", f"a later attempt failed with {failure}")


class WithoutTimestamps:
    """Rejects the methods of ``contracts.workload.Transactions`` that require timestamps.

    Attributes:
        system: the name of the database, for use in messages.
    """

    system: str = ""

    async def timestamp(self) -> int:
        raise Definite("not-supported", f"{self.system} has no timestamps")

    async def safe_timestamp(self, keys: Sequence[str]) -> int:
        raise Definite("not-supported", f"{self.system} has no timestamps")

    async def dump(self) -> Mapping[str, Any]:
        raise Definite("no-dump")


class OptimisticTxn:
    """A ``contracts.workload.Txn`` that takes no locks and buffers its writes until the commit.

    Attributes:
        changes: the buffered writes. None marks a deleted key.
    """

    def __init__(self) -> None:
        self.changes: dict[str, Any] = {}

    async def read(self, key: str) -> Any:
        """Return the committed value, which must be unchanged at commit time."""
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
        """Return the buffered writes to keys in [start, end). An empty ``end`` is unbounded."""
        return {
            key: value
            for key, value in self.changes.items()
            if start <= key and (not end or key < end)
        }


def pairs_of(values: Mapping[str, Any], limit: int) -> list[tuple[str, Any]]:
    """Return the first ``limit`` pairs in key order, skipping None values (0: no limit)."""
    pairs = [(key, value) for key, value in sorted(values.items()) if value is not None]
    return pairs[:limit] if limit else pairs


def secret_of(*names: str) -> str:
    """Return the value of the first of these environment variables that is set, or ""."""
    return next((os.environ[name] for name in names if os.environ.get(name)), "")


async def routed(host: str, port: int) -> tuple[str, int]:
    """Return the host and port at which the current client must connect to a server."""
    address = f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}"
    route = await proxied(address)
    return (host, port) if route == address else split_address(route)
