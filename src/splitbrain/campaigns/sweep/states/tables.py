"""The one form in which all data is compared: named collections of rows."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Any, Final, Literal, NamedTuple

import msgspec

from splitbrain.campaigns.sweep.states.values import Opaque

ROWS_MAX: Final = 10_000
"""A larger table is only counted."""

Value = str | int | float | bytes | Opaque | None
Row = tuple[tuple[str, Value], ...]
"""Names of columns with their values. A row that is just one value has the column ""."""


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


@dataclass
class TableRows:
    """The contents of a table.

    Attributes:
        key: the columns that identify a row, if there are any.
        generated: the columns that the server fills from a sequence.
        access: is None if a check cannot read the table.
        is_counted: whether the values are unknown, so that all rows are empty.
    """

    rows: Counter[Row] = field(default_factory=Counter)
    key: tuple[str, ...] = ()
    generated: frozenset[str] = frozenset()
    access: TableAccess | None = None
    is_counted: bool = False

    def keep_only_count(self, count: int) -> None:
        self.rows = Counter({(): count})
        self.is_counted = True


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
    if value is None or isinstance(value, str | int | float):
        return value
    text = str(value)
    try:
        return float(text)  # a decimal number
    except ValueError:
        return text


def quoted(identifier: str, quote: str = '"') -> str:
    """Return a name for use in SQL."""
    return quote + identifier.replace(quote, 2 * quote) + quote


def glob_of(masked: str) -> str:
    r"""Return a pattern for the names that a masked name stands for.

    >>> glob_of("a[b]/?.txt")
    'a\\[b\\]/*.txt'
    """
    return re.sub(r"[][*\\]", r"\\\g<0>", masked).replace("?", "*")
