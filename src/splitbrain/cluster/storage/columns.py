"""The state machine of one region: four ordered key-value maps, called column families.

The writes of a log entry are applied atomically. The same batches in the same order produce the
same state, digest and snapshot bytes on every store. The state machine does not interpret the
bytes. ``mvcc`` writes the first three column families, and raw operations write the last.

    column   key                      value
    DEFAULT  encoded key + start_ts   a value that is too long for its lock or record
    LOCK     encoded key              the key's lock
    WRITE    encoded key + commit_ts  a commit or rollback record
    RAW      key                      value

A region's bounds apply to the stored keys of all column families. The bounds of a transactional
region are encoded keys, so all versions of a user key fall in the same region.

    >>> state = Columns()
    >>> state.apply([(Column.RAW, b"a", b"1"), (Column.RAW, b"m", b"2")])
    >>> right = state.split_off(b"m")
    >>> list(state.scan(Column.RAW)), list(right.scan(Column.RAW))
    ([(b'a', b'1')], [(b'm', b'2')])
    >>> state.merge(right)
    >>> state.get(Column.RAW, b"m"), len(state)
    (b'2', 2)
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Iterable, Iterator
from typing import TypeAlias

import msgspec
from sortedcontainers import SortedDict


class Column(enum.IntEnum):
    """A column family, which is one of the ordered maps."""

    DEFAULT = 0
    LOCK = 1
    WRITE = 2
    RAW = 3


Write: TypeAlias = tuple[Column, bytes, bytes | None]
"""A (column, stored key, new value) triple. A value of None deletes the key."""

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(tuple[tuple[tuple[bytes, bytes], ...], ...])


class Columns:
    """All stored keys of one region, as of one log index.

    Attributes:
        size_bytes: the total size of all stored keys and values.
    """

    __slots__ = ("_maps", "size_bytes")

    def __init__(self) -> None:
        self._maps: tuple[SortedDict, ...] = tuple(SortedDict() for _ in Column)
        self.size_bytes = 0

    def __len__(self) -> int:
        return sum(len(column) for column in self._maps)

    def apply(self, writes: Iterable[Write]) -> None:
        """Apply ``writes`` in order. An update takes O(1) time, and an insert or delete O(log n)."""
        maps = self._maps
        for column, key, value in writes:
            if value is not None:
                self.put(column, key, value)
                continue
            old_value = maps[column].pop(key, None)
            if old_value is not None:
                self.size_bytes -= len(key) + len(old_value)

    def put(self, column: Column, key: bytes, value: bytes) -> None:
        pairs = self._maps[column]
        old_value = pairs.get(key)
        self.size_bytes += len(value) + (len(key) if old_value is None else -len(old_value))
        pairs[key] = value

    def get(self, column: Column, key: bytes) -> bytes | None:
        value: bytes | None = self._maps[column].get(key)
        return value

    def scan(
        self, column: Column, start: bytes = b"", end: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs in [start, end), in either order. An empty ``end`` is unbounded.

        The state must not change during the iteration.
        """
        pairs = self._maps[column]
        for key in pairs.irange(start, end or None, inclusive=(True, False), reverse=reverse):
            yield key, pairs[key]

    def count(self, column: Column) -> int:
        """Return the number of keys in a column family."""
        return len(self._maps[column])

    def split_off(self, start: bytes, end: bytes = b"") -> Columns:
        """Remove [start, end) from all columns and return it, in time linear in its size."""
        removed = Columns()
        for own_pairs, removed_pairs in zip(self._maps, removed._maps, strict=True):
            keys = list(own_pairs.irange(start, end or None, inclusive=(True, False)))
            removed_pairs.update((key, own_pairs.pop(key)) for key in keys)
        removed.size_bytes = removed._measure()
        self.size_bytes -= removed.size_bytes
        return removed

    def merge(self, neighbour: Columns) -> None:
        """Add the state of a neighboring region, which must have no keys in common with this one."""
        for own_pairs, new_pairs in zip(self._maps, neighbour._maps, strict=True):
            old_count = len(own_pairs)
            own_pairs.update(new_pairs)
            assert len(own_pairs) == old_count + len(new_pairs), (
                "two regions held the same stored key"
            )
        self.size_bytes += neighbour.size_bytes

    def clear(self, start: bytes = b"", end: bytes = b"") -> int:
        """Remove [start, end) from all columns, and return the number of removed keys."""
        return len(self.split_off(start, end))

    def snapshot(self) -> bytes:
        """Serialize the whole state. Equal states produce equal bytes."""
        return _encoder.encode([list(pairs.items()) for pairs in self._maps])

    def restore(self, data: bytes) -> None:
        """Replace the state with a ``snapshot``. Empty ``data`` restores the empty state."""
        columns = _decoder.decode(data) if data else ()
        assert len(columns) in (0, len(Column)), (
            f"the snapshot has an unexpected number of columns: {len(columns)}"
        )
        self._maps = tuple(SortedDict(columns[column] if columns else ()) for column in Column)
        self.size_bytes = self._measure()

    def _measure(self) -> int:
        """Compute ``size_bytes`` from all keys and values."""
        return sum(
            len(key) + len(value) for pairs in self._maps for key, value in pairs.items()
        )

    def digest(self) -> str:
        """Return a short hash of the state, for comparing replicas at the same log index.

        This does not work with garbage collection. Each replica collects garbage independently, so
        only the locks and the versions above the safe point have to match.
        """
        return hashlib.sha256(self.snapshot()).hexdigest()[:16]
