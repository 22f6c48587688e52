"""Released functions that return a separate result for each of Percolator's invariants."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from splitbrain.checkers.transactions.invariants import NAMES
from splitbrain.checkers.transactions.invariants import Inspection as Seen
from splitbrain.history.history import History

TIME_INVARIANTS = ("I6", "I7", "I8")


class Breach(msgspec.Struct, frozen=True):
    """An invariant violation, with its key and the operations that are evidence of it."""

    text: str
    key: str | None = None
    ops: tuple[int, ...] = ()


InvariantResult = tuple[str, int, Iterable[Breach]]
"""An invariant's name, the number of items checked, and the violations found."""


class _Breaches(Seen):
    def __init__(self, inspection: Seen) -> None:
        super().__init__(inspection.transactions, inspection.by_record, inspection.replicas)
        self.breaches: dict[str, list[Breach]] = {name: [] for name in NAMES}

    def breach(self, name: str, text: str, key: str | None, *ops: int, kind: str = "") -> None:
        self.breaches[name].append(Breach(text, key, ops))


def invariant_results(seen: Seen, history: History) -> Iterator[InvariantResult]:
    """Check all invariants."""
    inspection = _Breaches(seen)
    inspection.inspect(history)
    return ((name, inspection.checked[name], inspection.breaches[name]) for name in NAMES)


def invariants(seen: Seen) -> Iterator[InvariantResult]:
    """Check invariants I1 to I5 and I9 to I11."""
    return (
        entry
        for entry in invariant_results(seen, History(()))
        if entry[0] not in TIME_INVARIANTS
    )


def time_invariants(seen: Seen, history: History) -> Iterator[InvariantResult]:
    """Check invariants I6 to I8."""
    return (entry for entry in invariant_results(seen, history) if entry[0] in TIME_INVARIANTS)
