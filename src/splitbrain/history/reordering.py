"""Finds the possible orders of the events in a file that is not already sorted.

``event_order`` describes the rules, and handles files that are already in order.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from operator import attrgetter

import numpy as np
import numpy.typing as npt

from splitbrain.errors import MalformedFile
from splitbrain.history.file_events import (
    FileEvents,
    Order,
    OrderedEvents,
    in_file_order,
    in_order,
)
from splitbrain.history.op import NEMESIS, Op

Ints = npt.NDArray[np.int64]


def possible_orders(source: FileEvents) -> OrderedEvents:
    """Return the possible orders of the events.

    Raises:
        MalformedFile: the events do not form a valid history, or their order cannot be determined.
    """
    indexes_in_file = (
        map(attrgetter("index"), source.ops) if source.indexes is None else source.indexes
    )
    indexes = _column(source, indexes_in_file, "index")
    times = _column(source, map(attrgetter("time_ns"), source.ops), "time")
    if _are_unique(indexes):
        return _by_index(source, indexes, times)
    first_early = _first_early(times)
    if int(times.min()) >= 0:
        return _by_time(source, times, first_early)
    if first_early is None:
        _reject_unordered(source, indexes)
        return OrderedEvents((Order(in_file_order(source)),), source.notes)
    raise source.malformed(
        first_early,
        "this event has an earlier time than an event above it in the file, and the events "
        f"cannot be sorted by time because {_location(source, int(np.argmin(times)))} has no "
        "time. Put the lines in order, or give every event a time",
    )


def _column(source: FileEvents, numbers: Iterable[int], name: str) -> Ints:
    try:
        return np.fromiter(numbers, np.int64, len(source.ops))
    except OverflowError:
        numbers = [op.time_ns if name == "time" else op.index for op in source.ops]
        position = next(i for i, number in enumerate(numbers) if abs(number) >> 63)
        problem = f"{name} {numbers[position]} does not fit in 64 bits"
        raise source.malformed(position, problem) from None


def _are_unique(indexes: Ints) -> bool:
    """Return whether every event has a unique index."""
    if int(indexes.min()) < 0:
        return False
    return bool(np.all(np.diff(indexes) > 0)) or len(np.unique(indexes)) == len(indexes)


def _first_early(times: Ints) -> int | None:
    """Return the first event that is earlier than its predecessor, ignoring untimed events."""
    timed = np.flatnonzero(times >= 0)
    decreases = np.flatnonzero(np.diff(times[timed]) < 0)
    return int(timed[decreases[0] + 1]) if len(decreases) else None


def _location(source: FileEvents, position: int) -> str:
    line = source.line_at(position)
    return f"operation {position + 1}" if line is None else f"line {line}"


def _reject_unordered(source: FileEvents, indexes: Ints) -> None:
    """Reject concatenated histories that have no times by which to merge them."""
    first_positions: dict[int, int] = {}
    for position, index in enumerate(indexes.tolist()):
        if index >= 0 and index in first_positions:
            raise source.malformed(
                position,
                f"index {index} was already used at "
                f"{_location(source, first_positions[index])}, and the events have no times, "
                "so their order is unknown. If the file combines several histories, check "
                "each one separately. Otherwise, give every event a time",
            )
        first_positions[index] = position


def _by_index(source: FileEvents, indexes: Ints, times: Ints) -> OrderedEvents:
    positions = np.argsort(indexes, kind="stable")
    orders = [Order(in_order(source, positions.tolist()))]
    if _first_early(times[positions]) is not None and int(times.min()) >= 0:
        clients = _Clients(source.ops, positions)
        if not len(clients.set_back_events(times)):  # otherwise the times are unreliable
            orders.append(_order(source, clients, times))
    return OrderedEvents(tuple(orders), source.notes)


def _by_time(source: FileEvents, times: Ints, first_early: int | None) -> OrderedEvents:
    if np.all(np.diff(times) > 0):
        return OrderedEvents((Order(in_file_order(source)),), source.notes)
    notes = source.notes
    if first_early is not None:
        note = (
            f"{source.path}: the events were sorted by time, because "
            f"{_location(source, first_early)} is out of order"
        )
        notes = (*notes, note)
    clients = _Clients(source.ops, np.arange(len(times)))
    set_back = clients.set_back_events(times)
    # The lines are out of order; the clocks were not set back.
    if len(set_back) and not _pairs_up(source):
        clients = _Clients(source.ops, np.argsort(times, kind="stable"))
        set_back = set_back[:0]
    if not len(set_back):
        return OrderedEvents((_order(source, clients, times),), notes)
    clocks = _set_back_text(source, clients, set_back)
    notes = (
        *source.notes,
        f"{source.path}: {clocks}; each client's events were kept in file order",
    )
    if clients.count == 1:  # the lines of a single client are already in order
        return OrderedEvents((Order(in_file_order(source)),), notes)
    orders, untimed = _orders_of_set_back(source, clients, times, set_back)
    return OrderedEvents(orders, notes, clocks, untimed)


# --- clients and their clocks ---------------------------------------------------------------------


class _Clients:
    """The events grouped by client, in order within each client.

    Args:
        positions: the positions of the events, in an order that is correct for each client.

    Attributes:
        positions: the positions of all events, grouped by client.
        is_first: whether each of these is the first event of its client.
        count: the number of clients, not counting the nemesis.
        rank: the rank of each event in the given order.
    """

    def __init__(self, ops: Sequence[Op], positions: Ints) -> None:
        process = np.fromiter(map(attrgetter("process"), ops), np.int64, len(ops))
        self.process = process
        self.positions = positions[np.argsort(process[positions], kind="stable")]
        self.is_first = np.diff(process[self.positions], prepend=NEMESIS - 1) != 0
        self.count = int(self.is_first.sum()) - bool(np.any(process == NEMESIS))
        self.rank = np.empty(len(positions), np.int64)
        self.rank[positions] = np.arange(len(positions))

    def set_back_events(self, times: Ints) -> Ints:
        """Return the events that are earlier than the previous event of the same client."""
        return self.positions[self._steps(times) < 0]

    def _steps(self, times: Ints) -> Ints:
        steps = np.diff(times[self.positions], prepend=0)
        steps[self.is_first | (self.process[self.positions] == NEMESIS)] = 0
        return steps

    def corrected_times(self, times: Ints) -> tuple[Ints, Ints]:
        """Return two versions of ascending times: with clocks correct at the start, or at the end."""
        lag = np.cumsum(np.maximum(-self._steps(times), 0))
        first_rows = np.flatnonzero(self.is_first)
        client = np.cumsum(self.is_first) - 1
        lag_before = np.concatenate(([0], lag))[first_rows][client]
        lag_until_end = lag[np.append(first_rows[1:], len(lag)) - 1][client]
        right_at_start, right_at_end = times.copy(), times.copy()
        right_at_start[self.positions] += lag - lag_before
        right_at_end[self.positions] += lag - lag_until_end
        return right_at_start, right_at_end


def _pairs_up(source: FileEvents) -> bool:
    """Return whether each client's invocations and completions pair up in file order."""
    try:
        in_file_order(source)
    except MalformedFile:
        return False
    return True


