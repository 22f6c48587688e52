"""Compares the change that an attempt has made with a legitimate one. It does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from splitbrain.results.sweeps import HARMS, Harm
from splitbrain.results.text import count, plural, shorten_middle
from splitbrain.sweeps.states.changes import ChangedRow, StateChange, TableChange
from splitbrain.sweeps.states.display import field_name, is_public, value_text
from splitbrain.sweeps.states.matching import RowPattern
from splitbrain.sweeps.states.pairing import FieldDifference, TablePairing, Tolerance
from splitbrain.sweeps.states.tables import TableAccess, TableName
from splitbrain.sweeps.states.values import (
    MISSING,
    FieldPath,
    field_at,
    number_of,
    words_of,
)
from splitbrain.sweeps.states.variation import Expectation, Variation, table_of

_NAME_LENGTH_MAX: Final = 60
_COUNTED_ROWS_MAX: Final = 50
"""If more rows differ, only the table's growth is shown."""


class RowCount(NamedTuple):
    """How many rows of one kind a table had, has and should have. None stands for all new rows."""

    pattern: RowPattern | None
    before: int
    actual: int
    expected: int


class StateDifference(NamedTuple):
    """A table that has other rows, or other values in a ``column``.

    Attributes:
        varying: the table's fields that vary without faults, on which no check may rely.
        is_restless: whether its number of rows does so.
    """

    harm: Harm
    table: TableName
    column: str | None
    text: str
    rows: Sequence[RowCount] = ()
    fields: Sequence[FieldDifference] = ()
    access: TableAccess | None = None
    varying: frozenset[FieldPath] = frozenset()
    is_restless: bool = False

    @property
    def subject(self) -> str:
        """The pattern that dismisses it."""
        return f"{self.table}.{self.column}" if self.column else str(self.table)

    @property
    def rank(self) -> tuple[int, int, bool, str]:
        """The most harmful one has the lowest. Rows precede values, and hidden values come last."""
        obscurity = 0
        if self.fields:
            obscurity = 1 if any(_is_shown(self.table, field) for field in self.fields) else 2
        return HARMS.index(self.harm), obscurity, self.table.unit == "file", self.subject


def differences(
    variation: Variation,
    change: StateChange,
    expected: Expectation,
    *,
    has_other_start: bool = False,
) -> list[StateDifference]:
    """Return the differences, the most harmful one first.

    Args:
        has_other_start: whether a fault may have changed the IDs of the initial rows.
    """
    shifts = _shifts(change, expected.sample)
    found: list[StateDifference] = []
    for name in change.tables.keys() | expected.sample.tables.keys():
        is_unread = name.service in change.unread or name.service in expected.sample.unread
        if is_unread or not variation.includes(name):
            continue
        table, usual = table_of(change, name), table_of(expected.sample, name)
        if variation.is_reset(name) and _has_only_other_start(name, change, expected.sample):
            continue
        generated = table.generated | usual.generated
        tolerance = Tolerance(shifts, generated if has_other_start else ())
        found += (
            difference._replace(
                access=table.access or usual.access,
                varying=frozenset(field.path for field in variation.varying(name)),
                is_restless=variation.is_restless(name),
            )
            for difference in _table_differences(variation, name, table, expected, tolerance)
        )
    return sorted(found, key=lambda difference: difference.rank)


def _table_differences(
    variation: Variation,
    name: TableName,
    table: TableChange,
    expected: Expectation,
    tolerance: Tolerance,
) -> Iterator[StateDifference]:
    usual = table_of(expected.sample, name)
    if table.is_counted or usual.is_counted:
        if table.growth != usual.growth and not variation.is_restless(name):
            counts = [RowCount(None, 0, table.growth, usual.growth)]
            yield _count_difference(name, table.growth, usual.growth, counts)
        return
    patterns = expected.rows.get(name, ())
    rows = variation.own_rows(name, table.rows, expected)
    pairing = TablePairing(variation, name, rows, patterns, tolerance)
    if pairing.surplus or pairing.absent:
        yield _row_difference(name, pairing, patterns)
    yield from _value_differences(name, pairing.fields)


