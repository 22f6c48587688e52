"""Decides which final reads of a run in rounds to repeat, without keeping its writes in memory."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Final

import msgspec

from splitbrain.checkers.durability import Durability, Ledger
from splitbrain.history.op import Op
from splitbrain.history.scratch import Scratch

_SCHEMA: Final = """
CREATE TABLE closing (request BLOB PRIMARY KEY, result BLOB);
CREATE TABLE final (request BLOB, node TEXT, result BLOB, UNIQUE (request, node, result));
"""


class RoundLedger(Ledger):
    """Forgets the writes to a key once a closing read has returned all of them.

    The final read of the same keys is then repeated until it has the same result.
    """

    def __init__(self, durability: Durability) -> None:
        super().__init__(durability)
        self._tables = Scratch(_SCHEMA)

    def _complete(self, invoke: Op, end: Op | None, index: int) -> None:
        is_read = invoke.ext == self.durability.final_ext
        if not (is_read and end is not None and self._add_read(invoke, end)):
            super()._complete(invoke, end, index)

    def _add_read(self, invoke: Op, end: Op) -> bool:
        """Return whether the read's keys are retired."""
        execute, request = self._tables.execute, msgspec.json.encode(invoke.value)
        result = hashlib.sha256(msgspec.json.encode(end.value)).digest()
        if execute("SELECT 1 FROM closing WHERE request = ?", request):
            row = request, invoke.node, result
            if not execute(
                "SELECT 1 FROM final WHERE (request, node, result) = (?, ?, ?)", *row
            ):
                self.progress_ns = end.time_ns
            execute("REPLACE INTO final VALUES (?, ?, ?)", *row)
            return True
        values = {key: value for _, key, value in self.durability.accesses(end)}
        missing = self.durability.data_type.missing
        if self._healed or any(missing(self._key(key), values[key]) for key in values):
            return False
        execute("INSERT INTO closing VALUES (?, ?)", request, result)
        for key in values:
            del self.keys[key]
        return True

    def reads_to_repeat(self) -> Iterator[tuple[str | None, Op]]:
        """The ledger may observe events between two of these reads."""
        yield from list(super().reads_to_repeat())
        for _, request, result in self._tables.scan("SELECT rowid, * FROM closing WHERE 1"):
            query = "SELECT node, result FROM final WHERE request = ? ORDER BY rowid"
            latest = dict(self._tables.execute(query, request))
            if latest and (self.durability.every_node or set(latest.values()) != {result}):
                value, ext = msgspec.json.decode(request), self.durability.final_ext
                read = Op(process=0, type="invoke", f="txn", value=value, ext=ext)
                yield from [(node, read) for node in self.nodes if latest.get(node) != result]
