"""Some events of a history that is too long for memory, and figures about all of them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from operator import attrgetter
from typing import NamedTuple

import msgspec

from splitbrain.history.history import History, pair_events
from splitbrain.history.op import NEMESIS, Op

Operation = tuple[Op, Op | None]
"""An invocation, and its completion if there is one."""


class Unsplittable(Exception):
    """The history must be checked as a whole. The message gives the reason."""


class Category(NamedTuple):
    """What an overview counts operations by. ``error`` is the code, without the details."""

    phase: str
    node: str | None
    f: str
    outcome: str
    error: str


class Overview(msgspec.Struct, frozen=True, kw_only=True):
    """Figures about all operations of a history.

    Attributes:
        counts: the exact number of operations in each category.
        completions: the exact number of completions, by the start of a time step and by outcome.
        successes: the alternating begin and end times of some of each node's successes, in ns. They
            include the first after each nemesis event, and both ends of every gap over 0.1 s.
        sampled: the invocation indexes of a uniform sample of the operations.
        weight: the number of operations that each sampled one represents.
    """

    counts: Mapping[Category, int]
    completions: Mapping[tuple[int, str], int]
    successes: Mapping[str | None, Sequence[int]]
    sampled: frozenset[int]
    weight: int

    def count(self, **fields: object) -> int:
        """Return the number of operations whose category has these fields."""
        return sum(
            count
            for category, count in self.counts.items()
            if all(getattr(category, name) == value for name, value in fields.items())
        )


class HistoryExcerpt(History):
    """Whole operations of a longer history. They keep their indexes, and may come in any order."""

    __slots__ = ("overview",)

    def __init__(self, ops: Iterable[Op], overview: Overview | None = None) -> None:
        self._ops = tuple(sorted(ops, key=_INDEX))
        indexes = [*map(_INDEX, self._ops), -1]  # the position -1 stays -1
        partners = map(indexes.__getitem__, pair_events(self._ops))
        self._by_index = dict(zip(indexes, self._ops, strict=False))
        self._partner = dict(zip(indexes, partners, strict=False))
        self._whole = None
        self.overview = overview

    def with_ops(self, changed: Mapping[int, Op]) -> History:
        return HistoryExcerpt([changed.get(op.index, op) for op in self], self.overview)


_INDEX = attrgetter("index")


def events_of(operations: Iterable[Operation]) -> list[Op]:
    return [op for operation in operations for op in operation if op is not None]


def overview_of(history: Sequence[Op]) -> Overview | None:
    """Return the figures of the long history that an excerpt stands for, or None if it is whole."""
    return history.overview if isinstance(history, HistoryExcerpt) else None


def operation_count(history: Sequence[Op]) -> int:
    """Return the number of client operations, including those that an excerpt omits."""
    if overview := overview_of(history):
        return overview.count()
    if isinstance(history, History):
        return history.operation_count()
    return sum(op.type == "invoke" and op.process != NEMESIS for op in history)
