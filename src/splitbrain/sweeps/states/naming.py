"""Learns from the recordings which names of keys and files belong together."""

from __future__ import annotations

import dataclasses
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from splitbrain.sweeps.states.changes import StateChange
from splitbrain.sweeps.states.matching import RowPattern
from splitbrain.sweeps.states.patterns import matches, pattern_of
from splitbrain.sweeps.states.tables import TableName, glob_of

_NUMBER: Final = re.compile(r"\d+")
_PART: Final = re.compile(r"[^\W_]+|\?")


def random_names(recordings: Sequence[StateChange]) -> set[TableName]:
    """Return the masked names that stand for a different name in each recording."""
    occurrences = Counter(name for change in recordings for name in change.tables)
    masks = [
        {
            mask
            for name in change.tables
            if occurrences[name] == 1
            or ("?" in name.name and occurrences[name] < len(recordings))
            for mask in _masks(name)
        }
        for change in recordings
    ]
    return set.intersection(*masks) if len(masks) > 1 else set()


def _masks(name: TableName) -> Iterator[TableName]:
    if name.unit in ("entry", "file", "line", "message"):
        for part in _PART.finditer(name.name):
            yield name._replace(name=f"{name.name[: part.start()]}?{name.name[part.end() :]}")


def with_masked_names(
    change: StateChange, masks: Collection[TableName], stable: Collection[TableName]
) -> StateChange:
    """Merge the tables that a mask stands for, except those with ``stable`` names."""
    masked = dataclasses.replace(change, tables={})
    for name, table in change.tables.items():
        candidates = () if name in stable else _masks(name)
        mask = next((each for each in candidates if each in masks), name)
        if mask != name and table.access:
            access = table.access._replace(target=glob_of(mask.name))
            masked.add(mask, dataclasses.replace(table, access=access))
        else:
            masked.add(mask, table)
    return masked


def without_temporary_files(
    change: StateChange, usual: Mapping[TableName, Sequence[RowPattern]]
) -> tuple[StateChange, set[TableName]]:
    """Remove the new files that only share a mask with the usual ones. Also return their tables."""
    temporary = set()
    for name, table in change.tables.items():
        if name.unit != "file":
            continue
        patterns = [*usual.get(name, ()), *usual.get(name._replace(unit="line"), ())]
        kinds = {tuple(str(row.fields["path"]) for row in each.samples) for each in patterns}
        for row in table.rows:
            path = str(row.fields["path"])
            is_new = row.sign > 0 and row.before is None
            if is_new and kinds and not any(_resembles(path, paths) for paths in kinds):
                temporary.add((name.service, path))
    kept = dataclasses.replace(change, tables=dict(change.tables), sizes=change.sizes.copy())
    names = set()
    for name, table in change.tables.items():
        if not temporary or name.unit not in ("file", "line"):
            continue
        rows = [
            row for row in table.rows if (name.service, row.fields["path"]) not in temporary
        ]
        if removed := len(table.rows) - len(rows):
            kept.tables[name] = dataclasses.replace(
                table, rows=rows, growth=table.growth - removed
            )
            kept.sizes[name] -= removed
            names.add(name)
    return kept, names


def _resembles(path: str, samples: Sequence[str]) -> bool:
    """Whether a path has the stable parts and length of the samples, or differs only in numbers."""
    if _NUMBER.sub("0", path) == _NUMBER.sub("0", samples[0]):
        return True
    lengths = set(map(len, samples))
    return matches(pattern_of(samples), path) and (len(lengths) > 1 or len(path) in lengths)
