"""Finds the rows that correspond to each other in different attempts, whose keys may differ."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from splitbrain.sweeps.states.changes import ChangedRow
from splitbrain.sweeps.states.patterns import (
    Constant,
    Fields,
    Pattern,
    matches,
    pattern_of,
    varying_fields,
)
from splitbrain.sweeps.states.values import FieldPath, Tree, leaves, words_of

_PAIRS_MAX: Final = 10_000
"""If there are more possible pairs of dissimilar rows, they are paired in their order."""

Features = frozenset[tuple[FieldPath, object]]


class RowPattern(NamedTuple):
    """The same row in each of several equal attempts, and what these samples have in common."""

    samples: Sequence[ChangedRow]
    pattern: Pattern

    @classmethod
    def of(cls, *samples: ChangedRow) -> RowPattern:
        return cls(samples, pattern_of([sample.fields for sample in samples]))

    @property
    def row(self) -> ChangedRow:
        return self.samples[0]

    def includes(self, row: ChangedRow) -> bool:
        return row.sign == self.row.sign and matches(self.pattern, row.fields)


def features_of(fields: Tree) -> Features:
    features = set[tuple[FieldPath, object]]()
    for path, leaf in leaves(fields):
        parts = words_of(leaf) if isinstance(leaf, str) else [leaf]
        features.update((path, part) for part in parts)
    return frozenset(features)


def similarity(one: Features, other: Features) -> float:
    return len(one & other) / (len(one | other) or 1)


def closest_pairs(left: Sequence[Tree], right: Sequence[Tree]) -> list[tuple[int, int]]:
    """Pair as many rows as possible, the most similar ones first. Return their positions.

    >>> closest_pairs(["tea 17", "milk 23"], ["eggs 5", "milk 31", "tea 29"])
    [(0, 2), (1, 1)]
    """
    ones, others = list(map(features_of, left)), list(map(features_of, right))
    shared = frozenset().union(*ones) & frozenset().union(*others)
    waiting = defaultdict[Features, deque[int]](deque)
    for position, features in enumerate(others):
        waiting[features & shared].append(position)
    partners = {}
    for position, features in enumerate(ones):
        if equals := waiting[features & shared]:
            partners[position] = equals.popleft()
    lefts = [position for position in range(len(ones)) if position not in partners]
    rights = sorted(position for equals in waiting.values() for position in equals)
    if len(lefts) * len(rights) > _PAIRS_MAX:
        candidates = list(zip(lefts, rights, strict=False))
    else:
        candidates = [(one, other) for one in lefts for other in rights]
        candidates.sort(key=lambda pair: -similarity(ones[pair[0]], others[pair[1]]))
    taken = set()
    for one, other in candidates:
        if one not in partners and other not in taken:
            partners[one] = other
            taken.add(other)
    return sorted(partners.items())


def aligned(
    attempts: Sequence[Sequence[ChangedRow]],
) -> tuple[list[RowPattern], list[ChangedRow]]:
    """Return the rows that all of these attempts have changed, and the remaining ones."""
    patterns = []
    others = []
    for sign in (-1, 1):
        first, *later = ([row for row in rows if row.sign == sign] for rows in attempts)
        series = [[row] for row in first]
        for rows in later:
            latest = [samples[-1].fields for samples in series]
            partners = dict(closest_pairs(latest, [row.fields for row in rows]))
            taken = set(partners.values())
            others += [row for position, row in enumerate(rows) if position not in taken]
            continued = []
            for position, samples in enumerate(series):
                if position in partners:
                    continued.append([*samples, rows[partners[position]]])
                else:
                    others += samples
            series = continued
        patterns += [RowPattern.of(*samples) for samples in series]
    return patterns, others


def unmatched(
    patterns: Sequence[RowPattern], rows: Sequence[ChangedRow]
) -> tuple[list[RowPattern], list[ChangedRow]]:
    """Match each pattern with a different row, and return the patterns and rows that remain."""
    remaining = dict(enumerate(rows))
    indexes: dict[tuple[str, ...], dict[tuple[object, ...], list[int]]] = {}
    missing = []
    for pattern in sorted(patterns, key=_freedom):
        columns = _constant_columns(pattern.pattern)
        if columns not in indexes:
            indexes[columns] = defaultdict(list)
            for position, row in remaining.items():
                indexes[columns][_index_key(row, columns)].append(position)
        for position in indexes[columns][_index_key(pattern.row, columns)]:
            if position in remaining and pattern.includes(remaining[position]):
                del remaining[position]
                break
        else:
            missing.append(pattern)
    return missing, list(remaining.values())


def _freedom(pattern: RowPattern) -> int:
    """A strict pattern must choose first, because a loose one could take its row."""
    return sum(1 + field.is_whole for field in varying_fields(pattern.pattern))


def _constant_columns(pattern: Pattern) -> tuple[str, ...]:
    """Lists and objects cannot be indexed."""
    columns: dict[str, Tree] = {}
    if isinstance(pattern, Fields):
        common = pattern.common.items()
        columns = {name: each.sample for name, each in common if isinstance(each, Constant)}
    elif isinstance(pattern.sample, dict):
        columns = pattern.sample
    return tuple(name for name, value in columns.items() if not isinstance(value, list | dict))


def _index_key(row: ChangedRow, columns: Sequence[str]) -> tuple[object, ...]:
    values = (row.fields.get(column) for column in columns)
    return row.sign, *(None if isinstance(value, list | dict) else value for value in values)