def _shifts(change: StateChange, expected: StateChange) -> set[tuple[int, int]]:
    """Pair the new IDs that gaps in sequences have changed with the usual ones."""
    shifts = set[tuple[int, int]]()
    for name in change.tables.keys() & expected.tables.keys():
        ids, usual = change.tables[name].new_ids, expected.tables[name].new_ids
        if len(ids) == len(usual):
            shifts.update(zip(sorted(ids), sorted(usual), strict=True))
    return {(one, other) for one, other in shifts if one != other}


def _has_only_other_start(name: TableName, change: StateChange, expected: StateChange) -> bool:
    """The usual size after another growth shows that a write has moved across the test's beginning."""
    is_known = name in change.sizes and name in expected.sizes
    has_usual_size = is_known and change.sizes[name] == expected.sizes[name]
    return has_usual_size and table_of(change, name).growth != table_of(expected, name).growth


def _harm(actual: float, usual: float) -> Harm:
    """Classify another growth, of a table or of a number.

    >>> _harm(2, 1), _harm(0, 1), _harm(0, -1), _harm(-1, 0), _harm(1, 0)
    ('duplicate', 'lost', 'lost', 'lost', 'leftover')
    """
    if not usual:
        return "leftover" if actual > 0 else "lost"
    return "duplicate" if actual / usual > 1 else "lost"


def short_name(name: str) -> str:
    return shorten_middle(name.replace("\n", "\\n"), _NAME_LENGTH_MAX)


def _subject(table: TableName, column: str = "") -> str:
    name = f"{table.name}.{column}" if column else table.name
    return f"`{short_name(name)}` in {table.service}"


def units_of(table: TableName) -> str:
    return "entries" if table.unit == "entry" else f"{table.unit}s"


def _row_difference(
    name: TableName, pairing: TablePairing, patterns: Sequence[RowPattern]
) -> StateDifference:
    usual = sum(pattern.row.sign for pattern in patterns)
    gained = usual + len(pairing.surplus) - len(pairing.absent)
    counts = [RowCount(None, 0, gained, usual)]
    if len(pairing.surplus) + len(pairing.absent) <= _COUNTED_ROWS_MAX:
        counts = list(_row_counts(pairing, patterns))
    if gained == usual:
        text = f"{_subject(name)} has other {units_of(name)}"
        return StateDifference("wrong", name, None, text, counts)
    difference = _count_difference(name, gained, usual, counts)
    # A further copy of a row is a duplicate, whatever the table's usual growth is.
    has_copy = any(
        pairing.is_duplicate(surplus) or any(each.includes(surplus.row) for each in patterns)
        for surplus in pairing.surplus
        if surplus.row.sign > 0
    )
    if gained > usual and has_copy:
        return difference._replace(harm="duplicate")
    return difference


def _row_counts(pairing: TablePairing, patterns: Sequence[RowPattern]) -> Iterator[RowCount]:
    """Count the rows that are like each surplus or absent one."""
    for rows, excess in ((pairing.surplus, 1), (pairing.absent, -1)):
        groups: list[list[RowPattern]] = []
        for other in rows:
            usual = next((each for each in patterns if each.includes(other.row)), other)
            group = next((each for each in groups if each[0].includes(other.row)), None)
            if group is None:
                groups.append([usual])
            else:
                group.append(usual)
        for pattern, *copies in groups:
            row = pattern.row
            change = row.sign * sum(each.includes(row) for each in patterns)
            actual = change + excess * (1 + len(copies))
            before = max(0, -change, -actual, excess > 0 and pairing.is_duplicate(pattern))
            yield RowCount(pattern, before, before + actual, before + change)


