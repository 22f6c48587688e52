"""The ``kv`` and ``txn`` sessions for minitikv and TiKV. Values are stored as JSON bytes.

A value that cannot be decoded is reported as an anomaly.

A store has separate code for single-key, batch and range requests, but workloads use only the
requests that most databases support. With ``--option requests=varied``, a session chooses a random
kind of request for each operation. It also adds other recently used keys, so that the request spans
several regions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, TypeVar

import msgspec

from splitbrain.checkers.transactions.evidence import Dump, Footprint, Part, TxnStep
from splitbrain.cluster.client.options import ClientOptions, CommitPath
from splitbrain.cluster.client.options import TxnOptions as ClientTxnOptions
from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.txn import Transaction, TxnClient
from splitbrain.contracts.workload import Body, TxnOptions
from splitbrain.env import Caller, Pacer
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, RequestError, Undecodable
from splitbrain.systems.common.sessions import encode_value
from splitbrain.systems.sessions import decode_value

T = TypeVar("T")

PATHS: Mapping[str, CommitPath] = {
    "": "parallel",
    "2pc": "plain",
    "by-region": "by-region",
    "parallel": "parallel",
    "async": "async",
    "1pc": "one-phase",
    "group": "group",
}
"""Maps the vocabulary's names for commit paths to the client's names."""
Compare = Callable[[], Awaitable[list[dict[str, Any]]]]
"""Compares the replicas of each region."""
ListParts = Callable[[], Awaitable[list[Part]]]
"""Lists the content of the regions that a node leads."""
Values = Mapping[bytes, bytes | None]
"""Values by their encoded keys."""
_PATH_NAMES = {path: name for name, path in PATHS.items() if name}


def as_stored(data: bytes | None, key: str) -> Any:
    """Decode a value for a dump. An invalid value becomes an object that no client ever writes.

    >>> as_stored(b"[1, 2", "x")
    {'undecodable': {'seen': '[1, 2', 'key': 'x'}}
    """
    try:
        return decode_value(data, key)
    except Undecodable as error:
        return error.ext


# -- raw keys ----------------------------------------------------------------------------------


class KvSession:
    """Implements :class:`splitbrain.contracts.workload.Kv`.

    Args:
        prefix: prepended to every key, for clusters that also hold other data.
    """

    def __init__(self, client: RawClient, compare: Compare, *, prefix: str = "") -> None:
        self._client = client
        self._prefix = prefix
        self.replicas = compare

    async def get(self, key: str) -> Any:
        return decode_value(await self._client.get(self._stored_key(key)), key)

    async def put(self, key: str, value: Any) -> None:
        await self._client.put(self._stored_key(key), encode_value(value))

    async def delete(self, key: str) -> None:
        await self._client.delete(self._stored_key(key))

    async def cas(self, key: str, old: Any, new: Any) -> None:
        try:
            await self._client.cas(self._stored_key(key), _encoded(old), _encoded(new))
        except Definite as error:
            if error.code != "cas-mismatch":
                raise
            current = decode_value(error.observed, key)
            raise Definite("cas-mismatch", f"found {current}", observed=current) from None

    async def close(self) -> None:
        await self._client.close()

    def _stored_key(self, key: str) -> bytes:
        return f"{self._prefix}{key}".encode()


class SharedCaller:
    """A caller that is shared by many sessions. Closing a session leaves it open."""

    def __init__(self, caller: Caller) -> None:
        self.call = caller.call

    async def close(self) -> None:
        """Do nothing, because the owner closes the caller."""


def raw_client(
    client_class: type[RawClient],
    caller: Caller,
    pacer: Pacer,
    stores: Sequence[str],
    stream: Stream,
    *,
    node: str,
    options: RawOptions,
    members: Sequence[str] = (),
) -> RawClient:
    """Create a client of ``client_class`` that leaves ``caller`` open when it is closed.

    If ``members`` names the members of a placement driver, the client looks up the region of each
    key. Otherwise it assumes a single region.
    """
    shared = SharedCaller(caller)
    regions = None
    if members:
        client_options = ClientOptions(
            op_timeout_s=options.op_timeout_s, trust_refusals=options.trust_refusals
        )
        regions = RegionClient(shared, pacer, members, stream, client_options, encoded=False)
    return client_class(
        shared, pacer, stores, stream, node=node, options=options, regions=regions
    )


def _encoded(value: Any) -> bytes | None:
    return None if value is None else encode_value(value)


# -- transactions ------------------------------------------------------------------------------


class TxnSession:
    """Implements :class:`splitbrain.contracts.workload.Transactions`.

    Args:
        list_parts: returns the contents of the regions that the node leads.
        lock_ttl_ms: the time to live of the locks of an unresponsive client.
        limit_s: the maximum duration of a transaction.
        prefix: prepended to every key, for clusters that also hold other data.
        shared: other sessions also use the client, so closing this session leaves it open.
        retries: how many times a transaction is retried after a conflict.
        tuning: further fields of the client's ``TxnOptions``, which apply to every transaction.
        record: wraps each transaction for the workload, and records its operations.
    """

    def __init__(
        self,
        client: TxnClient,
        list_parts: ListParts,
        *,
        node: str,
        lock_ttl_ms: int,
        limit_s: float,
        compare: Compare,
        prefix: str = "",
        shared: bool = False,
        retries: int = 0,
        tuning: Mapping[str, Any] = {},
        record: RecordTxn | None = None,
    ) -> None:
        self._client = client
        self._record = record or SessionTxn
        self.replicas = compare
        self._list_parts = list_parts
        self._node = node
        self._lock_ttl_ms = lock_ttl_ms
        self._limit_s = limit_s
        self._prefix = prefix
        self._shared = shared
        self._retries = retries
        self._tuning = tuning

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run ``body`` in one transaction and commit it."""
        if options.path not in PATHS:
            paths = ", ".join(name for name in PATHS if name)
            raise RequestError(
                f"unknown commit path {options.path!r}: minitikv supports {paths}"
            )
        footprint.mode, footprint.isolation = options.mode, options.isolation
        footprint.version = options.version
        footprint.read_from = "stale" if options.read_from == "stale" else ""
        retry_options: dict[str, Any] = {"on_conflict": "fail"}
        if self._retries:
            retry_options = {"retries_max": self._retries}
        client_options = ClientTxnOptions(
            pessimistic=options.mode == "pessimistic",
            isolation=options.isolation,
            commit_path=PATHS[options.path],
            lock_ttl_ms=self._lock_ttl_ms,
            limit_s=self._limit_s,
            **retry_options,
            **self._tuning,
            read_from=options.read_from,
        )
        attempts: list[Transaction] = []

        async def run_attempt(txn: Transaction) -> T:
            attempts.append(txn)
            footprint.start_ts = txn.facts.start_ts
            footprint.steps.clear()
            return await body(self._record(txn, footprint, self._prefix))

        try:
            return await self._client.run(run_attempt, client_options, version=options.version)
        finally:
            if attempts:
                _record_facts(footprint, attempts[-1], self._prefix)

    async def begin(self, options: ClientTxnOptions) -> Transaction:
        """Begin a transaction for a front end, with the test's lock settings and time limit."""
        limit_s = min(options.limit_s, self._limit_s)
        return await self._client.begin(
            msgspec.structs.replace(
                options, lock_ttl_ms=self._lock_ttl_ms, limit_s=limit_s, **self._tuning
            )
        )

    async def peek(self, key: str) -> Any:
        """Return the current value of a key, without recording the read."""
        txn = await self._client.begin()
        return decode_value(await txn.get(f"{self._prefix}{key}".encode()), key)

    async def timestamp(self) -> int:
        """Return a fresh timestamp from the timestamp oracle."""
        return await self._client.timestamp()

    async def safe_timestamp(self, keys: Sequence[str]) -> int:
        """Return the latest timestamp up to which the closest replicas of these keys are complete."""
        return await self._client.safe_timestamp([key.encode() for key in keys])

    async def dump(self) -> Mapping[str, Any]:
        """Return the contents of the regions that the node leads."""
        return Dump(node=self._node, parts=tuple(await self._list_parts())).plain()

    async def close(self) -> None:
        if not self._shared:
            await self._client.close()


