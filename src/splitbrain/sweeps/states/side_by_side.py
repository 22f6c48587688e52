"""Lays out a lead as a table of what the state was, what it is, and what it should be."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from splitbrain.results.sweeps import StateRow
from splitbrain.results.text import count
from splitbrain.sweeps.states.changes import ChangedRow
from splitbrain.sweeps.states.differences import (
    StateDifference,
    label_of,
    short_name,
    units_of,
)
from splitbrain.sweeps.states.display import (
    ABSENT,
    field_name,
    is_hidden,
    is_public,
    value_text,
)
from splitbrain.sweeps.states.leads import Deviation
from splitbrain.sweeps.states.matching import RowPattern
from splitbrain.sweeps.states.pairing import FieldDifference
from splitbrain.sweeps.states.patterns import varying_fields
from splitbrain.sweeps.states.tables import TableName
from splitbrain.sweeps.states.values import (
    FieldPath,
    Opaque,
    Tree,
    is_empty,
    leaves,
    parsed,
)
from splitbrain.sweeps.states.variation import Variation

_ROWS_MAX: Final = 40
_ROWS_OF_DIFFERENCE_MAX: Final = 5
_CONDITIONS_MAX: Final = 3
_CONDITIONS_LENGTH_MAX: Final = 45


class SideBySide:
    """``shows_all`` also reveals the values that may be private."""

    def __init__(self, variation: Variation, *, shows_all: bool) -> None:
        self._variation = variation
        self._shows_all = shows_all

    def rows(self, deviation: Deviation) -> tuple[StateRow, ...]:
        """Begin with one row for each difference, and for each effect of a failed action."""
        missed = [list(self._rows_of(difference)) for difference in deviation.differences]
        subjects = {row.subject for rows in missed for row in rows}
        applied = [
            [replace(row, expected=row.actual) for row in self._rows_of(difference)]
            for difference in deviation.applied
        ]
        applied = [[row for row in rows if row.subject not in subjects] for rows in applied]
        ordered = [*missed[:1], *applied[:1], *missed[1:], *applied[1:]]
        firsts = [row for rows in ordered for row in rows[:1]]
        others = [row for rows in ordered for row in rows[1:_ROWS_OF_DIFFERENCE_MAX]]
        return tuple(dict.fromkeys([*firsts, *others]))[:_ROWS_MAX]

    def _rows_of(self, difference: StateDifference) -> Iterator[StateRow]:
        table = difference.table
        totals: dict[str, list[int]] = {}  # rows whose descriptions are equal count together
        for pattern, *numbers in difference.rows:
            total = totals.setdefault(self._description(table, pattern), [0, 0, 0])
            total[:] = map(sum, zip(total, numbers, strict=True))
        for description, total in totals.items():
            before, actual, expected = map(count, total)
            subject = description if total[0] else f"new {description}"
            yield StateRow(subject=subject, before=before, actual=actual, expected=expected)
        for field in difference.fields[:_ROWS_OF_DIFFERENCE_MAX]:
            yield self._field_row(difference.table, field)

    def _description(self, table: TableName, pattern: RowPattern | None) -> str:
        subject = (
            f"{units_of(table)} {'named' if table.unit == 'file' else 'of'} {_name(table)}"
        )
        if pattern is not None:
            varying = {field.path for field in varying_fields(pattern.pattern)}
            fields = [
                (path, value)
                for path, value in leaves(pattern.row.fields)
                if path not in varying
                and not (len(pattern.samples) == 1 and self._variation.is_free(table, path))
            ]
            subject += self._conditions(table, pattern.row, " with ", fields)
        return subject

    def _field_row(self, table: TableName, field: FieldDifference) -> StateRow:
        row, mismatch = field.row, field.mismatch
        subject = _name(table, field_name(mismatch.path))
        if mismatch.is_part:
            subject = f"a part of {subject}"
        if field.before is None:
            subject += f" in a new {table.unit}"
        identity: Iterable[tuple[FieldPath, Tree]] = [
            ((name,), parsed(each)) for name, each in row.key
        ]
        if not row.key or field.before is None:
            identity = (item for item in leaves(row.fields) if item[0] != mismatch.path)
            identity = (
                item for item in identity if not self._variation.is_free(table, item[0])
            )
        subject += self._conditions(table, row, " where ", identity)
        label = label_of(table, row, mismatch.path)

        def text(value: Tree) -> str:
            return value_text(value, label, shows_all=self._shows_all)

        before = ABSENT if field.before is None else text(*field.before)
        actual, expected = text(mismatch.actual), text(mismatch.expected)
        if is_hidden([before]):  # equal placeholders do not show that the values are equal
            actual = "unchanged" if field.before == (mismatch.actual,) else actual
            expected = "unchanged" if field.before == (mismatch.expected,) else expected
        return StateRow(subject=subject, before=before, actual=actual, expected=expected)

    def _conditions(
        self,
        table: TableName,
        row: ChangedRow,
        conjunction: str,
        fields: Iterable[tuple[FieldPath, Tree]],
    ) -> str:
        """Describe a row by some of its fields."""
        conditions = []
        for path, value in sorted(fields, key=_obscurity):
            label = label_of(table, row, path)
            if (
                is_empty(value)
                or isinstance(value, Opaque)
                or value in (table.name, "true", "false")
            ):
                continue
            if self._shows_all or is_public(value, label):
                text = value_text(value, label, shows_all=True)
                conditions.append(f"{field_name(path)}={text}".removeprefix("="))
        del conditions[_CONDITIONS_MAX:]
        while len(conditions) > 1 and len(", ".join(conditions)) > _CONDITIONS_LENGTH_MAX:
            conditions.pop()
        return conjunction + ", ".join(conditions) if conditions else ""


def _obscurity(field: tuple[FieldPath, Tree]) -> tuple[bool, int]:
    """Words describe a row better than numbers, and columns better than deeply nested fields."""
    path, value = field
    return not isinstance(value, str), len(path)


def _name(table: TableName, column: str = "") -> str:
    return short_name(f"{table}.{column}" if column else str(table))
