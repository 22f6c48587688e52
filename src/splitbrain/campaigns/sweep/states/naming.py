"""Finds the names of keys and files that are random, although they look like words."""

from __future__ import annotations

import dataclasses
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from splitbrain.campaigns.sweep.states.changes import StateChange
from splitbrain.campaigns.sweep.states.tables import TableName, glob_of

_PART: Final = re.compile(r"[^\W_]+|\?")


def random_names(recordings: Sequence[StateChange]) -> set[TableName]:
    """Return the masked names for which each recording has a name of its own."""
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
