"""The state of an edge proxy, independent of clock, disk and network, and batch delivery.

Each write has an *origin*, which names the proxy process that accepted it. The cluster stores the
number of each origin's last applied write. Copies of a queue can give one number to different
writes, but never under the same origin.

>>> core = EdgeCore(0, (), max_age_ns=1000)
>>> core.add(Write(1, "append", "log", b"x", "a1/p1"))
>>> batch = core.next_batch()
>>> core.on_answer(batch, Answer(1, {"log": b"wx"}), started_ns=500)
>>> core.read("log", 700)
Reading(value=b'wx', age_ns=200)
>>> core.read("log", 1600) is None, core.next_batch().keys
(True, ('log',))
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from typing import Final, Literal, Protocol

import msgspec

Action = Literal["put", "append", "delete"]

BATCH_WRITES_MAX: Final = 100
BATCH_BYTES_MAX: Final = 1 << 20
CACHED_MAX: Final = 10_000


def key_bytes(key: str) -> bytes:
    """Encode a key as bytes. Lone surrogates represent bytes that are not valid UTF-8."""
    return key.encode(errors="surrogateescape")


def key_text(data: bytes) -> str:
    """The inverse of ``key_bytes``."""
    return data.decode(errors="surrogateescape")


class Write(msgspec.Struct, frozen=True):
    """A write from the device. The writes in a queue are ordered by number."""

    number: int
    action: Action
    key: str
    value: bytes = b""
    origin: str = ""

    def apply_to(self, value: bytes | None) -> bytes | None:
        """Return the result of applying this write to ``value``. None stands for an absent key."""
        if self.action == "append":
            return (value or b"") + self.value
        return self.value if self.action == "put" else None


class Batch(msgspec.Struct, frozen=True):
    """The work that the proxy sends to the cluster in one transaction.

    Attributes:
        origins: the origins of all pending writes in order, each with its highest number.
        writes: the writes to apply in order, skipping any that have already taken effect.
    """

    origins: Mapping[str, int]
    writes: tuple[Write, ...]
    keys: tuple[str, ...]


class Answer(msgspec.Struct, frozen=True):
    """The result of delivering a batch.

    Attributes:
        number: all of the queue's writes up to this number have been applied.
        values: the value, after the transaction, of each key that was read or written.
    """

    number: int
    values: Mapping[str, bytes | None] = {}


class Reading(msgspec.Struct, frozen=True):
    """A value read from the cluster at most ``age_ns`` ago, with pending writes applied."""

    value: bytes | None
    age_ns: int


class EdgeCore:
    """The pending writes and the cache of one proxy.

    Args:
        last_number: the number of the queue's newest write.
        pending_writes: the writes in the queue.
        max_age_ns: the maximum age of a value that is returned to the device.
    """

    def __init__(
        self,
        last_number: int,
        pending_writes: Iterable[Write],
        *,
        max_age_ns: int,
    ) -> None:
        self.last_number = last_number
        self._max_age_ns = max_age_ns
        self._pending_writes: deque[Write] = deque()
        self._pending_origins: dict[str, int] = {}
        self._pending_by_key: dict[str, deque[Write]] = {}
        self._cache: dict[str, tuple[bytes | None, int]] = {}  # value, and when it was current
        self._requested_keys: dict[str, None] = {}
        for write in pending_writes:
            self._append(write)

    @property
    def pending_count(self) -> int:
        """The number of writes whose delivery has not been confirmed."""
        return len(self._pending_writes)

    def is_pending(self, number: int) -> bool:
        """Return whether any write up to this number is still pending."""
        return bool(self._pending_writes) and self._pending_writes[0].number <= number

    def add(self, write: Write) -> None:
        """Add a write that is already on disk."""
        assert write.number > self.last_number, "write numbers must increase"
        self.last_number = write.number
        self._append(write)

    def _append(self, write: Write) -> None:
        self._pending_writes.append(write)
        self._pending_origins[write.origin] = write.number
        self._pending_by_key.setdefault(write.key, deque()).append(write)

    def read(self, key: str, now_ns: int) -> Reading | None:
        """Return the key's value, or None if the cached value is missing or too old."""
        value, as_of_ns = None, now_ns
        key_writes = list(self._pending_by_key.get(key, ()))
        overwrites = [
            index for index, write in enumerate(key_writes) if write.action != "append"
        ]
        if overwrites:  # the last overwrite hides everything before it
            key_writes = key_writes[overwrites[-1] :]
        else:
            value, as_of_ns = self._cache.get(key, (None, -self._max_age_ns - 1))
            age_ns = now_ns - as_of_ns
            if 2 * age_ns > self._max_age_ns and len(self._requested_keys) < CACHED_MAX:
                self._requested_keys[key] = None
            if age_ns > self._max_age_ns:
                return None
        for write in key_writes:
            value = write.apply_to(value)
        return Reading(value, now_ns - as_of_ns)

    def next_batch(self) -> Batch | None:
        """Return the next batch to deliver, or None if there is nothing to write or read."""
        writes: list[Write] = []
        size = 0
        for write in self._pending_writes:
            size += len(write.value)
            if len(writes) == BATCH_WRITES_MAX or (writes and size > BATCH_BYTES_MAX):
                break
            writes.append(write)
        keys = tuple(self._requested_keys)[:BATCH_WRITES_MAX]
        if not writes and not keys:
            return None
        return Batch(dict(self._pending_origins), tuple(writes), keys)

    def on_answer(self, batch: Batch, answer: Answer, started_ns: int) -> None:
        """Update the pending writes and the cache from a batch sent at or after ``started_ns``."""
        self._remove_delivered(answer.number)
        for key in batch.keys:
            self._requested_keys.pop(key, None)
        for key, value in answer.values.items():
            self._cache.pop(key, None)  # keep the cache in order of age
            self._cache[key] = value, started_ns
        while len(self._cache) > CACHED_MAX:
            del self._cache[next(iter(self._cache))]

    def _remove_delivered(self, number: int) -> None:
        while self._pending_writes and self._pending_writes[0].number <= number:
            write = self._pending_writes.popleft()
            if self._pending_origins[write.origin] == write.number:
                del self._pending_origins[write.origin]
            key = write.key
            self._pending_by_key[key].popleft()
            if not self._pending_by_key[key]:
                del self._pending_by_key[key]
            # The cached value does not include this write. The batch result may supply a newer one.
            self._cache.pop(key, None)


