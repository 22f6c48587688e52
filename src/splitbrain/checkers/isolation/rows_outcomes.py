"""Guesses which row transactions with an unknown outcome committed.

None of their values was ever observed, so the only trace of a commit is that a value which it
replaced is absent from later selects. A guess is always verified, so it cannot affect soundness.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations
from typing import Final

from splitbrain.checkers.isolation.rows import Chains, Rows, Select, Write

_SUBSETS_OF_MAX: Final = 4
"""The maximum number of uncertain transactions for which every combination is tried."""


def commit_guesses(data: Rows, chains: Chains) -> Iterator[frozenset[int]]:
    """Yield distinct sets of uncertain transactions, starting with the most likely one."""
    tried: set[frozenset[int]] = set()
    for guess in _guesses(data, chains):
        if guess not in tried:
            tried.add(guess)
            yield guess


def _guesses(data: Rows, chains: Chains) -> Iterator[frozenset[int]]:
    traces = _Traces(data, chains)
    yield traces.likely_commits()
    yield traces.needed_commits()
    yield frozenset()
    if len(data.uncertain) <= _SUBSETS_OF_MAX:
        for size in range(1, len(data.uncertain) + 1):
            yield from map(frozenset, combinations(data.uncertain, size))


class _Traces:
    def __init__(self, data: Rows, chains: Chains) -> None:
        self._data = data
        self._last_writes = {row: line[-1] for row, line in chains.versions.items() if line}
        self._selects: dict[int, list[Select]] = defaultdict(list)
        for select in data.selects:
            self._selects[select.condition.group].append(select)

    def likely_commits(self) -> frozenset[int]:
        """Return the transactions that agree with the last selects of their rows."""
        data = self._data
        values = {row: write.new for row, write in self._last_writes.items()}
        committed = []
        for txn, writes in data.uncertain.items():
            since = data.transactions[txn].invoke
            first_writes = _first_writes(writes)
            new_values = {write.row: write.new for write in writes}
            if not _start_from(first_writes, values):
                continue
            if not any(self._is_missing(write.row, write.old, since) for write in first_writes):
                continue
            is_contradicted = any(
                self._is_missing(row, value, since) and not self._may_leave(row, value)
                for row, value in new_values.items()
            )
            if not is_contradicted:
                committed.append(txn)
                values |= new_values
        return frozenset(committed)

    def needed_commits(self) -> frozenset[int]:
        """Return one transaction for each value that only an uncertain write can have removed.

        With many clients, the last selects often have older snapshots than the writes that they
        overlap, which misleads ``likely_commits``.
        """
        values = {row: write.new for row, write in self._last_writes.items()}
        committed = []
        for txn in sorted(self._data.uncertain, key=self._objections):
            writes = self._data.uncertain[txn]
            first_writes = _first_writes(writes)
            if not _start_from(first_writes, values):
                continue
            if any(self._has_vanished(write) for write in first_writes):
                committed.append(txn)
                values |= {write.row: write.new for write in writes}
        return frozenset(committed)

    def _matching_selects(self, row: int, value: int | None) -> Iterator[tuple[Select, bool]]:
        """Yield the selects that a value matches, last first, and whether the row was absent."""
        for select in reversed(self._selects[self._data.rows[row].group]):
            if select.condition.matches(value):
                yield select, all(number != row for number, _ in select.result)

    def _is_missing(self, row: int, value: int | None, since: int) -> bool:
        for select, is_absent in self._matching_selects(row, value):
            if self._data.transactions[select.txn].end > since:
                return is_absent
        return False

    def _may_leave(self, row: int, value: int | None) -> bool:
        data = self._data
        return any(
            write.old == value and write.txn in data.uncertain
            for write in data.rows[row].writes
        )

    def _has_vanished(self, write: Write) -> bool:
        """Return whether a select missed the value that a write replaces, after it was committed."""
        previous = self._last_writes.get(write.row)
        if previous is None or previous.new != write.old:
            return False
        txns = self._data.transactions
        end = txns[previous.txn].end
        since = end if end >= 0 else txns[write.txn].invoke
        return any(
            is_absent and txns[select.txn].invoke > since
            for select, is_absent in self._matching_selects(write.row, write.old)
        )

    def _objections(self, txn: int) -> int:
        """Count the later selects that did not return a value of an uncertain transaction."""
        txns = self._data.transactions
        return sum(
            txns[select.txn].invoke > txns[txn].invoke
            for write in self._data.uncertain[txn]
            if write.is_final
            for select, _ in self._matching_selects(write.row, write.new)
        )


def _start_from(writes: list[Write], values: dict[int, int | None]) -> bool:
    """Return whether each write replaces the value that its row has in ``values``."""
    return all(write.old == values.get(write.row) for write in writes)


def _first_writes(writes: list[Write]) -> list[Write]:
    """Return the first write of each row."""
    return list({write.row: write for write in reversed(writes)}.values())
