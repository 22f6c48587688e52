"""Invariants of the placement driver's members; see :mod:`splitbrain.env.coverage`."""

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
    "the placement driver gives a timestamp below one that it had given before the request",
)
"""Values are (physical, logical)."""
TIMESTAMP_BEYOND_BOUND = Condition(
    "timestamp-beyond-bound",
    "the placement driver gives a timestamp above the bound that a majority has stored",
)
STORED_BOUND = Succession(
    "outdated-bound",
    "the placement driver's leader of term {} begins below the bound of an earlier one",
)
REPEATED_ID = Condition("repeated-id", "the placement driver gives id {} twice")


def note_ids(ids: Iterable[int]) -> None:
    """A leader allocates these ids, for a store or for one of its operators."""
    visits = watched()
    if visits is None:
        return
    allocated_ids = visits.shared("allocated ids", set[int])
    for id_ in ids:
        REPEATED_ID.unless(id_ not in allocated_ids, (id_,))
        allocated_ids.add(id_)


def note_state(index: int, state: PdState) -> None:
    """A member has this state after the entry at ``index``, applied or from a snapshot."""
    if watched() is not None:
        STATE.state((index,), hash(state.snapshot()))