# -- delivery of a batch -----------------------------------------------------------------------


class Keys(Protocol):
    """Access to keys within a transaction that reads its own writes."""

    async def get(self, key: str) -> bytes | None:
        """Return the value, or None if the key does not exist."""

    async def put(self, key: str, value: bytes) -> None:
        """Set the value when the transaction commits."""

    async def delete(self, key: str) -> None:
        """Delete the key when the transaction commits."""


def number_key(origin: str) -> str:
    """Return the key that stores the number of an origin's last applied write."""
    return f"splitbrain-edge/{origin}"


async def _last_applied(keys: Keys, origin: str) -> int:
    # Earlier releases stored the name of a process after the number.
    return int((await keys.get(number_key(origin)) or b"0").partition(b" ")[0])


async def deliver(keys: Keys, batch: Batch) -> Answer:
    """Apply the writes that have not taken effect yet. The caller commits the transaction.

    Two attempts to deliver the same write both update the counter key, so at most one of them
    commits.
    """
    origins = dict.fromkeys(write.origin for write in batch.writes)
    applied = {origin: await _last_applied(keys, origin) for origin in origins}
    advanced: dict[str, int] = {}
    values = {key: await keys.get(key) for key in batch.keys}
    changed: dict[str, None] = {}
    for write in batch.writes:
        is_new = write.number > applied[write.origin]
        if write.key not in values and (write.action == "append" or not is_new):
            values[write.key] = await keys.get(write.key)
        if is_new:
            values[write.key] = write.apply_to(values.get(write.key))
            changed[write.key] = None
            advanced[write.origin] = write.number
    for key in changed:
        value = values[key]
        await (keys.delete(key) if value is None else keys.put(key, value))
    for origin, number in advanced.items():
        await keys.put(number_key(origin), b"%d" % number)
    return Answer(await _delivered_number(keys, batch, applied | advanced), values)


async def _delivered_number(keys: Keys, batch: Batch, applied: Mapping[str, int]) -> int:
    """Return the number up to which the queue's writes have been applied.

    A copy of the queue may have delivered pending writes beyond this batch. They must not stay
    pending, because the values that the batch has read already include them.
    """
    delivered = 0
    for origin, highest in batch.origins.items():
        number = applied[origin] if origin in applied else await _last_applied(keys, origin)
        if number < highest:
            return max(delivered, number)
        delivered = highest
    return delivered
