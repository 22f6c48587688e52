"""Two shortcuts that decide most long register histories without the general search.

Real time leaves few version orders open, so the search is fastest for the strict levels. If a strict
level is violated, its proof shows where the history is unusual. The weaker levels start from there.

**A window can refute a level.** A violation in a subset of the transactions is a violation of the
history, as ``registers_subsets`` explains. Finding none proves nothing.

**Relaxed real time can prove a level.** If transactions are given other intervals, and an order
respects those and explains every read, then that order satisfies the level without real time,
whatever the intervals were. Finding no order proves nothing, but shows which intervals to widen next.
The intervals are adjusted in one window at a time, because a failed search is cheap there. Only a
search of the whole history proves the level.

If neither shortcut decides the level, the general search of ``registers_solve`` runs.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.components import Ints, Mask
from splitbrain.checkers.isolation.graph import PROCESS, REALTIME, RW, Selection, column
from splitbrain.checkers.isolation.registers import INITIAL, OutOfBudget, Registers
from splitbrain.checkers.isolation.registers_solve import (
    Reason,
    contradiction,
    quick_contradiction,
)
from splitbrain.checkers.isolation.registers_subsets import (
    Windows,
    renamed,
    stale_reads,
    subset,
    without_isolated_writes,
)
from splitbrain.checkers.isolation.registers_versions import NEAR_PAIRS

_CLIENT_ORDER: Final = 1
_REAL_TIME: Final = 2
"""Time orders, as defined in ``cycles``."""
_LONG: Final = 500
"""Histories with fewer transactions go directly to the general search."""
_WIDE_MARGINS: Final = 3
"""The margin of a wider window around distant suspects, as a multiple of the usual one."""
_DISTANT_PAIRS: Final = 250_000
"""The number of pairs of chains that are compared around distant suspects."""
_LOOSE_MARGIN: Final = 50
"""The number of transactions on each side of a suspect that ``_Intervals.loosen`` affects."""
_RELAXATIONS_MAX: Final = 5
"""The maximum number of searches of the whole history in relaxed real time."""
_ADJUSTMENTS_MAX: Final = 8
"""How often the search of one window may fail at transactions that were already widened."""
_RELAXING_SECONDS: Final = 5.0
_RELAXING_SECONDS_EACH: Final = 0.001
"""Relaxed real time gets that much CPU time, plus this much for each transaction."""


class Shortcuts:
    """Searches one history at several levels, and reuses what each violation has shown.

    Args:
        times: the approximate time of each transaction.
    """

    def __init__(self, registers: Registers, times: Ints) -> None:
        self._registers = registers
        self._windows = Windows(registers, times)
        self._suspects: Ints = np.zeros(0, np.int64)
        """The transactions that made the latest search fail, if the history is long."""
        self._examined: dict[tuple[bool, int, int], Mask] = {}
        """The transactions near the last suspects that showed no violation, by level and margin."""
        self._session_starts: dict[bool, set[int]] = {False: set(), True: set()}
        """Transactions that cannot follow their client's earlier ones, keyed by ``snapshot``."""

    @cached_property
    def _linked(self) -> Registers:
        return without_isolated_writes(self._registers)

    def _relevant(self, time: int) -> Registers:
        """Return the accesses that can affect the verdict under a time order."""
        return self._registers if time else self._linked

    def contradiction(
        self, snapshot: bool, time: int, budget: Budget, *, may_relax: bool
    ) -> Reason | None:
        """Return the same verdict as ``registers_solve.contradiction``.

        Args:
            may_relax: whether real time orders enough transactions to be worth relaxing.
        """
        count = len(self._registers.transactions)
        reason = self.refute_window(snapshot, time, budget)
        if reason is None and len(self._suspects) and may_relax and time != _REAL_TIME:
            effort = budget.effort(_RELAXING_SECONDS + _RELAXING_SECONDS_EACH * count)
            with suppress(OutOfBudget):
                is_decided, reason = self._relax(snapshot, time, effort)
                if is_decided and reason is None:
                    return None
        starts = self._session_starts[snapshot]
        if not reason:
            reason = self.refute_window(snapshot, time, budget, is_thorough=True)
        if reason is None:
            reason = contradiction(self._relevant(time), snapshot, time, budget, starts=starts)
            if reason is not None and count >= _LONG:
                self._suspects = _suspects(self._registers, reason)
        if reason is not None:
            for cycle in reason:
                starts.update(step.target for step in cycle if step.kind == PROCESS)
        return reason

    def refute_window(
        self, snapshot: bool, time: int, budget: Budget, *, is_thorough: bool = False
    ) -> Reason | None:
        """Look for a violation among the transactions near the suspects.

        Args:
            is_thorough: whether to also try wider windows if the suspects are far apart.
        """
        windows = self._windows
        suspects = self._suspects
        if not len(suspects):
            return None
        is_distant = windows.has_gap(suspects)
        pairs = _DISTANT_PAIRS if is_distant else NEAR_PAIRS
        multiples = (1, _WIDE_MARGINS) if is_distant and is_thorough else (1,)
        for multiple in multiples:
            examined = self._examined.get((snapshot, time, multiple))
            if examined is not None and examined[suspects].all():
                continue
            margin = multiple * windows.margin
            is_kept = windows.bridged(windows.around(suspects, margin))
            part = subset(self._relevant(time), is_kept)
            if reason := quick_contradiction(part, snapshot, time, budget, pairs=pairs):
                return renamed(reason, np.flatnonzero(is_kept))
            self._examined[snapshot, time, multiple] = windows.around(suspects, margin // 2)
        return None

    def _relax(self, snapshot: bool, time: int, budget: Budget) -> tuple[bool, Reason | None]:
        """Search with ever wider intervals. Return whether that decided the level, and the proof."""
        windows = self._windows
        intervals = _Intervals(self._registers, windows, sessions=time == _CLIENT_ORDER)
        intervals.widen_stale_reads(self._relevant(time))
        is_swept = False
        for _ in range(_RELAXATIONS_MAX):
            parts: Iterable[Mask] = [windows.around(self._suspects, windows.margin)]
            # Several stale reads, or a second failure, suggest more failures.
            if intervals.is_widened.any() and not is_swept:
                if reason := quick_contradiction(self._relevant(time), snapshot, time, budget):
                    return True, reason
                parts = windows.consecutive()
                is_swept = True
            intervals.widen(self._suspects)
            if reason := self._adjust(intervals, parts, snapshot, time, budget):
                return True, reason
            relaxed = intervals.applied(self._relevant(time), np.arange(len(windows.rank)))
            reason = contradiction(relaxed, snapshot, _REAL_TIME, budget)
            if reason is None or not _uses_real_time(reason):
                return True, reason
            self._suspects = _suspects(self._registers, reason)
            if reason := self.refute_window(snapshot, time, budget, is_thorough=True):
                return True, reason
        return False, None

    def _adjust(
        self,
        intervals: _Intervals,
        parts: Iterable[Mask],
        snapshot: bool,
        time: int,
        budget: Budget,
    ) -> Reason | None:
        """Widen intervals until each part has an order. Return a violation if one is found."""
        for is_kept in parts:
            part = subset(self._relevant(time), is_kept)
            numbers = np.flatnonzero(is_kept)
            repeats = 0
            while repeats < _ADJUSTMENTS_MAX:
                relaxed = intervals.applied(part, numbers)
                reason = contradiction(relaxed, snapshot, _REAL_TIME, budget)
                if reason is None:
                    break
                if not _uses_real_time(reason):
                    return renamed(reason, numbers)
                self._suspects = numbers[_suspects(part, reason)]
                if intervals.is_widened[self._suspects].any():  # these have failed before
                    repeats += 1
                    reason = self.refute_window(snapshot, time, budget, is_thorough=True)
                    if reason is not None:
                        return reason
                intervals.widen(self._suspects)
            else:
                intervals.loosen(self._suspects)
        return None


def _suspects(registers: Registers, reason: Reason) -> Ints:
    """Return the transactions of a proof, and the writers of the old versions that they read."""
    steps = [step for cycle in reason for step in cycle]
    key_count = len(registers.keys)
    old_reads = [step.source * key_count + step.key for step in steps if step.kind == RW]
    is_old = np.isin(registers.read_by * key_count + registers.read_key, old_reads)
    suspects: Ints = np.union1d([step.source for step in steps], registers.read_from[is_old])
    return np.setdiff1d(suspects, [INITIAL])


def _uses_real_time(reason: Reason) -> bool:
    return any(step.timed or step.kind == REALTIME for cycle in reason for step in cycle)


# --- relaxed real time ------------------------------------------------------------------------


class _Intervals:
    """The intervals of the transactions, which grow after each failed search.

    Args:
        sessions: whether the transactions of each client keep their order.

    Attributes:
        is_widened: whether each transaction's interval was widened individually.
    """

    def __init__(self, registers: Registers, windows: Windows, *, sessions: bool) -> None:
        self._windows = windows
        self._invoke = column(registers.transactions, "invoke")
        self._end = column(registers.transactions, "end")
        count = len(self._end)
        self._process = (
            column(registers.transactions, "process") if sessions else np.arange(count)
        )
        self._earlier, self._later = np.zeros((2, count), np.int64)
        """How far each interval is extended in each direction."""
        self._is_current_reader: Mask = np.ones(count, bool)
        """Whether a transaction is read-only, and must still see everything that preceded it."""
        self._is_current_reader[registers.write_by] = False
        self.is_widened: Mask = np.zeros(count, bool)

    def widen(self, suspects: Ints) -> None:
        """Widen the intervals that made a search fail. The search is fastest if they are few."""
        if self._is_current_reader[suspects].any():  # as if replicas serve the reads
            self._earlier[self._is_current_reader] = self._invoke.max()
            self._is_current_reader[:] = False
        elif self._windows.has_gap(suspects):
            self._extend(self._windows.with_groups(suspects), self._span(suspects))
        else:
            self._extend(suspects, self._span(suspects))

    def widen_stale_reads(self, registers: Registers) -> None:
        """Widen both ends of all stale reads at once, because a search reveals only one.

        ``widen`` has better methods for a single read, a distant one, and read-only transactions.
        """
        reader, writer = stale_reads(registers)
        rank = self._windows.rank
        is_near = rank[reader] - rank[writer] <= _WIDE_MARGINS * self._windows.margin
        pairs = np.column_stack((reader, writer))[is_near & ~self._is_current_reader[reader]]
        if len(pairs) > 1:
            for extension, numbers in (self._earlier, pairs[:, 0]), (self._later, pairs[:, 1]):
                np.maximum.at(extension, numbers, np.ptp(self._invoke[pairs], axis=1))
            self.is_widened[pairs] = True

    def loosen(self, suspects: Ints) -> None:
        """Widen the intervals of all transactions near the suspects, if ``widen`` has not helped."""
        is_near = self._windows.around(suspects, _LOOSE_MARGIN)
        self._extend(np.flatnonzero(is_near), self._span(suspects) + 2 * _LOOSE_MARGIN)

    def _span(self, suspects: Ints) -> int:
        return int(np.ptp(self._invoke[suspects]))

    def _extend(self, numbers: Ints, distance: int) -> None:
        """Extend intervals by a distance, and double any earlier extension."""
        for extension in (self._earlier, self._later):
            extension[numbers] = np.minimum(2 * extension[numbers] + distance, self._end.max())
        self.is_widened[numbers] = True

    def applied(self, part: Registers, numbers: Ints) -> Registers:
        """Return a part of the history with the widened intervals.

        ``add_times`` keeps the order of a client's transactions if their intervals overlap. Starts
        are even and ends are odd, so that two intervals never merely touch.

        Args:
            numbers: the number in the whole history of each transaction of the part.
        """
        invoke, end = self._invoke[numbers], self._end[numbers]
        selection = Selection(
            part.transactions,
            np.arange(len(numbers)),
            invoke=2 * np.maximum(invoke - self._earlier[numbers], 0),
            end=np.where(end < 0, -1, 2 * (end + self._later[numbers]) + 1),
            process=self._process[numbers],
        )
        return msgspec.structs.replace(part, transactions=selection)