class OutsideTxnSession(TxnSession):
    """A session that reveals neither timestamps nor stored records, like most databases."""

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run ``body`` in one transaction, and leave ``footprint`` empty."""
        return await super().transact(body, options, Footprint())

    async def timestamp(self) -> int:
        raise Definite("not-supported", "the option outside hides minitikv's timestamps")

    async def safe_timestamp(self, keys: Sequence[str]) -> int:
        return await self.timestamp()

    async def dump(self) -> Mapping[str, Any]:
        raise Definite("no-dump", "the option outside hides minitikv's stored records")


class SessionTxn:
    """A transaction that records its operations."""

    def __init__(self, txn: Transaction, footprint: Footprint, prefix: str) -> None:
        self._txn = txn
        self._prefix = prefix
        self._steps = footprint.steps

    async def get(self, key: str) -> Any:
        """Return the value or None, without locking the key."""
        values = self._decoded(await self._read(self._stored_key(key)))
        read_at = self._txn.read_at
        self._steps.extend(
            TxnStep("get", name, value, read_at) for name, value in values.items()
        )
        return values[key]

    async def get_for_update(self, key: str) -> Any:
        """Return the latest value or None, and lock the key until the transaction ends."""
        values = self._decoded(await self._lock(self._stored_key(key)))
        locked_at = self._txn.facts.for_update_ts
        for name, value in values.items():
            self._steps.append(TxnStep("lock", name, value, locked_at[self._stored_key(name)]))
        return values[key]

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        # An unbounded scan stops after the prefix. UTF-8 keys never contain the byte 0xff.
        end_key = (
            self._stored_key(end)
            if end or not self._prefix
            else self._prefix.encode() + b"\xff"
        )
        stored = await self._txn.scan(self._stored_key(start), end_key, limit=limit)
        encoded_pairs = [(_plain_key(key, self._prefix), value) for key, value in stored]
        pairs = [(key, decode_value(value, key)) for key, value in encoded_pairs]
        recorded = [list(pair) for pair in pairs]
        self._steps.append(TxnStep("scan", [start, end, limit], recorded, self._txn.read_at))
        return pairs

    async def put(self, key: str, value: Any) -> None:
        self._steps.append(TxnStep("put", key, value))
        await self._txn.put(self._stored_key(key), encode_value(value))

    async def insert(self, key: str, value: Any) -> None:
        self._steps.append(TxnStep("insert", key, value))
        await self._txn.insert(self._stored_key(key), encode_value(value))

    async def delete(self, key: str) -> None:
        """Delete the key at commit time."""
        self._steps.append(TxnStep("delete", key))
        await self._txn.delete(self._stored_key(key))

    async def _read(self, stored_key: bytes) -> Values:
        """Read the key. The result may also include other keys that the request read."""
        return {stored_key: await self._txn.get(stored_key)}

    async def _lock(self, stored_key: bytes) -> Values:
        """Lock and read the key. The result may also include other keys that the request locked."""
        return {stored_key: await self._txn.get_for_update(stored_key)}

    def _decoded(self, values: Values) -> dict[str, Any]:
        by_key = {
            _plain_key(stored_key, self._prefix): value for stored_key, value in values.items()
        }
        return {key: decode_value(value, key) for key, value in by_key.items()}

    def _stored_key(self, key: str) -> bytes:
        return f"{self._prefix}{key}".encode()


RecordTxn = Callable[[Transaction, Footprint, str], SessionTxn]
"""Wraps a client's transaction for a workload, given its footprint and its key prefix."""


