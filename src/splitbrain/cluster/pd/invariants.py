"""Invariants of the placement driver. See :mod:`splitbrain.env.coverage`."""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.cluster.pd.state import PdState
from splitbrain.cluster.raft.invariants import GroupInvariants
from splitbrain.env.coverage import Agreement, Condition, Frontier, Succession, watched

RAFT = GroupInvariants("pd-", "the placement driver")
ENTRY = Agreement(
    "different-pd-entries",
    "members of the placement driver apply different entries at index {}",
)
STATE = Agreement(
    "different-pd-states", "members of the placement driver have different states at index {}"
)
TIMESTAMP = Frontier(
    "timestamp-order",
    "the placement driver returns a timestamp below one that it had allocated before the "
    "request arrived",
)
"""Values are (physical, logical)."""
TIMESTAMP_BEYOND_BOUND = Condition(
    "timestamp-beyond-bound",
    "the placement driver returns a timestamp above the upper bound that a majority has saved",
)
STORED_BOUND = Succession(
    "outdated-bound",
    "the placement driver's leader in term {} starts below an earlier leader's upper bound "
    "for timestamps",
)
REPEATED_ID = Condition("repeated-id", "the placement driver allocates id {} twice")


def note_ids(ids: Iterable[int]) -> None:
    """Record that a leader has allocated these ids for a store or an operator."""
    visits = watched()
    if visits is None:
        return
    allocated_ids = visits.shared("allocated ids", set[int])
    for id_ in ids:
        REPEATED_ID.unless(id_ not in allocated_ids, (id_,))
        allocated_ids.add(id_)


def note_state(index: int, state: PdState) -> None:
    """Record a member's state at ``index``, whether it was applied or restored from a snapshot."""
    if watched() is not None:
        STATE.state((index,), hash(state.snapshot()))
