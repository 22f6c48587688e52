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
from itertools import islice
from operator import attrgetter, le, lt

from splitbrain.history.file_events import FileEvents, Order, OrderedEvents, in_file_order


def order_events(source: FileEvents) -> OrderedEvents:
    """Return the possible orders of the events.

    Raises:
        MalformedFile: the events do not form a valid history, or their order cannot be determined.
    """
    if _are_in_order(source):
        return OrderedEvents((Order(in_file_order(source)),), source.notes)
    # Imported lazily, because numpy takes longer to load than most files take to check.
    from splitbrain.history.reordering import possible_orders

    return possible_orders(source)


def _are_in_order(source: FileEvents) -> bool:
    if not source.ops:
        return True
    times = list(map(attrgetter("time_ns"), source.ops))
    indexes = source.indexes
    if indexes is None:
        indexes = list(map(attrgetter("index"), source.ops))
    return is_file_order(indexes, times)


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
