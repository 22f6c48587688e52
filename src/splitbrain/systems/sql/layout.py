"""Maps the workload's keys and key ranges to the tables of a run."""

from __future__ import annotations

import asyncio
import bisect
import re
import zlib
from collections.abc import Sequence
from typing import Any, Final

from splitbrain.env.random import Random
from splitbrain.errors import Undecodable
from splitbrain.systems.sql.options import ACCESSES
from splitbrain.systems.sql.table import PRIMARY_KEY, Dialect, Table, with_integer_keys
from splitbrain.systems.sql.variants import Variant

_UNLIMITED: Final = 2**63 - 1
_FIRST_SERIAL: Final = 10**9
_NUMBERED: Final = re.compile(r"\D*(\d{1,9})")


class Layout:
    """The tables of a run, and the random choice among its statements. All clients share it.

    Args:
        place: the unique name that replaces ``PLACE`` in the statements.

    Attributes:
        first: the statements for the first table, by primary key.
        make: the statements that create all tables, without their secondary indexes.
        index: the statements that add the secondary indexes.
        drop: the statements that remove all tables.
    """

    def __init__(self, dialect: Dialect, place: str, variant: Variant, seed: int = 0) -> None:
        self.variant = variant
        self._integers = IntegerKeys() if variant.key_type == "integer" else None
        if self._integers:
            dialect = with_integer_keys(dialect)
        numbers = range(1, variant.tables + 1)
        suffixes = [f"_{number}" for number in numbers] if variant.tables > 1 else [""]
        self._tables = {
            access: [Table(dialect, place, access, suffix) for suffix in suffixes]
            for access in ACCESSES
        }
        self._stream = Random(seed).stream("sql")
        tables = self._tables[PRIMARY_KEY]
        self.first = tables[0]
        # A statement without KV, such as CREATE SCHEMA, is the same for all tables and runs once.
        self.make = self.first.make + tuple(
            each for table in tables[1:] for each in table.make if each not in self.first.make
        )
        self.index = tuple(statement for table in tables for statement in table.index)
        self.drop = tuple(dict.fromkeys(table.drop for table in tables))

    def tables(self) -> list[Table]:
        """Return the statements for every table and every access path of the variant."""
        return [table for access in self.variant.accesses for table in self._tables[access]]

    def locate(self, key: str) -> tuple[Table, str | int]:
        """Return the statements for a key's table, by a random access path, and its value of ``k``."""
        tables = self._tables[self._draw(self.variant.accesses)]
        table = tables[zlib.crc32(key.encode()) % len(tables) if len(tables) > 1 else 0]
        return table, self._integers.number_of(key) if self._integers else key

    def draw_upsert(self) -> str:
        return self._draw(self.variant.upserts)

    def _draw(self, choices: Sequence[str]) -> str:
        return self._stream.choice(choices) if len(choices) > 1 else choices[0]

    async def pause(self) -> None:
        if self.variant.pause_ms:
            await asyncio.sleep(self._stream.uniform(0, self.variant.pause_ms) / 1000)

    def scan(self, start: str, end: str, limit: int) -> tuple[Any, ...]:
        """Return a query and its parameters for keys in [start, end). "" and 0 mean unbounded.

        One statement reads all tables, so that the scan has one snapshot even at READ COMMITTED.
        Pass its rows to ``scanned``.
        """
        bounds: tuple[object, ...]
        if self._integers:
            condition = "k < %s OR k >= %s"
            bounds = (_FIRST_SERIAL, self._integers.least_serial(start, end))
        else:
            # "a\0" is the first key after "a", but some databases do not allow NUL in text.
            operator = "<=" if end.endswith("\0") else "<" if end else ">="
            condition = f"k >= %s AND k {operator} %s"
            bounds = (start, end.removesuffix("\0") or start)
        tables = self._tables[PRIMARY_KEY]
        query = " UNION ALL ".join(
            f"SELECT k, v FROM {table.name} WHERE {condition}"  # noqa: S608  # no user input
            for table in tables
        )
        if self._integers:
            return query, *bounds * len(tables)
        return f"{query} ORDER BY k LIMIT %s", *bounds * len(tables), limit or _UNLIMITED

    def scanned(
        self, rows: Sequence[Sequence[Any]], start: str, end: str, limit: int
    ) -> Sequence[Sequence[Any]]:
        """Convert the rows that ``scan`` selected to keys and stored values, in key order."""
        if not self._integers:
            return rows
        entries = [(self._integers.key_of(number), value) for number, value in rows]
        in_range = [each for each in entries if start <= each[0] and (not end or each[0] < end)]
        return sorted(in_range)[: limit or None]


def layout_of(table: Table | Layout) -> Layout:
    """Return the layout itself, or the default layout of a single table."""
    if isinstance(table, Layout):
        return table
    return Layout(table.dialect, table.place, Variant())


class IntegerKeys:
    """Assigns a distinct 32-bit integer to each key on first use.

    A key with a single number keeps that number if it is free, so that the server's log is easy to
    match with the history. Other keys get increasing *serial* numbers, which are larger.

    >>> keys = IntegerKeys()
    >>> [keys.number_of(key) for key in ("append-00000007", "wr-7", "queue-1-tail", "wr-7")]
    [7, 1000000000, 1000000001, 1000000000]
    """

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}
        self._keys: dict[int, str] = {}
        self._serial_keys: list[str] = []  # sorted

    def number_of(self, key: str) -> int:
        if key not in self._numbers:
            match = _NUMBERED.fullmatch(key)
            if match and int(match[1]) not in self._keys:
                number = int(match[1])
            else:
                number = _FIRST_SERIAL + len(self._serial_keys)
                bisect.insort(self._serial_keys, key)
            self._numbers[key], self._keys[number] = number, key
        return self._numbers[key]

    def key_of(self, number: int) -> str:
        if number not in self._keys:
            raise Undecodable(f"a row with the key {number}, which no client has used")
        return self._keys[number]

    def least_serial(self, start: str, end: str) -> int:
        """Return a lower bound for the serial numbers of all keys in [start, end).

        The bound also covers keys that have no number yet. A scan must include them, because
        another client may insert one before the scan reaches the server.
        """
        keys = self._serial_keys
        stop = bisect.bisect_left(keys, end) if end else len(keys)
        numbers = (self._numbers[key] for key in keys[bisect.bisect_left(keys, start) : stop])
        return min(numbers, default=_FIRST_SERIAL + len(keys))
