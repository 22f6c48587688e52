"""Invariants of a region's replicas. See :mod:`splitbrain.env.coverage`.

Replicas do not always have identical state at the same index, because each one collects garbage and
destroys ranges independently.

The simulator keeps a reference table of all keys, and applies each write to it as soon as any
replica has applied that write. States are compared at entries that are not writes, such as region
changes and log compactions, or at every entry in a thorough simulation. The first replica to apply
the entry is compared with the table, and the other replicas with the first. A snapshot, split or
merge that loses a key is therefore detected immediately, even if no client reads the key.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.mvcc.service import live_items
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.invariants import GroupInvariants, Member
from splitbrain.cluster.storage.columns import Column, Columns
from splitbrain.cluster.storage.commands import Batch, DataCommand, DeleteRange, execute
from splitbrain.cluster.store.regions import members
from splitbrain.cluster.store.views import RegionView
from splitbrain.env.coverage import Agreement, Condition, Frontier, Mark, watched

RAFT = GroupInvariants("", "region {}")
ACKNOWLEDGED = Frontier(
    "read-below-write",
    "region {} serves a read that misses a previously acknowledged write",
)
LEASE = Frontier(
    "lease-overrun", "region {} serves a lease read after a newer leader has been elected"
)
ENTRY = Agreement(
    "different-entries", "replicas of region {} apply different entries at index {}"
)
RESULT = Agreement(
    "different-results", "region {}: replicas get different results from the entry at index {}"
)
REGION = Agreement(
    "different-regions",
    "replicas of region {} have different metadata at configuration version {}, version {}",
)
"""The compared values include the region's prepared merge, and the regions merged into it."""
OLD_REGION_VERSION = Condition(
    "old-region-version",
    "region {} takes over a range from region {} without having a higher version",
)
READ_WHILE_MERGING = Condition(
    "read-while-merging",
    "region {} serves a read during a merge, although its neighbor may already serve its range",
)
WRITER_VERSION = Frontier(
    "outdated-region",
    "region {} writes to a range that it no longer owns after a split or merge",
)
DIFFERENT_MEMBERS = Condition(
    "different-members",
    "region {}: a replica's Raft membership differs from the region's peers",
)
WRONG_ANSWER = Condition(
    "wrong-answer",
    "region {}: a write is acknowledged although its log entry was overwritten",
)
DENIED = Agreement(
    "denied-write",
    "region {}: a write is reported as failed, but its entry {} of term {} is applied",
)
WRONG_ENTRY_TERM = Condition(
    "wrong-entry-term",
    "region {}: a replica has the wrong term for entry {}, the last entry that it compacted",
)


class Arrival(NamedTuple):
    """The state of a region when a read arrived.

    Attributes:
        request_number: the result of ``Member.on_request``, or 0 if the read does not require a
            confirmed leader.
        acknowledged: the region's last write that had been acknowledged to a client.
    """

    request_number: int
    acknowledged: Mark | None


def arrival(region_id: int, member: Member, *, needs_confirmation: bool) -> Arrival | None:
    """Capture the current state for a read that has just arrived. None outside simulation."""
    if watched() is None:
        return None
    return Arrival(
        member.on_request() if needs_confirmation else 0, ACKNOWLEDGED.reached((region_id,))
    )


def note_read(region_id: int, member: Member, arrival: Arrival | None, applied: int) -> None:
    """Check a read that a replica serves from its state as of index ``applied``."""
    if arrival is not None:
        member.on_response(arrival.request_number)
        ACKNOWLEDGED.rely_since(arrival.acknowledged, (region_id,), applied)


def note_members(raft: Raft, region: Region, nodes: Sequence[str]) -> None:
    """Check that a replica's Raft core has the same members as its changed region."""
    if watched() is not None:
        raft_members = raft.voters, raft.learners, raft.outgoing
        are_equal = list(map(set, raft_members)) == list(map(set, members(region, nodes)))
        DIFFERENT_MEMBERS.unless(are_equal, (region.id,))