def _plain_key(stored_key: bytes, prefix: str) -> str:
    return stored_key.decode().removeprefix(prefix)


def _record_facts(footprint: Footprint, txn: Transaction, prefix: str) -> None:
    """Copy the transaction's primary key, timestamps and commit path to the footprint."""
    facts = txn.facts
    footprint.primary = _plain_key(facts.primary, prefix) or None
    footprint.for_update_ts = {
        _plain_key(key, prefix): ts for key, ts in facts.for_update_ts.items()
    }
    footprint.commit_ts, footprint.group_ts = facts.commit_ts, facts.group_ts
    footprint.path = _PATH_NAMES[facts.path] if facts.commit_ts else ""
    footprint.prewritten_ns = facts.prewritten_ns
    footprint.commit_asked_ns = facts.commit_asked_ns


# -- varied requests ---------------------------------------------------------------------------

_READS = ("get", "batch", "scan", "reverse", "limit")
_RECENT_MAX = 8
_SCAN_LIMIT = 256
_OTHER_KEY_COUNTS = (0, 1, 1, 3)
_UNREAD = b"~"
"""The suffix of filler keys, which are never read."""


class RecentKeys:
    """The keys that a session used recently, some of which are added to its requests."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._keys: deque[bytes] = deque(maxlen=_RECENT_MAX)

    def choice(self, *requests: str) -> str:
        """Choose one of these kinds of request at random."""
        return self._stream.choice(requests)

    def with_others(self, key: bytes) -> list[bytes]:
        """Return ``key`` and some other recent keys, in random order."""
        other_keys = [other for other in self._keys if other != key]
        count = min(self._stream.choice(_OTHER_KEY_COUNTS), len(other_keys))
        keys = [key, *self._stream.sample(other_keys, count)]
        if key not in self._keys:
            self._keys.append(key)
        self._stream.shuffle(keys)
        return keys


class VariedKvSession(KvSession):
    """A ``kv`` session that also reads with batches and scans, and writes with batches.

    A write batch includes filler keys that are never read. Each one is adjacent to a key in use, so
    that the batch can span several regions.
    """

    def __init__(self, client: RawClient, compare: Compare, stream: Stream) -> None:
        super().__init__(client, compare)
        self._recent_keys = RecentKeys(stream)

    async def get(self, key: str) -> Any:
        client, stored_key = self._client, self._stored_key(key)
        keys = self._recent_keys.with_others(stored_key)
        first, end = min(keys), max(keys) + b"\0"
        match self._recent_keys.choice(*_READS):
            case "batch":
                values = await client.batch_get(keys)
            case "scan":
                values = dict(await client.scan(first, end, limit=_SCAN_LIMIT))
            case "reverse":
                values = dict(await client.scan(end, first, limit=_SCAN_LIMIT, reverse=True))
            case "limit":
                values = dict(await client.scan(stored_key, end, limit=1))
            case _:
                return await super().get(key)
        if len(values) == _SCAN_LIMIT and stored_key not in values:
            return await super().get(key)  # the scan may have ended before the key
        return decode_value(values.get(stored_key), key)

    async def put(self, key: str, value: Any) -> None:
        if self._recent_keys.choice("put", "batch") == "put":
            await super().put(key, value)
        else:
            pairs = [(batch_key, encode_value(value)) for batch_key in self._batch_keys(key)]
            await self._client.batch_put(pairs)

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
    """A transaction that reads and locks each key together with other keys."""

    def __init__(
        self, txn: Transaction, footprint: Footprint, prefix: str, recent_keys: RecentKeys
    ) -> None:
        super().__init__(txn, footprint, prefix)
        self._recent_keys = recent_keys

    async def _read(self, stored_key: bytes) -> Values:
        keys = self._recent_keys.with_others(stored_key)
        first, end = min(keys), max(keys) + b"\0"
        match self._recent_keys.choice(*_READS):
            case "batch":
                values = await self._txn.batch_get(keys)
            case "scan":
                values = dict(await self._txn.scan(first, end))
            case "reverse":
                values = dict(await self._txn.scan(end, first, reverse=True))
            case "limit":  # the key is the first in the range, in either direction
                reverse = stored_key != first
                bounds = (stored_key + b"\0", first) if reverse else (first, end)
                values = dict(await self._txn.scan(*bounds, limit=1, reverse=reverse))
                keys = [stored_key]
            case _:
                return await super()._read(stored_key)
        return {key: values.get(key) for key in keys}

    async def _lock(self, stored_key: bytes) -> Values:
        return await self._txn.lock(self._recent_keys.with_others(stored_key))