def _set_back_text(source: FileEvents, clients: _Clients, set_back: Ints) -> str:
    """Describe the first clock that was set back, and where that happened."""
    position = int(set_back.min())
    op = source.ops[position]
    who = (op.ext or {}).get("process", op.process)
    text = f"the clock of process {who} was set back at {_location(source, position)}"
    count = len(np.unique(clients.process[set_back]))
    return text if count == 1 else f"the clocks of {count} processes were set back: {text}"


def _orders_of_set_back(
    source: FileEvents, clients: _Clients, times: Ints, set_back: Ints
) -> tuple[tuple[Order, Order], Order]:
    """Return the orders for clocks correct before and after the jump, and one that ignores them."""
    is_completion = _are_completions(source, clients.process)
    is_affected = np.isin(clients.process, clients.process[set_back])
    untimed = np.where(
        is_affected, np.where(is_completion == 1, int(times.max()) + 1, -1), times
    )
    right_at_start, right_at_end = (
        _order(source, clients, corrected) for corrected in clients.corrected_times(times)
    )
    return (right_at_start, right_at_end), Order(
        right_at_start.history,
        lambda: in_file_order(source).reordered(np.lexsort((is_completion, untimed))),
    )


# --- events with equal times ----------------------------------------------------------------------


def _order(source: FileEvents, clients: _Clients, times: Ints) -> Order:
    """Sort the events by time, given times that ascend for each client.

    Within one tick, each client's events are numbered so that invocations are even and completions
    are odd, and are sorted by these numbers. If no number exceeds 1, all operations that could have
    overlapped do overlap. Otherwise the file order is used if it agrees with the times, because it
    is probably the true order, as in a log that all clients share.
    """
    is_completion, positions = _are_completions(source, clients.process), clients.positions
    begins_tick = clients.is_first | (np.diff(times[positions], prepend=0) != 0)
    tick_start = np.maximum.accumulate(np.where(begins_tick, np.arange(len(positions)), 0))
    number_in_tick = np.empty(len(positions), np.int64)
    number_in_tick[positions] = (
        np.arange(len(positions)) - tick_start + is_completion[positions][tick_start]
    )
    number_in_tick[clients.process == NEMESIS] = 0
    order = np.lexsort((clients.rank, number_in_tick, times))
    if int(number_in_tick.max()) < 2:
        return Order(in_order(source, order.tolist()))
    file_order = np.argsort(clients.rank)
    if np.all(np.diff(times[file_order]) >= 0):
        order = file_order
    history = in_order(source, order.tolist())
    return Order(
        history, partial(history.reordered, np.lexsort((is_completion[order], times[order])))
    )


def _are_completions(source: FileEvents, process: Ints) -> Ints:
    """Return 1 for each event that is a completion, and 0 for the others."""
    completions = map("invoke".__ne__, map(attrgetter("type"), source.ops))
    is_completion: Ints = np.fromiter(completions, np.int64, len(process))
    is_completion[process == NEMESIS] = 0
    return is_completion
