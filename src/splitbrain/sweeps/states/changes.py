"""What an attempt has done to the state. It does no I/O.

A change contains the application's values, which stay in memory. ``display`` decides which of them
may be shown.

The rows before and after an attempt are matched by their primary keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.states.tables import (
    Record,
    Row,
    TableAccess,
    TableName,
    TableRows,
    Tables,
    all_tables,
)
from splitbrain.sweeps.states.values import Opaque, Tree, parsed

_CHANGED_ROWS_MAX: Final = 1000
"""If more rows of a table have changed, they are only counted."""
_COMPARISONS_MAX: Final = 50_000
"""Limits the search for earlier rows that new ones resemble."""


class ChangedRow(NamedTuple):
    """A row that has appeared or disappeared. An update does both.

    Attributes:
        sign: 1 if it has appeared, or else -1.
        fields: its parsed columns. A new row has none that come from a sequence.
        key: its primary key, if the table has one.
        before: its earlier fields, if it is the result of an update.
        novel_columns: for a new row, where it differs from the most similar earlier row, if any.
    """

    sign: int
    fields: dict[str, Tree]
    key: Row = ()
    before: dict[str, Tree] | None = None
    novel_columns: frozenset[str] | None = None


@dataclass
class TableChange:
    """The change to one table.

    Attributes:
        growth: how many rows it has gained, or lost if that is negative.
        new_ids: the values that sequences have given to new rows.
        is_counted: whether the values are unknown, so that it has no ``rows``.
    """

    rows: list[ChangedRow] = field(default_factory=list)
    growth: int = 0
    generated: frozenset[str] = frozenset()
    new_ids: frozenset[int] = frozenset()
    access: TableAccess | None = None
    is_counted: bool = False


@dataclass
class StateChange:
    """The change to all tables that differ, even if only in times or IDs.

    Attributes:
        unread: why the data of a service is unknown.
        limits: what else could not be compared, as texts for the verdict.
        uncompared: those of the texts that are about a change, by its table.
        unsupported: the servers of a kind that has no reader.
        writers: the services that have made a possible write.
        sizes: the final number of rows in each table that was read.
        beginnings: its initial contents. Only those of recordings are needed.
    """

    tables: dict[TableName, TableChange] = field(default_factory=dict)
    unread: dict[str, str] = field(default_factory=dict)
    limits: set[str] = field(default_factory=set)
    uncompared: dict[TableName, str] = field(default_factory=dict)
    unsupported: set[str] = field(default_factory=set)
    writers: set[str] = field(default_factory=set)
    sizes: Counter[TableName] = field(default_factory=Counter)
    beginnings: dict[TableName, TableRows] = field(default_factory=dict)

    def add_tables(self, before: Tables, after: Tables) -> None:
        for name in before.keys() | after.keys():
            old, new = before.get(name, TableRows()), after.get(name, TableRows())
            self.sizes[name] += new.rows.total()
            self.beginnings[name] = old
            if not old.has_same_rows(new):
                change = _table_change(old, new)
                if old.is_counted or new.is_counted:
                    self.omit(name, f"the values in {name}, which is too large")
                elif change.is_counted and name.unit != "message":
                    self.omit(name, f"the values in {name}, where too many rows changed")
                self.add(name, change)

    def omit(self, name: TableName, text: str) -> None:
        """Record a change that cannot be compared."""
        self.uncompared[name] = text
        self.limits.add(text)

    def add(self, name: TableName, change: TableChange) -> None:
        """One name can stand for the tables of several nodes or files."""
        if earlier := self.tables.get(name):
            change = TableChange(
                earlier.rows + change.rows,
                earlier.growth + change.growth,
                access=earlier.access if earlier.access == change.access else None,
                is_counted=earlier.is_counted or change.is_counted,
            )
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
            is_countable = call.protocol in ("http", "grpc")
            if call.name.callee in self.unsupported and not is_countable:
                self.omit(all_tables(call.name.callee), unsupported_text(call.name.callee))
            if not is_countable or request in idempotent:
                continue
            if call.details.is_idempotent:
                idempotent.add(request)
            name = TableName(call.name.callee, call.name.signature, "call")
            _, words = call.fingerprint
            table = self.tables.setdefault(name, TableChange())
            table.rows.append(ChangedRow(1, {"": Opaque("request", words)}))
            table.growth += 1


def unsupported_text(service: str) -> str:
    return f"the data in {service}, a kind of server that splitbrain cannot read"


def _table_change(before: TableRows, after: TableRows) -> TableChange:
    generated = before.generated | after.generated
    change = TableChange(
        growth=after.rows.total() - before.rows.total(),
        generated=generated,
        access=after.access or before.access,
    )
    differing = {record for record, _ in before.rows.items() ^ after.rows.items()}
    gains = Counter({record: after.rows[record] - before.rows[record] for record in differing})
    if (
        before.is_counted
        or after.is_counted
        or max((+gains).total(), (-gains).total()) > _CHANGED_ROWS_MAX
    ):
        change.is_counted = True
        return change
    new, old = _decoded(after, +gains), _decoded(before, -gains)
    added, removed = new - old, old - new  # records can differ in their encoding alone
    change.new_ids = _ids(added, generated) - _ids(removed, generated)
    key_columns = after.key or before.key

    def key_of(row: Row) -> Row:
        return tuple(item for item in row if item[0] in key_columns)

    def content_of(row: Row) -> Row:
        return tuple(item for item in row if item[0] not in generated)

    updated_keys = (set(map(key_of, added)) & set(map(key_of, removed))) - {()}
    deleted = [row for row in removed.elements() if key_of(row) not in updated_keys]
    inserted = [row for row in added.elements() if key_of(row) not in updated_keys]
    # A row that has only been given another ID is unchanged.
    renumbered = Counter(map(content_of, deleted)) & Counter(map(content_of, inserted))
    is_affordable = 0 < len(inserted) * len(before.rows) <= _COMPARISONS_MAX
    resembled = list(map(before.decode, before.rows)) if is_affordable else []
    for sign, rows in ((-1, deleted), (1, inserted)):
        skipped = renumbered.copy()
        for row in rows:
            content = content_of(row)
            if skipped[content]:
                skipped[content] -= 1
            elif sign < 0:
                change.rows.append(ChangedRow(-1, fields_of(row), key_of(row)))
            else:
                novel = _novel_columns(content, resembled)
                change.rows.append(ChangedRow(1, fields_of(content), key_of(row), None, novel))
    earlier = {key_of(row): fields_of(row) for row in removed if key_of(row) in updated_keys}
    for row in added:
        key = key_of(row)
        if key in updated_keys:
            change.rows.append(ChangedRow(-1, earlier[key], key))
            change.rows.append(ChangedRow(1, fields_of(row), key, earlier[key]))
    return change


def _decoded(table: TableRows, records: Counter[Record]) -> Counter[Row]:
    """The order must not depend on hashes, because it decides which rows a lead shows."""
    return Counter(map(table.decode, sorted(records.elements(), key=repr)))


def _ids(rows: Iterable[Row], generated: frozenset[str]) -> frozenset[int]:
    values = (value for row in rows for column, value in row if column in generated)
    return frozenset(value for value in values if isinstance(value, int))


def fields_of(row: Row) -> dict[str, Tree]:
    return {column: parsed(value) for column, value in row}


def _novel_columns(row: Row, earlier: Iterable[Row]) -> frozenset[str] | None:
    items = set(row)
    novel = min((items.difference(other) for other in earlier), key=len, default=items)
    return None if novel == items else frozenset(column for column, _ in novel)
