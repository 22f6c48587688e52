"""Kept for programs that import from here."""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain._compat.record_invariants import (
    TIME_INVARIANTS,
    InvariantResult,
    invariant_results,
)
from splitbrain.checkers.transactions.invariants import Inspection as Seen
from splitbrain.history.history import History


def invariants(seen: Seen, history: History) -> Iterator[InvariantResult]:
    """I6 to I8."""
    return (entry for entry in invariant_results(seen, history) if entry[0] in TIME_INVARIANTS)
