"""What an attempt has done to the state. It does no I/O.

A change has digests instead of text, so a parallel copy can send it, and all of them can be kept.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from splitbrain.campaigns.sweep.calls import Observed
from splitbrain.campaigns.sweep.states.tables import (
    CountCommand,
    Row,
    TableName,
    TableRows,
    Tables,
    Value,
)
from splitbrain.substrates.proxy.digests import WORDS, digests_of

EXACT, WITHOUT_IDS, ONLY_WORDS, ONLY_PRESENCE = PRECISIONS = range(4)
"""How closely the values of a column are compared."""
_CHANGED_ROWS_MAX: Final = 1000
"""If more rows of a table have changed, they are only counted."""

_TIME: Final = re.compile(r"(?:\d{4}-\d\d-\d\d[T ])?(?<!\d)\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?!\d)")
"""A time of day. All recordings could have the same one, if it has no seconds."""
_NUMBER: Final = re.compile(r"-?\d{1,15}(?:\.\d+)?")
_ONE_TOKEN: Final = re.compile(r"[\w+/=.$-]*")


class ComparedValue(NamedTuple):
    """A value, as a text for each precision, and as a number if it is one."""

    texts: tuple[str, ...]
    number: float | None = None


class ChangedRow(NamedTuple):
    """A row that has appeared or disappeared. An update does both.

    Attributes:
        kind: stands for its words, which distinguish a heartbeat from an order in the same table.
    """

    kind: str
    values: tuple[tuple[str, ComparedValue], ...] = ()


@dataclass
class TableChange:
    """The change to one table.

    Attributes:
        rows: how many copies of each row it has gained, or lost if that is negative.
        new_ids: the values that sequences have given to new rows. They are not in ``rows``.
        size_before: how many rows it had.
        is_counted: whether the values are unknown.
    """

    rows: dict[ChangedRow, int] = field(default_factory=dict)
    new_ids: frozenset[Value] = frozenset()
    size_before: int = 0
    count_command: CountCommand = ()
    is_counted: bool = False


@dataclass
class StateChange:
    """The change to all tables that differ, even if only in times or IDs.

    Attributes:
        unread: why the data of a service is unknown.
        limits: what else could not be compared, as texts for the verdict.
        writers: the services that have made a possible write.
        sizes: the final number of rows in each table that was read.
        beginnings: a hash of its initial rows, which is valid within one process.
    """

    tables: dict[TableName, TableChange] = field(default_factory=dict)
    unread: dict[str, str] = field(default_factory=dict)
    limits: set[str] = field(default_factory=set)
    writers: set[str] = field(default_factory=set)
    sizes: Counter[TableName] = field(default_factory=Counter)
    beginnings: dict[TableName, int] = field(default_factory=dict)

    def add_tables(self, before: Tables, after: Tables) -> None:
        for name in before.keys() | after.keys():
            old, new = before.get(name, TableRows()), after.get(name, TableRows())
            self.sizes[name] += new.rows.total()
            self.beginnings[name] = hash(frozenset(old.rows))
            change = _table_change(old, new)
            if change.is_counted:
                self.limits.add(f"the values in {name}, which has too many rows")
            if old.rows == new.rows:
                continue
            if name in self.tables:  # in another node of the service
                rows = Counter(self.tables[name].rows)
                rows.update(change.rows)
                change = TableChange(dict(rows))
            self.tables[name] = change

    def add_calls(self, calls: Iterable[Observed]) -> None:
        """Count the writes that services have executed. An idempotent request counts once."""
        idempotent = set()
        for call in calls:
            if call.is_possible_write and not call.is_idle:
                self.writers.add(call.name.caller)
            if not call.has_effect:
                continue
            request = call.name, call.request_digests
            if call.protocol not in ("http", "grpc") or request in idempotent:
                continue
            if call.details.is_idempotent:
                idempotent.add(request)
            name = TableName(call.name.callee, call.name.signature, "call")
            rows = self.tables.setdefault(name, TableChange()).rows
            _, words = call.fingerprint
            rows[ChangedRow(words)] = rows.get(ChangedRow(words), 0) + 1


def _table_change(before: TableRows, after: TableRows) -> TableChange:
    change = TableChange(
        size_before=before.rows.total(),
        count_command=after.count_command or before.count_command,
    )
    added, removed = after.rows - before.rows, before.rows - after.rows
    if (
        before.is_counted
        or after.is_counted
        or max(len(added), len(removed)) > _CHANGED_ROWS_MAX
    ):
        change.is_counted = True
        if gained := after.rows.total() - change.size_before:
            change.rows[ChangedRow("")] = gained
        return change
    generated = before.generated | after.generated
    rows = Counter[ChangedRow]()
    for sign, changed in ((1, added), (-1, removed)):
        for row, copies in changed.items():
            rows[_changed_row(row, generated)] += sign * copies
    change.rows = {row: copies for row, copies in rows.items() if copies}
    change.new_ids = _ids(added, generated) - _ids(removed, generated)
    return change


def _ids(rows: Iterable[Row], generated: frozenset[str]) -> frozenset[Value]:
    return frozenset(value for row in rows for column, value in row if column in generated)


def _changed_row(row: Row, generated: frozenset[str]) -> ChangedRow:
    text = " ".join(value for _, value in row if isinstance(value, str))
    values = ((column, compared(value)) for column, value in row if column not in generated)
    return ChangedRow(digests_of(text.encode(errors="replace"))[WORDS], tuple(values))


def compared(value: Value) -> ComparedValue:
    """Prepare a value for comparisons.

    >>> compared("2027-01-03 12:00:01") == compared("2027-01-03T12:01")
    True
    >>> one, other = compared("order 70312 paid"), compared("order 70313 paid")
    >>> [a == b for a, b in zip(one.texts, other.texts)]
    [False, True, True, True]
    """
    if value is None or value in ("", b""):
        return ComparedValue((repr(value),) * len(PRECISIONS))
    if isinstance(value, bytes):
        return ComparedValue((digests_of(value)[EXACT], "?", "?", "?"))
    text = _TIME.sub("time", str(value))
    if _NUMBER.fullmatch(text):
        return ComparedValue((text, "?", "?", "?"), float(text))
    exact, without_ids, words, _ = digests_of(text.encode(errors="replace"))
    if _ONE_TOKEN.fullmatch(text):  # if it varies, it is an ID, even when it has no digit
        return ComparedValue((exact, "?", "?", "?"))
    return ComparedValue((exact, without_ids, words, "?"))
