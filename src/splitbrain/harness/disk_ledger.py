"""Decides which final reads of a long run to repeat, without keeping its writes in memory."""

from __future__ import annotations

import pickle
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from splitbrain.checkers.workloads.durability import (
    Durability,
    FinalRead,
    KeyHistory,
    Ledger,
    Write,
)
from splitbrain.history.op import Op

if TYPE_CHECKING:
    from splitbrain.history.scratch import Scratch

WRITES_FIRST, WRITES_MAX = 10_000, 1_000
"""How many writing operations stay in memory at first, and once some are on disk."""
_SCHEMA: Final = """
CREATE TABLE writes (key TEXT, data BLOB);
CREATE INDEX by_key ON writes (key);
CREATE TABLE reads (key TEXT PRIMARY KEY, data BLOB);
"""


class DiskLedger(Ledger):
    """Moves to a temporary file as it grows. Of a write's events, it keeps what ``missing`` uses."""

    def __init__(self, durability: Durability) -> None:
        super().__init__(durability)
        self._tables: Scratch | None = None
        self._room = WRITES_FIRST
        self._has_reads = False

    def _after_write(self) -> None:
        super()._after_write()
        if self._tables and self._has_reads:
            self._tables.execute("DELETE FROM reads")
        self._room -= 1
        self._has_reads = False
        if self._room:
            return
        from splitbrain.history.scratch import Scratch  # short runs do not need SQLite

        if self._tables is None:
            self._tables = Scratch(_SCHEMA)
        self.is_on_disk = True
        for key, history in self.keys.items():
            writes = [
                (
                    write.value,
                    write.invoke.f,
                    write.invoke.node,
                    write.invoke.index,
                    None if write.end is None else write.end.index,
                )
                for write in history.writes
            ]
            data = pickle.dumps((writes, history.first_seen))
            self._tables.execute("INSERT INTO writes VALUES (?, ?)", repr(key), data)
        self.keys = {}
        self._room = WRITES_MAX

    def _load(self, query: str, key: Any) -> list[Any]:
        if self._tables is None:
            return []
        rows = self._tables.execute(f"{query} WHERE key = ? ORDER BY rowid", repr(key))
        return [pickle.loads(data) for (data,) in rows]  # noqa: S301 - our own file

    def _all_writes(self, key: Any) -> KeyHistory:
        history = self.keys.get(key) or KeyHistory()
        for rows, first_seen in reversed(self._load("SELECT data FROM writes", key)):
            writes = [
                Write(
                    value,
                    Op(index=begin, process=0, type="invoke", f=f, node=node),
                    None if end is None else Op(index=end, process=0, type="ok", f=f),
                )
                for value, f, node, begin, end in rows
            ]
            history = KeyHistory(writes + history.writes, history.first_seen | first_seen)
        return history

    def _add_final_read(self, invoke: Op, end: Op, key: Any, value: Any) -> None:
        self.reads.update(self._load("SELECT data FROM reads", key))
        super()._add_final_read(invoke, end, key, value)
        if self._tables:
            self._has_reads = True
            self._tables.execute(
                "INSERT INTO reads VALUES (?, ?) ON CONFLICT (key) DO UPDATE SET data = excluded.data",
                repr(key),
                pickle.dumps(self.reads.popitem()),
            )
            # Only later writes need the rest of the key's history.
            if key in self.keys and not self.keys[key].writes:
                del self.keys[key]

    def _all_reads(self) -> Iterator[tuple[Any, dict[str | None, FinalRead]]]:
        if self._tables is None:
            return super()._all_reads()
        rows = self._tables.scan("SELECT rowid, data FROM reads WHERE 1")
        return (pickle.loads(data) for _, data in rows)  # noqa: S301 - our own file
