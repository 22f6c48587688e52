"""Compares the change that an attempt has made with a legitimate one. It does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from splitbrain.campaigns.sweep.states.changes import EXACT, ONLY_WORDS, ChangedRow, StateChange
from splitbrain.campaigns.sweep.states.tables import TableName, Value
from splitbrain.campaigns.sweep.states.variation import (
    Rows,
    Variation,
    column_change,
    columns_of,
)
from splitbrain.results.sweeps import HARMS, Harm
from splitbrain.results.text import count, plural, shorten_middle

NAME_LENGTH_MAX: Final = 60


class StateDifference(NamedTuple):
    """A table that has another number of rows, or other values in a ``column``."""

    harm: Harm
    table: TableName
    column: str | None
    text: str

    @property
    def subject(self) -> str:
        """The pattern that dismisses it."""
        return f"{self.table}.{self.column}" if self.column else str(self.table)

    @property
    def rank(self) -> tuple[int, bool, bool, str]:
        """The most harmful one has the lowest."""
        is_value = self.column is not None
        return HARMS.index(self.harm), is_value, self.table.unit == "file", self.subject


def differences(
    variation: Variation, change: StateChange, expected: StateChange
) -> list[StateDifference]:
    """Return the differences, the most harmful one first."""
    shifted_ids = variation.shifted_ids(change, expected)
    found = []
    for name in change.tables.keys() | expected.tables.keys():
        is_unread = name.service in change.unread or name.service in expected.unread
        if is_unread or not variation.includes(name):
            continue
        gained = sum(variation.rows(change, name).values())
        usual = sum(variation.rows(expected, name).values())
        tables = [each.tables[name] for each in (change, expected) if name in each.tables]
        if gained != usual and _has_begun_early(name, change, expected):
            continue
        if gained != usual:
            text = _count_text(name, gained, usual)
            found.append(StateDifference(_harm(gained, usual), name, None, text))
        elif not (any(table.is_counted for table in tables) or variation.is_incidental(name)):
            found += _value_differences(variation, name, change, expected, shifted_ids)
    return sorted(found, key=lambda difference: difference.rank)


def _has_begun_early(name: TableName, change: StateChange, expected: StateChange) -> bool:
    """Whether a table has its usual size, because a write has moved across the test's beginning."""
    if name not in change.sizes or name not in expected.sizes:
        return False
    growths = {
        sum(each.tables[name].rows.values()) if name in each.tables else 0
        for each in (change, expected)
    }
    return change.sizes[name] == expected.sizes[name] and len(growths) > 1


def _harm(actual: float, usual: float) -> Harm:
    """Classify another growth, of a table or of a number.

    >>> _harm(2, 1), _harm(0, 1), _harm(0, -1), _harm(-1, 0), _harm(1, 0)
    ('duplicate', 'lost', 'lost', 'lost', 'leftover')
    """
    if not usual:
        return "leftover" if actual > 0 else "lost"
    return "duplicate" if actual / usual > 1 else "lost"


def _subject(table: TableName, column: str = "") -> str:
    name = f"{table.name}.{column}" if column else table.name
    return f"`{shorten_middle(name, NAME_LENGTH_MAX)}` in {table.service}"


def _count_text(table: TableName, gained: int, usual: int) -> str:
    """Describe another number of rows.

    >>> _count_text(TableName("db", "orders", "row"), 2, 1)
    '`orders` in db gained 2 rows instead of 1'
    >>> _count_text(TableName("db", "orders", "row"), -1, 1)
    '`orders` in db lost 1 row instead of gaining 1'
    """
    if table.unit == "call":
        return f"{table.service} executed `{table.name}` {plural(gained, 'time')} instead of {usual}"
    direction = gained or usual
    amount = plural(abs(gained), table.unit, "entries" if table.unit == "entry" else None)
    instead = count(abs(usual)) if usual else "none"
    if gained * usual < 0:
        instead = f"{'gaining' if usual > 0 else 'losing'} {instead}"
    verb = "gained" if direction > 0 else "lost"
    return f"{_subject(table)} {verb} {amount} instead of {instead}"


def _value_differences(
    variation: Variation,
    name: TableName,
    change: StateChange,
    expected: StateChange,
    shifted_ids: set[Value],
) -> Iterator[StateDifference]:
    """A column that varies in some kinds of rows is still compared in the others."""
    all_rows, all_usual = variation.rows(change, name), variation.rows(expected, name)
    by_kind, usual_by_kind = _by_kind(all_rows), _by_kind(all_usual)
    parts: dict[str | None, tuple[Rows, Rows]] = {None: (all_rows, all_usual)}
    for kind in sorted(by_kind.keys() & usual_by_kind.keys()):
        if sum(by_kind[kind].values()) == sum(usual_by_kind[kind].values()):
            parts[kind] = by_kind[kind], usual_by_kind[kind]
    for column in columns_of(all_usual, all_rows):
        for part, (rows, usual) in parts.items():
            precision = variation.precision(name, column, part)
            if precision is None:
                continue
            if shifted_ids and _may_hold_ids(rows, column, shifted_ids):
                precision = max(precision, ONLY_WORDS)
            if part is not None and precision != EXACT:
                continue
            if column_change(rows, column, precision) != column_change(
                usual, column, precision
            ):
                yield _value_difference(name, column, rows, usual, is_exact=precision == EXACT)
                break
            if part is None and precision == EXACT:
                break


def _may_hold_ids(rows: Rows, column: str, ids: set[Value]) -> bool:
    """New rows and text may refer to any new ID. An updated number does so only if it is one."""
    values = [dict(row.values).get(column) for row, copies in rows.items() if copies > 0]
    has_reference = any(
        value.number is None or value.number in ids for value in values if value
    )
    return has_reference or sum(rows.values()) > 0


def _by_kind(rows: Rows) -> dict[str, dict[ChangedRow, int]]:
    kinds: dict[str, dict[ChangedRow, int]] = {}
    for row, copies in rows.items():
        kinds.setdefault(row.kind, {})[row] = copies
    return kinds


def _value_difference(
    table: TableName, column: str, rows: Rows, usual: Rows, *, is_exact: bool
) -> StateDifference:
    subject = _subject(table, column)
    if not column_change(rows, column):
        return StateDifference("lost", table, column, f"{subject} did not change")
    if not column_change(usual, column):
        text = f"{subject} changed, although it usually does not"
        return StateDifference("wrong", table, column, text)
    other = "another value" if column or table.unit == "entry" else "other contents"
    growth, usual_growth = _growth(rows, column), _growth(usual, column)
    if not is_exact or growth is None or usual_growth is None or growth == usual_growth:
        return StateDifference("wrong", table, column, f"{subject} has {other}")
    is_update = not sum(rows.values()) and growth * usual_growth > 0
    text = f"{subject} changed by {growth:+g} instead of {usual_growth:+g}"
    return StateDifference(
        _harm(growth, usual_growth) if is_update else "wrong", table, column, text
    )


def _growth(rows: Rows, column: str) -> float | None:
    """Return by how much the sum of a column has grown, if it has only numbers."""
    total = 0.0
    for row, copies in rows.items():
        value = dict(row.values).get(column)
        if value is None or value.number is None:
            return None
        total += copies * value.number
    return total
