"""Selects small parts of a register history in which a violation is likely.

Take any subset of the committed transactions, and drop the reads whose writer is outside it. An order
that explains the whole history also explains the subset, because removing transactions puts no write
between a remaining read and its writer. A violation in the subset is therefore a violation of the
history, however the subset was selected. Finding none proves nothing.

A read of a very old value conflicts with transactions near its writer and near its reader. Those in
between matter only because their reads force the first group to precede the second. A *bridge*
preserves most of that order with a few paths of reads, which all pass through one transaction.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterator
from functools import cached_property
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.components import Ints, Mask, rows, sorting
from splitbrain.checkers.isolation.graph import Selection, column
from splitbrain.checkers.isolation.registers import INITIAL, Registers
from splitbrain.checkers.isolation.registers_solve import Reason

_SPANS: Final = 6
"""A window's margin is this multiple of the median distance between a write and its reader."""
_MARGIN_MIN: Final = 100
_STEP: Final = 1_200
"""The number of transactions between the starts of two consecutive windows."""
_STEPS_MAX: Final = 100
_GROUP_MAX: Final = 40
"""The maximum size of a group of transactions that could move to another time together."""


class Windows:
    """Selects the transactions around given ones.

    Args:
        times: the approximate time of each transaction.

    Attributes:
        rank: the position of each transaction in the order of those times.
    """

    def __init__(self, registers: Registers, times: Ints) -> None:
        count = len(registers.transactions)
        self.rank: Ints = np.empty(count, np.int64)
        self.rank[sorting(times[:count])] = np.arange(count)
        has_writer = registers.read_from != INITIAL
        self._writer = registers.read_from[has_writer]
        self._reader = registers.read_by[has_writer]

    @cached_property
    def _distances(self) -> Ints:
        """The distance between the writer and the reader of each read."""
        distances: Ints = np.abs(self.rank[self._reader] - self.rank[self._writer])
        return distances

    @cached_property
    def margin(self) -> int:
        """The distance within which transactions usually constrain each other."""
        distance = int(np.median(self._distances)) if len(self._distances) else 0
        return max(_MARGIN_MIN, _SPANS * distance)

    def consecutive(self) -> Iterator[Mask]:
        """Yield overlapping windows that cover the history."""
        step = max(_STEP, 3 * self.margin, len(self.rank) // _STEPS_MAX)
        for start in range(0, len(self.rank), step):
            yield (self.rank >= start - self.margin) & (self.rank < start + step)

    def has_gap(self, suspects: Ints) -> bool:
        """Return whether the suspects are too far apart for their windows to touch."""
        return bool((np.diff(np.sort(self.rank[suspects])) > 2 * self.margin + 1).any())

    def with_groups(self, suspects: Ints) -> Ints:
        """Add the transactions that short reads connect to a suspect, unless there are many."""
        members = set(suspects.tolist())
        for suspect in suspects.tolist():
            group = self._partners.search([suspect], _GROUP_MAX)
            if len(group) <= _GROUP_MAX:
                members.update(group)
        return np.array(sorted(members), np.int64)

    def around(self, suspects: Ints, margin: int) -> Mask:
        """Mark the transactions that are at most ``margin`` positions away from a suspect."""
        ranks = np.sort(self.rank[suspects])
        first = np.searchsorted(ranks, self.rank - margin)
        is_near: Mask = first < np.searchsorted(ranks, self.rank + margin, side="right")
        return is_near

    def bridged(self, is_kept: Mask) -> Mask:
        """Add a bridge over the longest gap between the marked transactions."""
        ranks = np.sort(self.rank[is_kept])
        gaps = np.diff(ranks)
        if gaps.max(initial=1) == 1:
            return is_kept
        longest = gaps.argmax()
        low, high = ranks[longest], ranks[longest + 1]
        earlier = np.flatnonzero(is_kept & (self.rank <= low)).tolist()
        later = np.flatnonzero(is_kept & (self.rank >= high)).tolist()
        readers, writers = self._neighbors
        between = readers.search(earlier).keys() & writers.search(later).keys()
        if not between:
            return is_kept
        candidates = np.array(sorted(between))
        middle = (low + high) // 2
        pivot = int(candidates[np.abs(self.rank[candidates] - middle).argmin()])
        is_kept = is_kept.copy()
        is_kept[writers.paths(pivot, earlier)] = True
        is_kept[readers.paths(pivot, later)] = True
        return is_kept

    @cached_property
    def _neighbors(self) -> tuple[_Neighbors, _Neighbors]:
        """The readers of each transaction's writes, and the writers of its reads."""
        count = len(self.rank)
        writer = self._writer
        reader = self._reader
        return _Neighbors(count, writer, reader), _Neighbors(count, reader, writer)

    @cached_property
    def _partners(self) -> _Neighbors:
        """The readers and writers of each transaction, except the distant ones."""
        is_short = self._distances <= 2 * self.margin
        writer, reader = self._writer[is_short], self._reader[is_short]
        return _Neighbors(len(self.rank), np.append(writer, reader), np.append(reader, writer))


class _Neighbors:
    """A directed graph for breadth-first searches."""

    def __init__(self, size: int, source: Ints, target: Ints) -> None:
        self._begins, order = rows(size, source)
        self._targets: list[int] = target[order].tolist()

    def search(self, starts: list[int], limit: int = sys.maxsize) -> dict[int, int]:
        """Return the predecessor of each vertex that can be reached. A start is its own.

        The search stops when it has reached more than ``limit`` vertices.
        """
        previous = {start: start for start in starts}
        queue = deque(starts)
        while queue and len(previous) <= limit:
            vertex = queue.popleft()
            for target in self._targets[self._begins[vertex] : self._begins[vertex + 1]]:
                if target not in previous:
                    previous[target] = vertex
                    queue.append(target)
        return previous

    def paths(self, start: int, goals: list[int]) -> list[int]:
        """Return the vertices on a shortest path to each goal that can be reached."""
        previous = self.search([start])
        vertices = []
        for goal in goals:
            vertex = goal
            while vertex in previous:
                vertices.append(vertex)
                vertex = previous.pop(vertex)
        return vertices


def subset(registers: Registers, is_kept: Mask) -> Registers:
    """Return the marked transactions, renumbered, without their reads from other transactions."""
    number = np.append(np.cumsum(is_kept) - 1, INITIAL)
    transactions = Selection(registers.transactions, np.flatnonzero(is_kept))
    is_kept = np.append(is_kept, True)  # the last entry belongs to INITIAL
    reads = is_kept[registers.read_by] & is_kept[registers.read_from]
    writes = is_kept[registers.write_by]
    pairs = is_kept[registers.older] & is_kept[registers.newer]
    return msgspec.structs.replace(
        registers,
        transactions=transactions,
        read_by=number[registers.read_by[reads]],
        read_key=registers.read_key[reads],
        read_from=number[registers.read_from[reads]],
        read_first=registers.read_first[reads],
        write_by=number[registers.write_by[writes]],
        write_key=registers.write_key[writes],
        older=number[registers.older[pairs]],
        newer=number[registers.newer[pairs]],
        ordered=registers.ordered[pairs],
    )


def stale_reads(registers: Registers) -> tuple[Ints, Ints]:
    """Return the readers and writers between which another write of the key began and ended."""
    invoke, end = (column(registers.transactions, name) for name in ("invoke", "end"))
    stride = max(invoke.max(initial=0), end.max(initial=0)) + 2
    end = np.where(end < 0, stride - 1, end)
    # A code combines a key and a time, so that one sorted array serves all keys.
    begins, ends = (
        registers.write_key * stride + at[registers.write_by] for at in (invoke, end)
    )
    order = sorting(begins)
    first_end = np.minimum.accumulate(np.append(ends[order], sys.maxsize)[::-1])[::-1]
    reader, writer, key = registers.read_by, registers.read_from, registers.read_key
    following = np.searchsorted(begins[order], key * stride + end[writer])
    is_stale = (writer != INITIAL) & (first_end[following] < key * stride + invoke[reader])
    return reader[is_stale], writer[is_stale]


def without_isolated_writes(registers: Registers) -> Registers:
    """Drop the writes of the transactions that neither read nor were read.

    Unless time constrains them, these can run after all others, so they cannot change the verdict.
    """
    is_linked: Mask = np.zeros(len(registers.transactions) + 1, bool)  # the last is INITIAL
    for numbers in registers.read_by, registers.read_from, registers.older, registers.newer:
        is_linked[numbers] = True
    kept = is_linked[registers.write_by]
    return msgspec.structs.replace(
        registers, write_by=registers.write_by[kept], write_key=registers.write_key[kept]
    )


def renamed(reason: Reason, numbers: Ints) -> Reason:
    """Map the transactions of a subset's proof back to their numbers in the whole history."""
    old: list[int] = [*numbers.tolist(), INITIAL]
    return tuple(
        tuple(
            msgspec.structs.replace(
                step,
                source=old[step.source],
                target=old[step.target],
                order=(old[step.order[0]], old[step.order[1]]),
            )
            for step in cycle
        )
        for cycle in reason
    )
