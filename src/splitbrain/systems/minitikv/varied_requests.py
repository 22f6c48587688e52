"""Sessions that do the same operation by various requests: for one key, for several, for a range.

Each kind of request has code of its own in a store.  Workloads use only those kinds that most databases
have.  With ``--option requests=varied`` a session chooses one at random for each operation.  A request
then also names other keys that the session has used, so that it goes to several regions.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.cluster.client.raw import RawClient
from splitbrain.cluster.client.txn import Transaction
from splitbrain.env.random import Stream
from splitbrain.systems.minitikv.sessions import Compare, KvSession, SessionTxn, Values
from splitbrain.systems.sessions import decoded, encoded

_RECENT_MAX = 8
_OTHER_KEY_COUNTS = (0, 1, 1, 3)
_UNREAD = b"~"
"""The last byte of keys that nobody reads."""


class RecentKeys:
    """The keys that a session has used lately, to add some of them to its requests."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._keys: deque[bytes] = deque(maxlen=_RECENT_MAX)

    def choice(self, *requests: str) -> str:
        """One of these kinds of requests."""
        return self._stream.choice(requests)

    def with_others(self, key: bytes) -> list[bytes]:
        """``key`` and some others, in random order."""
        other_keys = [other for other in self._keys if other != key]
        count = min(self._stream.choice(_OTHER_KEY_COUNTS), len(other_keys))
        keys = [key, *self._stream.sample(other_keys, count)]
        if key not in self._keys:
            self._keys.append(key)
        self._stream.shuffle(keys)
        return keys


class VariedKvSession(KvSession):
    """Reads a key also by a batch or a scan, and changes it also by a batch.

    Such a batch also changes keys that nobody reads, each next to a key in use, so that it may go to
    several regions.
    """

    def __init__(self, client: RawClient, compare: Compare, stream: Stream) -> None:
        super().__init__(client, compare)
        self._recent_keys = RecentKeys(stream)

    async def get(self, key: str) -> Any:
        client, stored_key = self._client, self._stored_key(key)
        keys = self._recent_keys.with_others(stored_key)
        first, end = min(keys), max(keys) + b"\0"
        match self._recent_keys.choice("get", "batch", "scan", "reverse"):
            case "batch":
                values = await client.batch_get(keys)
            case "scan":
                values = dict(await client.scan(first, end))
            case "reverse":
                values = dict(await client.scan(end, first, reverse=True))
            case _:
                return await super().get(key)
        return decoded(values.get(stored_key), key)

    async def put(self, key: str, value: Any) -> None:
        if self._recent_keys.choice("put", "batch") == "put":
            await super().put(key, value)
        else:
            value = encoded(value)
            await self._client.batch_put(
                [(batch_key, value) for batch_key in self._batch_keys(key)]
            )

    async def delete(self, key: str) -> None:
        if self._recent_keys.choice("delete", "batch") == "delete":
            await super().delete(key)
        else:
            await self._client.batch_delete(self._batch_keys(key))

    def _batch_keys(self, key: str) -> list[bytes]:
        stored_key = self._stored_key(key)
        return [
            batch_key if batch_key == stored_key else batch_key + _UNREAD
            for batch_key in self._recent_keys.with_others(stored_key)
        ]


class VariedTxn(SessionTxn):
    """Reads and locks a key together with others."""

    def __init__(
        self, txn: Transaction, footprint: Footprint, prefix: str, recent_keys: RecentKeys
    ) -> None:
        super().__init__(txn, footprint, prefix)
        self._recent_keys = recent_keys

    async def _read(self, stored_key: bytes) -> Values:
        keys = self._recent_keys.with_others(stored_key)
        first, end = min(keys), max(keys) + b"\0"
        match self._recent_keys.choice("get", "batch", "scan", "reverse"):
            case "batch":
                values = await self._txn.batch_get(keys)
            case "scan":
                values = dict(await self._txn.scan(first, end))
            case "reverse":
                values = dict(await self._txn.scan(end, first, reverse=True))
            case _:
                return await super()._read(stored_key)
        return {key: values.get(key) for key in keys}

    async def _lock(self, stored_key: bytes) -> Values:
        return await self._txn.lock(self._recent_keys.with_others(stored_key))
