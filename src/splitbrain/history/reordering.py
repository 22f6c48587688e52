"""Finds the possible orders of events, for files that do not have them in order.

``event_order`` has the rules, and reads the files that are in order already.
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
    """The events in their possible orders.

    Raises:
        MalformedFile: the events are no valid history, or their order is unknown.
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
        _refuse_unordered(source, indexes)
        return OrderedEvents((Order(in_file_order(source)),), source.notes)
    raise source.malformed(
        first_early,
        "its time is earlier than that of a previous line, but "
        f"{_location(source, int(np.argmin(times)))} has no time: put the lines in order, or give each "
        "its time",
    )


def _column(source: FileEvents, numbers: Iterable[int], name: str) -> Ints:
    try:
        return np.fromiter(numbers, np.int64, len(source.ops))
    except OverflowError:
        numbers = [op.time_ns if name == "time" else op.index for op in source.ops]
        position = next(i for i, number in enumerate(numbers) if abs(number) >> 63)
        problem = f"{name} {numbers[position]} needs more than 64 bits"
        raise source.malformed(position, problem) from None


def _are_unique(indexes: Ints) -> bool:
    """Whether each event has an index of its own."""
    if int(indexes.min()) < 0:
        return False
    return bool(np.all(np.diff(indexes) > 0)) or len(np.unique(indexes)) == len(indexes)


def _first_early(times: Ints) -> int | None:
    """The first event that is earlier than one before it; events without a time are ignored."""
    timed = np.flatnonzero(times >= 0)
    decreases = np.flatnonzero(np.diff(times[timed]) < 0)
    return int(timed[decreases[0] + 1]) if len(decreases) else None


def _location(source: FileEvents, position: int) -> str:
    line = source.line_at(position)
    return f"operation {position + 1}" if line is None else f"line {line}"


def _refuse_unordered(source: FileEvents, indexes: Ints) -> None:
    """Refuse several histories one after another, if no times say how to merge them."""
    first_positions: dict[int, int] = {}
    for position, index in enumerate(indexes.tolist()):
        if index >= 0 and index in first_positions:
            raise source.malformed(
                position,
                f"index {index} occurs twice (first: {_location(source, first_positions[index])}), and "
                "there are no times to order the events: check the histories one by one, or give each "
                "event a time",
            )
        first_positions[index] = position


def _by_index(source: FileEvents, indexes: Ints, times: Ints) -> OrderedEvents:
    positions = np.argsort(indexes, kind="stable")
    orders = [Order(in_order(source, positions.tolist()))]
    if _first_early(times[positions]) is not None and int(times.min()) >= 0:
        clients = _Clients(source.ops, positions)
        if not len(clients.set_back_events(times)):  # else the times are wrong
            orders.append(_order(source, clients, times))
    return OrderedEvents(tuple(orders), source.notes)


def _by_time(source: FileEvents, times: Ints, first_early: int | None) -> OrderedEvents:
    if np.all(np.diff(times) > 0):
        return OrderedEvents((Order(in_file_order(source)),), source.notes)
    notes = source.notes
    if first_early is not None:
        note = (
            f"{source.path}: {_location(source, first_early)} is earlier than a previous one: "
            "events are sorted by their times"
        )
        notes = (*notes, note)
    clients = _Clients(source.ops, np.arange(len(times)))
    set_back = clients.set_back_events(times)
    if len(set_back) and not _pairs_up(source):  # the lines are out of order, not the clocks
        clients = _Clients(source.ops, np.argsort(times, kind="stable"))
        set_back = set_back[:0]
    if not len(set_back):
        return OrderedEvents((_order(source, clients, times),), notes)
    clocks = _set_back_text(source, clients, set_back)
    notes = (*source.notes, f"{source.path}: {clocks}; each client's events keep their order")
    if clients.count == 1:  # its lines are in order
        return OrderedEvents((Order(in_file_order(source)),), notes)
    orders, untimed = _orders_of_set_back(source, clients, times, set_back)
    return OrderedEvents(orders, notes, clocks, untimed)


# --- clients and their clocks ---------------------------------------------------------------------


class _Clients:
    """The events grouped by client, those of each client in order.

    Args:
        positions: their positions, with those of each client in order.

    Attributes:
        positions: positions of all events, grouped by client.
        is_first: for each of these, whether it is the first event of its client.
        count: number of clients, without the nemesis.
        rank: for each event, its rank in the given order.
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
        """The events that are earlier than the previous one of the same client."""
        return self.positions[self._steps(times) < 0]

    def _steps(self, times: Ints) -> Ints:
        steps = np.diff(times[self.positions], prepend=0)
        steps[self.is_first | (self.process[self.positions] == NEMESIS)] = 0
        return steps

    def corrected_times(self, times: Ints) -> tuple[Ints, Ints]:
        """Ascending times, as if each clock had been right at the start, and right at the end."""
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
    """Whether the lines of each client have its operations one after another."""
    try:
        in_file_order(source)
    except MalformedFile:
        return False
    return True


def _set_back_text(source: FileEvents, clients: _Clients, set_back: Ints) -> str:
    """The client whose clock was set back, and where; of several, the first."""
    position = int(set_back.min())
    who = (source.ops[position].ext or {}).get("process", int(clients.process[position]))
    text = f"the clock of process {who} was set back at {_location(source, position)}"
    count = len(np.unique(clients.process[set_back]))
    return text if count == 1 else f"the clocks of {count} processes were set back: {text}"


def _orders_of_set_back(
    source: FileEvents, clients: _Clients, times: Ints, set_back: Ints
) -> tuple[tuple[Order, Order], Order]:
    """Two orders, with the clocks right before or after the step, and one that ignores their times."""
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
    """The events sorted by times that ascend for each client.

    Within one tick the events of each client are numbered, invocations even and completions odd, and
    sorted by these numbers.  If no number is above 1, all operations overlap that may have
    overlapped.  Otherwise the order of the lines is more likely the true one if it agrees with the
    times, as in a log that all clients share.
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
    """1 for each event that is a completion, else 0."""
    completions = map("invoke".__ne__, map(attrgetter("type"), source.ops))
    is_completion: Ints = np.fromiter(completions, np.int64, len(process))
    is_completion[process == NEMESIS] = 0
    return is_completion
