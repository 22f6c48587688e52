"""Building blocks for database sessions: value decoding, versioned writes and transactions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NoReturn

import msgspec

from splitbrain.env.nesting import decode_json
from splitbrain.errors import Definite, HarnessError, Undecodable
from splitbrain.systems.common.sessions import OTHER_VERSION, WithoutTimestamps

_TRIES: Final = 10


def decode_value(data: Any, key: str) -> Any:
    """Decode the JSON that was read for a key. Return None if the key is absent.

    Raises:
        Undecodable: the data is not a value that the test could have written.
    """
    try:
        return None if data is None else decode_json(data)
    except msgspec.DecodeError:
        raise Undecodable(data, key=key) from None


class Versioned:
    """Base class for a blocking key-value client that is built on conditional writes.

    Use this class if your store can make a write conditional on the key's version, such as an ETag,
    CouchDB's ``_rev`` or Consul's ``ModifyIndex``. Your subclass implements ``__init__(self,
    address, timeout_s)``, ``read`` and ``write``. From these, ``Versioned`` provides ``get``,
    ``put``, ``delete`` and ``cas``, so the subclass can be the ``client`` of a ``SystemUnderTest``.

    The store must never give a key the same version twice. Some stores start counting versions from
    the beginning when a key is deleted and created again. For such a store, ``write`` should store
    a tombstone value instead of deleting the key.
    """

    def read(self, key: str) -> tuple[Any, Any]:
        """Return ``(value, version)`` for a key. The value is None if the key is absent.

        The version must never be None, even for an absent key, because ``cas`` passes it to
        ``write``, where None means an unconditional write.
        """
        raise NotImplementedError

    def write(self, key: str, value: Any, version: Any = None) -> None:
        """Write ``value`` to a key, or delete the key if ``value`` is None.

        If ``version`` is not None, write only if the key still has that version. If the key has a
        different version, raise ``Definite("other-version")``.
        """
        raise NotImplementedError

    def get(self, key: str) -> Any:
        return self.read(key)[0]

    def put(self, key: str, value: Any) -> None:
        self.write(key, value)

    def delete(self, key: str) -> None:
        self.write(key, None)

    def cas(self, key: str, old: Any, new: Any) -> None:
        """Write ``new`` if the value is ``old``, or raise ``Definite("cas-mismatch")``.

        If the key's version changes between the read and the write, the method tries again, because
        the value may still be ``old``. After 10 conflicts, this method raises
        ``Definite("contended")``.
        """
        for _ in range(_TRIES):
            value, version = self.read(key)
            if value != old:
                raise Definite("cas-mismatch", f"found {value}", observed=value)
            try:
                return self.write(key, new, version)
            except Definite as rejection:
                if rejection.code != OTHER_VERSION:
                    raise
        raise Definite(
            "contended",
            f"the compare-and-swap failed after {_TRIES} attempts. In each attempt, the key "
            "was modified between the read and the write",
        )


class WholeTransactions(WithoutTimestamps):
    """Runs transactions whose steps are all known in advance, on keys with the run's prefix.

    Args:
        prefix: prepended to every key.
        changed: collects the keys that may have been changed.
    """

    def __init__(self, prefix: str, changed: set[str]) -> None:
        self._prefix = prefix
        self._changed = changed

    async def do(self, steps: list[list[Any]]) -> Sequence[Sequence[Any]]:
        """Run a transaction, and return its steps with the values that were read."""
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
        raise HarnessError(
            f"{self.system} receives each transaction as one request, so it cannot run a "
            "transaction whose writes depend on its reads"
        )
