"""The one form in which all data is compared: named collections of rows."""

from __future__ import annotations

import heapq
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from decimal import Decimal, InvalidOperation
from functools import cached_property
from typing import Any, Final, Literal, NamedTuple

import msgspec

from splitbrain.sweeps.states.values import Opaque

ROWS_MAX: Final = 2_000_000
BYTES_MAX: Final = 500 << 20
"""A table beyond either limit is only counted."""
_SAMPLE_ROWS: Final = 20

Value = str | int | float | bytes | Opaque | None
Row = tuple[tuple[str, Value], ...]
"""Names of columns with their values. A row that is just one value has the column ""."""
Record = Hashable
"""A row as it was read. Most records never change, and are therefore never decoded."""


class TableName(NamedTuple):
    """A table, or whatever takes its place.

    Attributes:
        name: has no IDs, so it may stand for many keys or files.
        unit: what it consists of: ``row``, ``document``, ``entry``, ``message``, ``file``,
            ``line``, or ``call`` for the writes that a service has executed.
    """

    service: str
    name: str
    unit: str

    def __str__(self) -> str:
        return f"{self.service}:{self.name}"


def all_tables(service: str) -> TableName:
    """Return the name that dismisses all data of a service."""
    return TableName(service, "*", "row")


class Argument(NamedTuple):
    """A word of a command that contains the value of a placeholder."""

    placeholder: str
    prefix: str = ""
    suffix: str = ""


Command = tuple[str | Argument, ...]


class TableAccess(NamedTuple):
    """How a user's check can read a table.

    Attributes:
        client: the beginning of the command. For files, it is only their directory.
        target: the table in the client's syntax, or a pattern for the names of keys or files.
        key_type: the type of a key in Redis.
        ending: the words that follow a query.
    """

    language: Literal["postgresql", "mysql", "sqlite", "mongodb", "redis", "files"]
    client: Command
    target: str
    key_type: str = ""
    ending: Command = ()


class BucketDigest(NamedTuple):
    """Stands for the contents of a part of a table (see ``buckets``). ``size`` is in bytes."""

    number: int
    rows: int
    size: int
    hash_sum: int


def _converted(record: Any) -> Row:
    return tuple((column, value_of(value)) for column, value in record)


@dataclass
class TableRows:
    """The contents of a table.

    Attributes:
        key: the columns that identify a row, if there are any.
        generated: the columns that the server fills from a sequence.
        access: is None if a check cannot read the table.
        decode: converts a record. By default, that has pairs of a column and a driver's value.
        buckets: the same records by their digests, if the server computes those.
        is_counted: whether the values are unknown.
    """

    rows: Counter[Record] = field(default_factory=Counter)
    key: tuple[str, ...] = ()
    generated: frozenset[str] = frozenset()
    access: TableAccess | None = None
    decode: Callable[[Any], Row] = _converted
    buckets: dict[BucketDigest, Sequence[Record]] = field(default_factory=dict)
    is_counted: bool = False

    def keep_only_count(self, count: int, fingerprint: Hashable) -> None:
        """Two reads have equal fingerprints only if the table has not changed."""
        self.rows = Counter({fingerprint: count})
        self.is_counted = True

    def has_same_rows(self, other: TableRows) -> bool:
        return self.rows is other.rows or self.rows.items() == other.rows.items()

    @cached_property
    def column_hashes(self) -> dict[str, int]:
        """One for the values in each column. They are valid within one process."""
        columns = defaultdict[str, set[Value]](set)
        for record in self.rows:
            for column, value in self.decode(record):
                columns[column].add(value)
        return {column: hash(frozenset(values)) for column, values in columns.items()}

    @cached_property
    def sample(self) -> list[Row]:
        """A few rows, which are likely to be the same ones in a similar table."""
        return list(map(self.decode, heapq.nsmallest(_SAMPLE_ROWS, self.rows, key=repr)))


Tables = dict[TableName, TableRows]


def value_of(value: Any) -> Value:
    r"""Convert a driver's value.

    >>> value_of(True), value_of({"b": 1, "a": [2]}), value_of(b"text"), value_of(b"\xff")
    ('true', '{"a":[2],"b":1}', 'text', b'\xff')
    """
    if isinstance(value, bool | dict | list):
        return msgspec.json.encode(value, enc_hook=str, order="sorted").decode()
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return value
    if value is None or isinstance(value, str | int | float | Opaque):
        return value
    return decimal_value(str(value))


def decimal_value(text: str) -> float | str:
    """Return a number, unless a text is none or has more digits than a float can hold.

    >>> decimal_value("10.50"), decimal_value("1.000000000000000001"), decimal_value("12:00")
    (10.5, '1.000000000000000001', '12:00')
    """
    try:
        number = float(text)
        return number if Decimal(repr(number)) == Decimal(text) else text
    except (ValueError, InvalidOperation):
        return text


def records_of(cursor: Any) -> Iterator[tuple[tuple[str, Any], ...]]:
    """Yield the result of a query to MySQL or SQLite."""
    columns = [description[0] for description in cursor.description]
    for values in cursor:
        yield tuple(zip(columns, values, strict=True))


def quoted(identifier: str, quote: str = '"') -> str:
    """Return a name for use in SQL."""
    return quote + identifier.replace(quote, 2 * quote) + quote


def glob_of(masked: str) -> str:
    r"""Return a pattern for the names that a masked name stands for.

    >>> glob_of("a[b]/?.txt")
    'a\\[b\\]/*.txt'
    """
    return re.sub(r"[][*\\]", r"\\\g<0>", masked).replace("?", "*")
