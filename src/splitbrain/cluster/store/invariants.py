"""Invariants of a region's replicas; see :mod:`splitbrain.env.coverage`.

Replicas need not have the same state at the same index, because each one collects garbage and deletes
ranges independently.

The simulator keeps all keys in one table, and applies each write to it as soon as any replica has
applied it.  States are compared at entries that are not writes, such as those that change a region or
compact its log: the first replica that applies such an entry is compared with the table, the others
with the first.  So a snapshot, split or merge that loses a key is noticed at once, even if no client
reads it.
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
    "region {} serves a read without a write that was acknowledged before it",
)
LEASE = Frontier("lease-overrun", "region {} is read on a lease that a newer leader has ended")
ENTRY = Agreement(
    "different-entries", "replicas of region {} apply different entries at index {}"
)
RESULT = Agreement(
    "different-results", "region {}: the entry at index {} has different results"
)
REGION = Agreement(
    "different-regions",
    "region {} has two descriptions with configuration version {}, version {}",
)
"""Values include the merge for which the region is prepared, and the regions merged into it."""
OLD_REGION_VERSION = Condition(
    "old-region-version",
    "region {} takes over a range without a later version than region {} had, which held it before",
)
READ_WHILE_MERGING = Condition(
    "read-while-merging",
    "region {} answers a read, though its neighbour may already serve its range",
)
WRITER_VERSION = Frontier(
    "outdated-region",
    "region {} writes to a range that it has given away by a split or a merge",
)
DIFFERENT_MEMBERS = Condition(
    "different-members",
    "region {}: a replica counts on other voters or learners than the region has",
)
WRONG_ANSWER = Condition(
    "wrong-answer",
    "region {}: a client is told that its write has succeeded, which was overwritten",
)
DENIED = Agreement(
    "denied-write",
    "region {}: a client is told that its write had no effect, but entry {} of term {} is applied",
)
WRONG_ENTRY_TERM = Condition(
    "wrong-entry-term",
    "region {}: a replica remembers a wrong term for entry {}, the last before its log",
)


class Arrival(NamedTuple):
    """What had happened when a read arrived.

    Attributes:
        request_number: see ``Member.on_request``; 0: the read needs no confirmation of the leader.
        acknowledged: the last write of the region that was acknowledged to a client.
    """

    request_number: int
    acknowledged: Mark | None


def arrival(region_id: int, member: Member, *, needs_confirmation: bool) -> Arrival | None:
    """What has happened when a read arrives, which is now; None outside simulation."""
    if watched() is None:
        return None
    return Arrival(
        member.on_request() if needs_confirmation else 0, ACKNOWLEDGED.reached((region_id,))
    )


def note_read(region_id: int, member: Member, arrival: Arrival | None, applied: int) -> None:
    """A replica answers a read from its state as of the index ``applied``."""
    if arrival is not None:
        member.on_answer(arrival.request_number)
        ACKNOWLEDGED.rely_since(arrival.acknowledged, (region_id,), applied)


def note_members(raft: Raft, region: Region, nodes: Sequence[str]) -> None:
    """A replica's region has changed: its Raft core must have the same members."""
    if watched() is not None:
        raft_members = raft.voters, raft.learners, raft.outgoing
        are_equal = list(map(set, raft_members)) == list(map(set, members(region, nodes)))
        DIFFERENT_MEMBERS.unless(are_equal, (region.id,))


def note_range(region_id: int, command: DataCommand) -> None:
    """A replica is the first that applies a command: no later region version may have had its keys."""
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
    """A split or merge changes the ranges of regions: the new descriptions need later versions."""
    for new in new_regions:
        for old in old_regions:
            OLD_REGION_VERSION.unless(new.epoch.version > old.epoch.version, (new.id, old.id))


def note_compaction(region_id: int, index: int, term: int) -> None:
    """A replica's log now begins after this entry."""
    stated_entry = ENTRY.stated((region_id, index))
    WRONG_ENTRY_TERM.unless(stated_entry is None or stated_entry[0] == term, (region_id, index))


def note_answer(
    region_id: int, answered_waiter: object, term: int, proposed: Iterable[tuple[int, object]]
) -> None:
    """A client gets the result of an entry of this term.

    ``proposed``: the clients that wait for an entry at its index, each with the entry's term.
    """
    is_own_write = any(
        waiter is answered_waiter and entry_term == term for entry_term, waiter in proposed
    )
    WRONG_ANSWER.unless(is_own_write, (region_id,))


# -- the state of replicas ---------------------------------------------------------------------


STATE = Agreement(
    "different-states",
    "region {}: after entry {} a replica lacks writes, or has others than were made",
)


class _Table:
    """The keys of all regions; ``is_partial``: some replicas have dropped ranges, others not yet."""

    __slots__ = ("is_partial", "keys")

    def __init__(self) -> None:
        self.keys = Columns()
        self.is_partial = False


def _table() -> _Table | None:
    """The table of the current simulation; None outside simulation, and when replicas may differ."""
    visits = watched()
    if visits is None:
        return None
    table = visits.shared("all keys", _Table)
    return None if table.is_partial else table


def note_command(view: RegionView, command: DataCommand) -> None:
    """Apply a command to the table, as a replica is the first that has applied it."""
    table, region = _table(), view.region
    if table is None or region is None:
        return
    if isinstance(command, DeleteRange) and not command.end:
        command = msgspec.structs.replace(command, end=region.end)
    execute(table.keys, command)


def compare_state(view: RegionView, index: int, *, is_first: bool) -> None:
    """Compare a replica that has applied everything up to ``index``; ``is_first``: as the first."""
    table, region, visits = _table(), view.region, watched()
    if table is None or region is None or visits is None or visits.node in visits.damaged:
        return
    safe_point = view.safe_point
    key = region.id, index, safe_point
    merging = view.merging
    if is_first and (merging is None or merging.prepare.index == index):
        # Later, it may have been merged on another store, and the target may have written to its range.
        STATE.state(key, _digest(table.keys, safe_point, region.start, region.end))
    STATE.state(key, _digest(view.state, safe_point))


def _digest(keys: Columns, safe_point: int, start: bytes = b"", end: bytes = b"") -> int:
    """A hash of all keys in [start, end) without garbage, which each replica collects by itself."""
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
    """Stop comparing: a replica deletes a range without the others."""
    table = _table()
    if table is not None:
        table.is_partial = True
