"""Sorts the events of a file into the order in which they happened.

Other programs may number their events from 1, number each client's events from 0, or concatenate
the logs of several clients. The order is determined by the first of these that is available:

- the indexes, if every event has a unique index
- the times
- the order of the lines

**Equal times** do not order the events of different clients. Within one clock tick, invocations are
placed before completions, so that operations overlap whenever they could have. This is exact unless
a client ends one operation and begins the next in the same tick. See ``Order.overlapping`` for that
case.

**The events of one client keep their order**, even if its clock was set back. The clock was then
correct either before or after the jump, which gives two possible orders. There are also two if the
indexes and times contradict each other. ``OrderedEvents.orders`` contains both, so that both can be
checked. Events that cannot be ordered are rejected.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from operator import le, lt

from splitbrain.history.file_events import FileEvents, Order, OrderedEvents, in_file_order
from splitbrain.history.history import Mispaired, pair_events, paired


def order_events(source: FileEvents) -> OrderedEvents:
    """Return the possible orders of the events.

    Raises:
        MalformedFile: the events do not form a valid history, or their order cannot be determined.
    """
    if _is_numbered_and_sorted(source):
        with suppress(Mispaired):  # reported below, with its line
            ops = tuple(source.ops)
            return OrderedEvents((Order(paired(ops, pair_events(ops))),), source.notes)
    if _are_in_order(source):
        return OrderedEvents((Order(in_file_order(source)),), source.notes)
    # Imported lazily, because numpy takes longer to load than most files take to check.
    from splitbrain.history.reordering import possible_orders

    return possible_orders(source)


def _is_numbered_and_sorted(source: FileEvents) -> bool:
    """Recognize the usual file in one pass: indexes are positions, and times never decrease."""
    ops, last_ns = source.ops, -1
    for position, op in enumerate(ops):
        if op.index != position or op.time_ns < last_ns:
            return False
        last_ns = op.time_ns
    return source.indexes is None and (
        last_ns == -1 or (ops[0].time_ns >= 0 and last_ns < 1 << 63)
    )


def _are_in_order(source: FileEvents) -> bool:
    times = [op.time_ns for op in source.ops]
    return not times or is_file_order(source.indexes or [op.index for op in source.ops], times)


def is_file_order(indexes: Sequence[int], times: Sequence[int]) -> bool:
    """Return whether any indexes and times are consistent only with the file order."""
    untimed = times.count(-1) == len(times)
    if _ascend(indexes, lt):
        return untimed or _ascend(times, le)
    return indexes.count(-1) == len(indexes) and (untimed or _ascend(times, lt))


def _ascend(numbers: Sequence[int], precedes: Callable[[int, int], bool]) -> bool:
    """Return whether the numbers are ascending, non-negative and fit in 64 bits."""
    ascend = all(map(precedes, numbers, islice(numbers, 1, None)))
    return ascend and numbers[0] >= 0 and numbers[-1] < 1 << 63
