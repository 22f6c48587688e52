"""Learns from equal attempts without faults what a legitimate change is, and what varies in it.

Each row that all of them have changed becomes a pattern, in which only the differing parts are free.
Other rows, and those that the idle application changes, are *noise*. If noise only updates rows, its
fields are ignored. Otherwise the table is *restless*, and only the test's own rows in it are compared.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from splitbrain.sweeps.states.changes import (
    ChangedRow,
    StateChange,
    TableChange,
    fields_of,
)
from splitbrain.sweeps.states.display import field_name
from splitbrain.sweeps.states.matching import (
    Features,
    RowPattern,
    aligned,
    features_of,
    similarity,
    unmatched,
)
from splitbrain.sweeps.states.patterns import (
    Constant,
    VaryingField,
    mismatches,
    varying_fields,
)
from splitbrain.sweeps.states.tables import TableName
from splitbrain.sweeps.states.values import FieldPath

_NOISE_SAMPLES_MAX: Final = 50
_DIGIT: Final = re.compile(r"\d")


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


class Expectation(NamedTuple):
    """A legitimate change, and one of the attempts that have made it."""

    sample: StateChange
    rows: dict[TableName, list[RowPattern]]


NOTHING: Final = Expectation(StateChange(), {})


class Variation:
    """What can be compared.

    Args:
        groups: each has the changes of attempts that should be equal. The first has the recordings.
        idle: the changes that the application has made by itself.

    Attributes:
        expectations: one for each group.
        once: that of the recordings.
        unread: the services whose data is unknown in some of these attempts.
        after_gaps: the fields whose differences have been attributed to gaps in sequences so far.
    """

    def __init__(
        self,
        groups: Sequence[Sequence[StateChange]],
        idle: Sequence[StateChange],
        dismissals: Dismissals,
    ) -> None:
        self._recordings = groups[0]
        self._dismissals = dismissals
        self._noise: dict[TableName, list[ChangedRow]] = {}
        self._drifting = defaultdict[TableName, set[FieldPath]](set)
        self.after_gaps = set[str]()
        self._varying: dict[TableName, set[VaryingField]] = {}
        self._free: dict[TableName, set[FieldPath]] = {}
        changes = [change for group in groups for change in group]
        self.unread = {service for change in changes for service in change.unread}
        self.expectations = [Expectation(group[0], {}) for group in groups]
        self.once = self.expectations[0]
        for name in {name for change in (*changes, *idle) for name in change.tables}:
            self._learn(name, groups, idle)
        self._stateful = {service for change in groups[0] for service in change.writers}
        self._stateful |= {
            name.service
            for name in self.once.rows
            if name.unit != "call" and self.changes(name)
        }

    def _learn(
        self,
        name: TableName,
        groups: Sequence[Sequence[StateChange]],
        idle: Sequence[StateChange],
    ) -> None:
        noise = [row for change in idle for row in table_of(change, name).rows]
        is_restless = any(table_of(change, name).growth for change in idle)
        for group, expectation in zip(groups, self.expectations, strict=True):
            tables = [table_of(change, name) for change in group]
            is_restless |= len({table.growth for table in tables}) > 1
            expectation.rows[name], others = aligned([table.rows for table in tables])
            noise += others
        updated_keys = {row.key for row in noise if row.before is not None}
        self._drifting[name] = _changed_paths(noise) - self._effects(name)
        noise = [row for row in noise if row.key not in updated_keys]
        if noise or is_restless:
            self._noise[name] = noise
            self._remove_noise(name, noise)
        for pattern in self.once.rows[name]:  # this marks the patterns of ``dismiss`` as used
            for column in pattern.row.fields:
                self.is_dismissed(name, (column,))

    def _remove_noise(self, name: TableName, noise: Sequence[ChangedRow]) -> None:
        """Some noise is in every recording by chance. It differs from other noise only in numbers."""
        kinds = {_kind(row) for row in noise}
        for expectation in self.expectations:
            expectation.rows[name] = [
                pattern
                for pattern in expectation.rows[name]
                if _kind(pattern.row) not in kinds and not any(map(pattern.includes, noise))
            ]
        for expectation in self.expectations[1:]:
            patterns = expectation.rows[name]
            own = self.own_rows(name, [pattern.row for pattern in patterns], self.once)
            expectation.rows[name] = [pattern for pattern in patterns if pattern.row in own]

    def _effects(self, name: TableName) -> set[FieldPath]:
        """Return the fields to which the test always gives the same value, in some row."""
        effects = set()
        for pattern in self._proven(name):
            row = pattern.row
            if row.sign > 0:
                written = (
                    _changed_paths([row]) if row.before else {(each,) for each in row.fields}
                )
                varying = {field.path for field in varying_fields(pattern.pattern)}
                effects |= {path for path in written if not _is_within(path, varying)}
        return effects

    def _proven(self, name: TableName) -> Iterator[RowPattern]:
        """Yield the patterns that have more than one sample."""
        for expectation in self.expectations:
            yield from (
                each for each in expectation.rows.get(name, ()) if len(each.samples) > 1
            )

    @property
    def restless(self) -> list[TableName]:
        return sorted(name for name in self._noise if self.includes(name))

    def is_restless(self, name: TableName) -> bool:
        return name in self._noise

    def is_reset(self, name: TableName) -> bool:
        """Whether several recordings have shown that no rows accumulate from attempt to attempt."""
        sizes = [change.sizes[name] for change in self._recordings]
        return len(sizes) > 1 and len(set(sizes)) == 1

    def includes(self, name: TableName) -> bool:
        """Whether a table is compared at all. Calls count only if a service's work shows in no data."""
        is_redundant = name.unit == "call" and name.service in self._stateful
        return not (
            self._dismissals.includes(name) or is_redundant or name.service in self.unread
        )

    def changes(self, name: TableName) -> bool:
        """Whether the test changes a table, other than in its varying fields."""
        table = table_of(self.once.sample, name)
        if table.is_counted:
            return bool(table.growth) and not self.is_restless(name)
        patterns = self.once.rows.get(name, ())
        added = [pattern for pattern in patterns if pattern.row.sign > 0]
        removed = [each.row._replace(sign=1) for each in patterns if each.row.sign < 0]
        return any(unmatched(added, removed))

    def own_rows(
        self, name: TableName, rows: Sequence[ChangedRow], expected: Expectation
    ) -> list[ChangedRow]:
        """Leave out the rows that are closer to noise than to those that the test changes."""
        if name not in self._noise:
            return list(rows)
        patterns = [*self.once.rows[name], *expected.rows.get(name, ())]
        usual = [features_of(pattern.row.fields) for pattern in patterns]
        noise = [features_of(row.fields) for row in self._noise[name][:_NOISE_SAMPLES_MAX]]

        def is_own(row: ChangedRow) -> bool:
            if any(pattern.includes(row) for pattern in patterns):
                return True
            features = features_of(row.fields)
            return _closeness(features, usual) > _closeness(features, noise)

        keys = {row.key for row in rows if row.key and is_own(row)}
        return [row for row in rows if row.key in keys or (not row.key and is_own(row))]

    def is_dismissed(self, name: TableName, path: FieldPath) -> bool:
        columns = (field_name(path[:length]) for length in range(1, len(path) + 1))
        return any(self._dismissals.includes(name, column) for column in columns if column)

    def is_drifting(self, name: TableName, path: FieldPath) -> bool:
        """Whether noise changes a field."""
        return _is_within(path, self._drifting[name])

    def is_free(self, name: TableName, path: FieldPath) -> bool:
        """Whether a field varies in general, for a row that has no learned pattern."""
        if name not in self._free:
            varying = {
                field.path
                for pattern in self._proven(name)
                for field in varying_fields(pattern.pattern)
                if field.is_whole
            }
            self._free[name] = (varying | self._initially_varying(name)) - self._effects(name)
        return _is_within(path, self._free[name])

    def _initially_varying(self, name: TableName) -> set[FieldPath]:
        """Return the fields to which each start gives other values.

        The samples of a large table may have different rows, so the hashes must also differ.
        """
        tables = (each.beginnings.get(name) for each in self._recordings)
        beginnings = [table for table in tables if table and not table.is_counted]
        if all(table.has_same_rows(beginnings[0]) for table in beginnings):
            return set()
        samples = [
            [ChangedRow(1, fields_of(row)) for row in each.sample] for each in beginnings
        ]
        patterns, _ = aligned(samples)
        return {
            path
            for pattern in patterns
            for path, is_whole, _ in varying_fields(pattern.pattern)
            if is_whole
            and len({each.column_hashes.get(str(path[0])) for each in beginnings}) > 1
        }

    def varying(self, name: TableName) -> set[VaryingField]:
        """Return the fields of a table that are not compared in full."""
        if name not in self._varying:
            paths = self._drifting[name] | self._initially_varying(name)
            self._varying[name] = set(map(VaryingField, paths))
            for pattern in self._proven(name):
                self._varying[name].update(varying_fields(pattern.pattern))
        return self._varying[name]


def table_of(change: StateChange, name: TableName) -> TableChange:
    return change.tables.get(name) or TableChange()


def _changed_paths(rows: Iterable[ChangedRow]) -> set[FieldPath]:
    """Return the fields that the updates among these rows have changed."""
    return {
        mismatch.path
        for row in rows
        if row.before is not None
        for mismatch in mismatches(Constant(row.before), row.fields)
    }


def _is_within(path: FieldPath, fields: set[FieldPath]) -> bool:
    return any(path[:length] in fields for length in range(1, len(path) + 1))


def _kind(row: ChangedRow) -> Features:
    """Return the words of a row that have no digit. A request has only a digest of those."""
    return frozenset(
        (path, part)
        for path, part in features_of(row.fields)
        if not (
            isinstance(part, int | float) or (isinstance(part, str) and _DIGIT.search(part))
        )
    )


def _closeness(features: Features, samples: Sequence[Features]) -> float:
    return max((similarity(features, sample) for sample in samples), default=0.0)