def note_range(region_id: int, command: DataCommand) -> None:
    """Check, on first application of a command, that no later region version owns its keys."""
    if watched() is None or isinstance(command, DeleteRange):
        return
    keys = (
        [key for _, key, _ in command.writes] if isinstance(command, Batch) else [command.key]
    )
    for key in keys:
        reached = WRITER_VERSION.reached((key,))
        WRITER_VERSION.rely_since(reached, (region_id,), command.version)
        WRITER_VERSION.reach((key,), command.version)


def note_parts(old_regions: Sequence[Region], new_regions: Iterable[Region]) -> None:
    """Check that a split or merge gives the new regions higher versions than the old ones."""
    for new in new_regions:
        for old in old_regions:
            OLD_REGION_VERSION.unless(new.epoch.version > old.epoch.version, (new.id, old.id))


def note_compaction(region_id: int, index: int, term: int) -> None:
    """Check the term of the last entry that a replica has compacted."""
    stated_entry = ENTRY.stated((region_id, index))
    WRONG_ENTRY_TERM.unless(stated_entry is None or stated_entry[0] == term, (region_id, index))


def note_response(
    region_id: int, notified_waiter: object, term: int, proposed: Iterable[tuple[int, object]]
) -> None:
    """Check that a client receives the result of the entry that it proposed in this term.

    ``proposed`` lists the (term, waiter) of every proposal at the entry's index.
    """
    is_own_write = any(
        waiter is notified_waiter and entry_term == term for entry_term, waiter in proposed
    )
    WRONG_ANSWER.unless(is_own_write, (region_id,))


# -- replica state -----------------------------------------------------------------------------


STATE = Agreement(
    "different-states",
    "region {}: after entry {}, a replica is missing writes or contains unexpected ones",
)


class _Table:
    """The keys of all regions. ``is_partial`` is set once any replica has destroyed a range."""

    __slots__ = ("is_partial", "keys")

    def __init__(self) -> None:
        self.keys = Columns()
        self.is_partial = False


def _table() -> _Table | None:
    """Return the simulation's table, or None outside simulation or if replicas may differ."""
    visits = watched()
    if visits is None:
        return None
    table = visits.shared("all keys", _Table)
    return None if table.is_partial else table


def note_command(view: RegionView, command: DataCommand) -> None:
    """Apply a command to the table when the first replica has applied it."""
    table, region = _table(), view.region
    if table is None or region is None:
        return
    if isinstance(command, DeleteRange) and not command.end:
        command = msgspec.structs.replace(command, end=region.end)
    execute(table.keys, command)


def compare_state(view: RegionView, index: int, *, is_first: bool) -> None:
    """Compare a replica's state at ``index``. ``is_first`` marks the first replica to reach it."""
    table, region, visits = _table(), view.region, watched()
    if table is None or region is None or visits is None or visits.node in visits.damaged:
        return
    safe_point = view.safe_point
    key = region.id, index, safe_point
    merging = view.merging
    if is_first and (merging is None or merging.prepare.index == index):
        # After PrepareMerge, another store may have completed the merge, and the target may have
        # written to this range.
        STATE.state(key, _digest(table.keys, safe_point, region.start, region.end))
    STATE.state(key, _digest(view.state, safe_point))


def _digest(keys: Columns, safe_point: int, start: bytes = b"", end: bytes = b"") -> int:
    """Hash all keys in [start, end), excluding garbage, which replicas collect independently."""
    if safe_point:
        return hash(
            tuple(
                item
                for item in live_items(keys, safe_point)
                if start <= item[1] and (not end or item[1] < end)
            )
        )
    return hash(tuple(pair for column in Column for pair in keys.scan(column, start, end)))


def forget_states() -> None:
    """Stop comparing states, because a replica is deleting a range independently of the others."""
    table = _table()
    if table is not None:
        table.is_partial = True
