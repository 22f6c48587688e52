"""Puts the events of a file in order.

Other programs number their events from 1, or those of each client from 0; they may write one client's
log after another's.  A history has its events in the order in which they happened, which is

- the order of their indexes, if each event has an index of its own;
- else that of their times;
- else that of the lines.

**Equal times** do not order two clients.  Within one tick of the clock invocations come before
completions, so that operations overlap if they may have overlapped.  That is exact unless a client
ends an operation and begins the next in one tick; for that case see ``Order.overlapping``.

**The events of one client keep their order**, even if its clock was set back.  The clock was then
right either before or after that, so there are two possible orders.  There are also two if indexes and
times contradict each other.  ``OrderedEvents.orders`` has both, so that the checker can judge both.
Events that cannot be ordered are refused.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from operator import attrgetter, le, lt

from splitbrain.history.file_events import FileEvents, Order, OrderedEvents, in_file_order


def order_events(source: FileEvents) -> OrderedEvents:
    """The events in their possible orders.

    Raises:
        MalformedFile: the events are no valid history, or their order is unknown.
    """
    if _are_in_order(source):
        return OrderedEvents((Order(in_file_order(source)),), source.notes)
    # It needs numpy, which takes longer to load than most files take to check.
    from splitbrain.history.reordering import possible_orders

    return possible_orders(source)


def _are_in_order(source: FileEvents) -> bool:
    """Whether indexes and times, as far as there are any, allow no order but that of the file."""
    if not source.ops:
        return True
    times = list(map(attrgetter("time_ns"), source.ops))
    indexes = source.indexes
    if indexes is None:
        indexes = list(map(attrgetter("index"), source.ops))
    untimed = times.count(-1) == len(times)
    if _ascend(indexes, lt):
        return untimed or _ascend(times, le)
    return indexes.count(-1) == len(indexes) and (untimed or _ascend(times, lt))


def _ascend(numbers: Sequence[int], precedes: Callable[[int, int], bool]) -> bool:
    """Whether the numbers ascend, from 0 or more to what fits into 64 bits."""
    ascend = all(map(precedes, numbers, islice(numbers, 1, None)))
    return ascend and numbers[0] >= 0 and numbers[-1] < 1 << 63
