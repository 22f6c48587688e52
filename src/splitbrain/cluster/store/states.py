"""An invariant: every replica has the state that results from all writes, splits and merges.

The simulator keeps all keys in one table, and applies each write to it as soon as any replica has
applied it.  States are compared at entries that are not writes, such as those that change a region or
compact its log: the first replica that applies such an entry is compared with the table, the others
with the first.  So a snapshot, split or merge that loses a key is noticed at once, even if nobody reads
it.
"""

from __future__ import annotations

import msgspec

from splitbrain.cluster.mvcc.service import live_items
from splitbrain.cluster.storage.columns import Column, Columns
from splitbrain.cluster.storage.commands import DataCommand, DeleteRange, execute
from splitbrain.cluster.store.views import RegionView
from splitbrain.env.places import Agreement, watched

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