def _count_difference(
    table: TableName, gained: int, usual: int, counts: Sequence[RowCount]
) -> StateDifference:
    text = _count_text(table, gained, usual)
    return StateDifference(_harm(gained, usual), table, None, text, counts)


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
    amount = plural(abs(gained), table.unit, units_of(table))
    instead = count(abs(usual)) if usual else "none"
    if gained * usual < 0:
        instead = f"{'gaining' if usual > 0 else 'losing'} {instead}"
    verb = "gained" if direction > 0 else "lost"
    return f"{_subject(table)} {verb} {amount} instead of {instead}"


def _value_differences(
    table: TableName, fields: Sequence[FieldDifference]
) -> Iterator[StateDifference]:
    """Describe each column by its most harmful row."""
    columns: dict[str, list[FieldDifference]] = {}
    for field in fields:
        columns.setdefault(field_name(field.mismatch.path), []).append(field)
    for column, members in columns.items():
        harm, text = min(
            (_describe(table, member) for member in members),
            key=lambda description: HARMS.index(description[0]),
        )
        text = f"{_subject(table, column)} {text}"
        if others := len({id(member.row) for member in members}) - 1:
            unit = table.unit if others == 1 else units_of(table)
            text += f", and differs in {count(others)} other {unit}"
        yield StateDifference(harm, table, column, text, fields=members)


def label_of(table: TableName, row: ChangedRow, path: FieldPath) -> str:
    """Return the texts that may show a field to be private, and end with its name.

    A column such as ``value`` gets its meaning from its row and table, and a word from its text.
    """
    context: list[object] = [value for _, value in row.key]
    if not path or path[0] in ("", "member") or str(path[0]).endswith("value"):
        context += [table.name, *row.fields.values()]
    elif isinstance(text := field_at(row.fields, path), str) and len(words_of(text)) > 1:
        context.append(text)
    names = [each for each in context if isinstance(each, str)]
    return " ".join([*names, *map(str, path)])


def _is_shown(table: TableName, field: FieldDifference) -> bool:
    path, actual, expected, *_ = field.mismatch
    label = label_of(table, field.row, path)
    return is_public(actual, label) and is_public(expected, label)


def _describe(table: TableName, field: FieldDifference) -> tuple[Harm, str]:
    path, actual, expected, *_ = field.mismatch
    label = label_of(table, field.row, path)
    is_shown = _is_shown(table, field)
    now, usual = value_text(actual, label), value_text(expected, label)
    if expected == MISSING and isinstance(actual, dict | list):
        siblings = field_at(field.row.fields, path[:-1])
        if isinstance(siblings, dict) and list(siblings.values()).count(actual) > 1:
            return "duplicate", "is a further copy of another entry"
    if field.before is not None:
        (before,) = field.before
        if actual == before:
            return (
                "lost",
                f"stayed {now} instead of becoming {usual}" if is_shown else "did not change",
            )
        if expected == before:
            if is_shown:
                return "wrong", f"became {now} instead of staying {usual}"
            return "wrong", "changed, although it usually does not"
    # A counter in Redis begins at 0 without being created.
    (earlier,) = field.before or (0 if table.unit == "entry" else None,)
    start, end, usual_end = map(number_of, (earlier, actual, expected))
    if not (start is None or end is None or usual_end is None or end == usual_end):
        growth, usual_growth = end - start, usual_end - start
        harm = _harm(growth, usual_growth) if growth * usual_growth > 0 else "wrong"
        unit = " items" if isinstance(actual, list | dict) else ""
        if field.before or is_shown:
            return harm, f"changed by {growth:+g}{unit} instead of {usual_growth:+g}"
    if is_shown:
        return "wrong", f"{'has' if field.mismatch.is_part else 'is'} {now} instead of {usual}"
    is_file = table.unit in ("file", "line") and not field_name(path)
    return "wrong", "has other contents" if is_file else "has another value"
