"""Learns what differs between attempts even without faults, and removes that from a change.

Two rules apply. A column is compared as precisely as it has agreed in equal attempts. A table is
*restless* if it has changed while the application was idle, or if equal attempts have added different
numbers of rows. Only those kinds of its rows are compared that equal attempts have changed alike.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from splitbrain.campaigns.sweep.states.changes import (
    EXACT,
    ONLY_PRESENCE,
    PRECISIONS,
    ChangedRow,
    StateChange,
    TableChange,
)
from splitbrain.campaigns.sweep.states.tables import TableName, Value

Rows = Mapping[ChangedRow, int]
_UNCOMPARED: Final = ONLY_PRESENCE + 1


class Dismissals:
    """The setting ``dismiss``. A pattern matches the end of a name, from the start of a part.

    >>> dismissals = Dismissals(["jobs.attempts", "*_log", "cache"])
    >>> jobs, log = TableName("db", "app.jobs", "row"), TableName("db", "audit_log", "row")
    >>> dismissals.includes(jobs), dismissals.includes(jobs, "attempts"), dismissals.includes(log)
    (False, True, True)
    >>> dismissals.unused
    ['cache']
    """

    def __init__(self, patterns: Sequence[str]) -> None:
        self.unused = list(dict.fromkeys(patterns))
        self._patterns = {
            text: re.compile("(?:.*[:./])?" + ".*".join(map(re.escape, text.split("*"))))
            for text in patterns
        }

    def includes(self, table: TableName, column: str = "") -> bool:
        name = f"{table}.{column}" if column else str(table)
        matching = [text for text, pattern in self._patterns.items() if pattern.fullmatch(name)]
        self.unused = [text for text in self.unused if text not in matching]
        return bool(matching)


class Variation:
    """What can be compared.

    Args:
        groups: each has the changes of attempts that should be equal. The first has the recordings.
        idle: the changes that the application has made by itself.

    Attributes:
        unread: the services whose data is unknown in some of these attempts.
        stateful: the services whose work shows in data, so that their calls need not be counted.
    """

    def __init__(
        self,
        groups: Sequence[Sequence[StateChange]],
        idle: Sequence[StateChange],
        dismissals: Dismissals,
    ) -> None:
        self._groups = groups
        self._dismissals = dismissals
        self._restless: dict[TableName, set[str]] = {}
        changes = [change for group in groups for change in group]
        self.unread = {service for change in changes for service in change.unread}
        for name in {name for change in (*changes, *idle) for name in change.tables}:
            idle_kinds = {row.kind for change in idle for row in _rows(change, name)}
            totals = [{sum(_rows(each, name).values()) for each in group} for group in groups]
            is_clock = any(name in change.tables for change in idle) and not any(
                _rows(change, name) for change in changes
            )  # only its times change
            if idle_kinds or is_clock or any(len(total) > 1 for total in totals):
                self._restless[name] = self._steady_kinds(name) - idle_kinds
        self.stateful = {service for change in groups[0] for service in change.writers}
        self.stateful |= {
            name.service
            for name in groups[0][-1].tables
            if name.unit != "call" and self.rows(groups[0][-1], name)
        }
        self._precisions: dict[tuple[TableName, str, str | None], int] = {}

    def _steady_kinds(self, name: TableName) -> set[str]:
        steady, unsteady = set[str](), set[str]()
        for group in self._groups:
            counts = [_count_kinds(_rows(change, name)) for change in group]
            for kind in {kind for count in counts for kind in count}:
                is_steady = len({count.get(kind) for count in counts}) == 1
                (steady if is_steady else unsteady).add(kind)
        return steady - unsteady

    @property
    def restless(self) -> list[TableName]:
        return sorted(name for name in self._restless if self.includes(name))

    def includes(self, name: TableName) -> bool:
        """Whether a table is compared at all."""
        is_redundant = name.unit == "call" and name.service in self.stateful
        return not (
            self._dismissals.includes(name) or is_redundant or name.service in self.unread
        )

    def is_incidental(self, name: TableName) -> bool:
        """Whether the test leaves a table alone, and each start gives it other values."""
        is_changed = any(_rows(change, name) for group in self._groups for change in group)
        return (
            not is_changed and len({each.beginnings.get(name) for each in self._groups[0]}) > 1
        )

    def rows(self, change: StateChange, name: TableName, kind: str | None = None) -> Rows:
        """Return the rows that are compared, optionally only those of one kind."""
        kinds = self._restless.get(name)
        return {
            row: copies
            for row, copies in _rows(change, name).items()
            if (kinds is None or row.kind in kinds) and kind in (None, row.kind)
        }

    def precision(self, name: TableName, column: str, kind: str | None = None) -> int | None:
        """Return how precisely a column is compared in the ``rows``, or None if it is not."""
        key = name, column, kind
        if key not in self._precisions:
            usable = (precision for precision in PRECISIONS if self._agrees(*key, precision))
            is_dismissed = self._dismissals.includes(name, column)
            self._precisions[key] = _UNCOMPARED if is_dismissed else next(usable, _UNCOMPARED)
        precision = self._precisions[key]
        return None if precision == _UNCOMPARED else precision

    def _agrees(self, name: TableName, column: str, kind: str | None, precision: int) -> bool:
        for first, *others in self._groups:
            expected = column_change(self.rows(first, name, kind), column, precision)
            for other in others:
                if column_change(self.rows(other, name, kind), column, precision) != expected:
                    return False
        return True

    def shifted_ids(self, change: StateChange, expected: StateChange) -> set[Value]:
        """Return the new IDs that gaps in sequences have changed."""
        shifted = set[Value]()
        for name in change.tables.keys() & expected.tables.keys() - self._restless.keys():
            ids, usual = change.tables[name].new_ids, expected.tables[name].new_ids
            if ids != usual and len(ids) == len(usual):
                shifted |= ids
        return shifted


def _rows(change: StateChange, name: TableName) -> Rows:
    return change.tables.get(name, TableChange()).rows


def _count_kinds(rows: Rows) -> dict[str, int]:
    counts = Counter[str]()
    for row, copies in rows.items():
        counts[row.kind] += copies
    return dict(counts)


def columns_of(*row_sets: Iterable[ChangedRow]) -> list[str]:
    return list({column: None for rows in row_sets for row in rows for column, _ in row.values})


def column_change(rows: Rows, column: str, precision: int = EXACT) -> dict[str, int]:
    """Return how many copies of each value a column has gained."""
    counts = Counter[str]()
    for row, copies in rows.items():
        for name, value in row.values:
            if name == column:
                counts[value.texts[precision]] += copies
    return {text: copies for text, copies in counts.items() if copies}
