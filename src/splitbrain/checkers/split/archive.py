"""The retired parts of a long history, and what is known about each of their keys, on disk."""

from __future__ import annotations

import enum
import zlib
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from splitbrain.checkers.verdict import Observation
from splitbrain.checkers.workloads.final_reads import LastAccesses, unread_keys
from splitbrain.history.excerpt import Operation, Unsplittable
from splitbrain.history.scratch import Scratch

_SCHEMA: Final = """
CREATE TABLE parts (state INTEGER);
CREATE TABLE operations (part INTEGER, data BLOB);
CREATE INDEX by_part ON operations (part);
CREATE TABLE keys (
    name BLOB PRIMARY KEY, part INTEGER, may_hold BLOB, written DEFAULT -1, read DEFAULT -1
);
CREATE TABLE readers (name BLOB, node TEXT, read INTEGER, PRIMARY KEY (name, node)) WITHOUT ROWID;
"""
_ENCODE: Final = msgspec.json.Encoder().encode
_DECODE: Final = msgspec.json.Decoder(list[Operation]).decode


class PartState(enum.IntEnum):
    """What is known about a part. It only ever increases."""

    VALID = 0
    UNCHECKED = 1
    INVALID = 2


class Retired(NamedTuple):
    """A retired key: its part, and values that a later read may certainly return."""

    part: int
    may_hold: list[Any]


class Archive:
    def __init__(self) -> None:
        self._tables = Scratch(_SCHEMA)
        self._execute = self._tables.execute
        self._key_type: type | None = None
        self.parts = 0

    def require_plain(self, key: Any) -> None:
        """Accept only keys that are equal exactly if their names are, unlike 1 and 1.0."""
        if self._key_type is None:
            self._key_type = type(key)
        if type(key) is not self._key_type or self._key_type not in (int, str):
            raise Unsplittable(
                "its operations do not all have integer keys, or all string keys"
            )

    def add_part(self, state: PartState) -> int:
        self._execute("INSERT INTO parts VALUES (?)", int(state))
        self.parts += 1
        return self.parts

    def reopen(self, part: int) -> None:
        """Mark a part as unchecked, unless it is invalid."""
        self._execute(
            "UPDATE parts SET state = max(state, ?) WHERE rowid = ?",
            int(PartState.UNCHECKED),
            part,
        )

    def parts_in(self, state: PartState) -> Iterator[int]:
        rows = self._tables.scan("SELECT rowid FROM parts WHERE state = ?", int(state))
        return (part for (part,) in rows)

    def add_operations(self, part: int, operations: Sequence[Operation]) -> None:
        data = zlib.compress(_ENCODE(operations), 1)
        self._execute("INSERT INTO operations VALUES (?, ?)", part, data)

    def operations(self, part: int) -> list[Operation]:
        rows = self._execute("SELECT data FROM operations WHERE part = ? ORDER BY rowid", part)
        return [operation for (data,) in rows for operation in _DECODE(zlib.decompress(data))]

    def retire(self, key: Any, part: int, may_hold: Sequence[Any]) -> None:
        self._execute(
            "INSERT INTO keys (name, part, may_hold) VALUES (?, ?, ?) "
            "ON CONFLICT (name) DO UPDATE SET may_hold = excluded.may_hold",
            _ENCODE(key), part, _ENCODE(may_hold),
        )  # fmt: skip

    def retired(self, key: Any) -> Retired | None:
        rows = self._execute("SELECT part, may_hold FROM keys WHERE name = ?", _ENCODE(key))
        if not rows:
            return None
        part, may_hold = rows[0]
        return Retired(part, msgspec.json.decode(may_hold))

    def add_accesses(self, accesses: LastAccesses, final_index: int | None) -> None:
        """Record the last accesses of retired keys. Reads after ``final_index`` are final."""
        for key in accesses.written.keys() | accesses.read.keys():
            reads = accesses.read.get(key, {})
            self._execute(
                "UPDATE keys SET written = max(written, ?), read = max(read, ?) WHERE name = ?",
                accesses.written.get(key, -1), max(reads.values(), default=-1), _ENCODE(key),
            )  # fmt: skip
            for node, index in reads.items():
                if final_index is not None and index > final_index:
                    self._execute(
                        "INSERT INTO readers VALUES (?, ?, ?) "
                        "ON CONFLICT (name, node) DO UPDATE SET read = max(read, excluded.read)",
                        _ENCODE(key), str(node), index,
                    )  # fmt: skip

    def keys_read(self, after: int = -1, reason: str | None = None) -> Observation:
        """Count the written keys, and those that were read after their last write and ``after``."""
        ((written,),) = self._execute("SELECT count(*) FROM keys WHERE written >= 0")
        # With min(), SQLite takes the name from the first row that matches.
        ((unread, _, name),) = self._execute(
            "SELECT count(*), min(rowid), name FROM keys "
            "WHERE written >= 0 AND read <= max(written, ?)",
            after,
        )
        first_unread = None if name is None else msgspec.json.decode(name)
        return unread_keys(written, unread, first_unread, reason)

    def complete_readers(self, after: int) -> int:
        """Count the nodes that read every key that any node read after the event ``after``."""
        ((keys,),) = self._execute(
            "SELECT count(DISTINCT name) FROM readers WHERE read > ?", after
        )
        counts = self._execute(
            "SELECT count(*) FROM readers WHERE read > ? GROUP BY node", after
        )
        return counts.count((keys,))
