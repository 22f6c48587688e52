"""Sets the rows of one table in an attempt beside those that it should have. It does no I/O.

A row that has no counterpart is either *surplus* or *absent* in the final state. An unexpected
insertion and an omitted deletion both leave a surplus row. A surplus and an absent row that belong
together are one row with other values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Final, NamedTuple

from splitbrain.sweeps.states.changes import ChangedRow
from splitbrain.sweeps.states.display import field_name
from splitbrain.sweeps.states.matching import RowPattern, closest_pairs, unmatched
from splitbrain.sweeps.states.patterns import Constant, Mismatch, mismatches
from splitbrain.sweeps.states.tables import TableName
from splitbrain.sweeps.states.values import (
    MISSING,
    FieldPath,
    Tree,
    field_at,
    is_empty,
    number_of,
    words_of,
)
from splitbrain.sweeps.states.variation import Variation

_ORIGINS_MAX: Final = 50
"""Among more removed rows without a key, the earlier version of a row is not sought."""
_EARLIEST_TIME: Final = 10**9
"""A larger number may be a Unix time, whose steps can be equal by chance."""
_STEP_DIGITS: Final = 6
_DIGITS: Final = re.compile(r"(\d{1,18})")


class Tolerance(NamedTuple):
    """The differences in IDs that an attempt may have.

    Attributes:
        shifts: the IDs of new rows that gaps in sequences have changed, each with the usual one.
        columns: the table's generated columns, if even its initial rows may have other IDs.
    """

    shifts: Collection[tuple[int, int]] = ()
    columns: Collection[str] = ()


class FieldDifference(NamedTuple):
    """A field of a row that has another value. ``before`` is None for a new row."""

    row: ChangedRow
    mismatch: Mismatch
    before: tuple[Tree] | None


class TablePairing:
    """Compares the changed rows of an attempt with the expected ones.

    Attributes:
        surplus: the rows that the final state should not have.
        absent: those that it is missing.
        fields: the differences within its other rows.
    """

    def __init__(
        self,
        variation: Variation,
        name: TableName,
        rows: Sequence[ChangedRow],
        expected: Sequence[RowPattern],
        tolerance: Tolerance,
    ) -> None:
        self._variation = variation
        self._name = name
        self._tolerance = tolerance
        self._earlier = [row for row in rows if row.sign < 0]
        missing, extra = unmatched(expected, rows)
        own = [RowPattern.of(row) for row in extra]
        self.surplus = _with_sign(own, 1) + _with_sign(missing, -1)
        self.absent = _with_sign(missing, 1) + _with_sign(own, -1)
        self.fields: list[FieldDifference] = []
        for sign in (1, -1):
            self._pair_closest(_has_sign(sign), only_equal=True)
        self._pair_by_key(lambda row: (row.key, row.sign))
        self._pair_by_key(lambda row: row.key)
        self._pair_closest(lambda row: row.sign > 0 and row.before is not None)
        self._pair_closest(lambda row: row.sign > 0 and row.before is None)
        self._pair_closest(lambda row: not row.key)
        updates = {row.key: row for row in rows if row.before is not None}
        for pattern in expected:
            is_proven_update = pattern.row.before is not None and len(pattern.samples) > 1
            if is_proven_update and pattern.row.key in updates:
                self._compare_steps(updates[pattern.row.key], pattern.samples)

    def _compare_steps(self, row: ChangedRow, samples: Sequence[ChangedRow]) -> None:
        """A counter that is never reset has another value in each attempt, but the same step."""
        assert row.before is not None
        variation, name = self._variation, self._name
        differing = {field.mismatch.path for field in self.fields if field.row is row}
        new_ids = {own for own, _ in self._tolerance.shifts}
        for column, value in row.fields.items():
            path = (column,)
            usual_step, *other_steps = {_step_of(sample, column) for sample in samples}
            step, end = _step_of(row, column), number_of(value)
            if step is None or end is None or not usual_step or other_steps:
                continue
            is_counter = end not in new_ids and abs(end) < _EARLIEST_TIME
            is_ignored = variation.is_dismissed(name, path) or variation.is_drifting(name, path)
            if step != usual_step and is_counter and not is_ignored and path not in differing:
                mismatch = Mismatch(path, value, end - step + usual_step)
                self.fields.append(FieldDifference(row, mismatch, (row.before[column],)))

    def _pair_closest(
        self, is_eligible: Callable[[ChangedRow], bool], *, only_equal: bool = False
    ) -> None:
        surplus = [each for each in self.surplus if is_eligible(each.row)]
        absent = [each for each in self.absent if is_eligible(each.row)]
        positions = closest_pairs(
            [each.row.fields for each in surplus], [each.row.fields for each in absent]
        )
        pairs = [(surplus[one], absent[other]) for one, other in positions]
        if only_equal:
            pairs = [pair for pair in pairs if not any(self._mismatches(*pair))]
        self._settle(pairs)

    def _pair_by_key(self, key_of: Callable[[ChangedRow], object]) -> None:
        absent = {key_of(each.row): each for each in self.absent if each.row.key}
        partners = [(each, absent.pop(key_of(each.row), None)) for each in self.surplus]
        self._settle([(surplus, partner) for surplus, partner in partners if partner])

    def _settle(self, pairs: Sequence[tuple[RowPattern, RowPattern]]) -> None:
        paired = {id(each) for pair in pairs for each in pair}
        self.surplus = [each for each in self.surplus if id(each) not in paired]
        self.absent = [each for each in self.absent if id(each) not in paired]
        for actual, expected in pairs:
            if actual.row.sign < 0 and expected.row.sign < 0 and actual.row.key:
                continue  # the row had other values before the test
            before = self._before(actual.row, expected.row)
            for mismatch in self._mismatches(actual, expected):
                earlier = None if before is None else (_part_of(before, mismatch),)
                self.fields.append(FieldDifference(actual.row, mismatch, earlier))

    def _before(self, actual: ChangedRow, expected: ChangedRow) -> Tree:
        """Return the fields of a row before the test, or None if it is new."""
        for row in (actual, expected):
            if row.sign < 0:
                return row.fields
        if actual.key or not 0 < len(self._earlier) <= _ORIGINS_MAX:
            return actual.before
        ((_, position),) = closest_pairs([actual.fields], [row.fields for row in self._earlier])
        return self._earlier[position].fields

    def _mismatches(self, actual: RowPattern, expected: RowPattern) -> Iterator[Mismatch]:
        variation, name = self._variation, self._name
        if name.unit == "call":
            return
        is_omitted_update = actual.row.sign < 0 < expected.row.sign
        pattern = expected.pattern
        if is_omitted_update:  # even a varying value must have changed, if it always did
            pattern = Constant(expected.row.fields)
        for mismatch in mismatches(pattern, actual.row.fields):
            path = mismatch.path
            if is_omitted_update and not _always_differs(actual, expected, path):
                continue
            is_unproven = len(expected.samples) == 1 and (
                is_empty(mismatch.actual) == is_empty(mismatch.expected) or mismatch.is_part
            )
            if (
                variation.is_dismissed(name, path)
                or variation.is_drifting(name, path)
                or (is_unproven and variation.is_free(name, path))
                or path[0] in self._tolerance.columns
            ):
                continue
            if not is_omitted_update and self._is_shifted(actual.row, mismatch):
                variation.after_gaps.add(f"{name}.{field_name(path)}".rstrip("."))
            else:
                yield mismatch

    def _is_shifted(self, row: ChangedRow, mismatch: Mismatch) -> bool:
        """Whether gaps in sequences may explain a difference.

        An update only refers to a new ID. A new row may also have a number with an offset from one,
        or a code of the usual length that encodes it.
        """
        shifts = self._tolerance.shifts
        _, actual, expected, *_ = mismatch
        if not shifts or isinstance(actual, dict | list):
            return False
        is_new = row.before is None and (bool(row.key) or not self._earlier)
        parts, usual_parts = _DIGITS.split(str(actual)), _DIGITS.split(str(expected))
        if parts[::2] != usual_parts[::2]:
            is_text = isinstance(actual, str) and isinstance(expected, str)
            return is_new and is_text and len(str(actual)) == len(str(expected))
        numbers = zip(map(int, parts[1::2]), map(int, usual_parts[1::2]), strict=True)
        pairs = {(one, other) for one, other in numbers if one != other}
        if not is_new:
            return pairs.issubset(shifts)
        gaps = {one - other for one, other in shifts}
        return all(one - other in gaps for one, other in pairs)

    def is_duplicate(self, surplus: RowPattern) -> bool:
        """Whether a new row equals an earlier one, apart from its varying columns."""
        novel = surplus.row.novel_columns
        return novel is not None and all(
            self._variation.is_free(self._name, (column,)) for column in novel
        )


def _step_of(row: ChangedRow, column: str) -> float | None:
    """Return by how much an update has changed a number."""
    start, end = (number_of(each.get(column)) for each in (row.before or {}, row.fields))
    return None if start is None or end is None else round(end - start, _STEP_DIGITS)


def _with_sign(patterns: Sequence[RowPattern], sign: int) -> list[RowPattern]:
    return [pattern for pattern in patterns if pattern.row.sign == sign]


def _has_sign(sign: int) -> Callable[[ChangedRow], bool]:
    return lambda row: row.sign == sign


def _always_differs(one: RowPattern, other: RowPattern, path: FieldPath) -> bool:
    """Whether a field differs between two rows in each of the attempts that have both."""
    pairs = zip(one.samples, other.samples, strict=False)
    values = ((field_at(old.fields, path), field_at(new.fields, path)) for old, new in pairs)
    return all(old != new or old == MISSING for old, new in values)  # a key may be random


def _part_of(fields: Tree, mismatch: Mismatch) -> Tree:
    value = field_at(fields, mismatch.path)
    if mismatch.is_part and mismatch.word is not None and isinstance(value, str):
        words = words_of(value)
        return words[mismatch.word] if mismatch.word < len(words) else value
    return value
