"""The operations of a history as numpy columns, for fast statistics over millions of them.

The charts need the time and outcome of every operation, but the tables need only a few hundred
complete operations. A ``Frame`` therefore has one row per client operation, and creates an
``Interval`` (an invocation with its completion) only on access:

    >>> from splitbrain.history.history import History
    >>> frame = frame_of(History([Op(time_ns=5, process=0, type="invoke", f="read", key="x"),
    ...                           Op(time_ns=9, process=0, type="ok", f="read", key="x", value=1)]))
    >>> len(frame), frame.latency_ns.tolist(), frame[0].outcome, frame.keys
    (1, [4], 'ok', ['x'])

A truncated or partial history may contain a completion without its invocation. This becomes an
interval of length zero, so that no evidence is lost.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, overload

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.history.excerpt import Overview, overview_of
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.report.size_limits import NAME_MAX, abbreviate, cut
from splitbrain.results.text import key_text

Ints = npt.NDArray[np.int64]

OK, FAIL, INFO = 0, 1, 2
OUTCOMES = ("ok", "fail", "info")
_CODES = {"invoke": -1, "ok": OK, "fail": FAIL, "info": INFO}
_EVENT_NS = 1_000_000_000
"""A history without timestamps is drawn as if each event took one second."""


class Interval(msgspec.Struct, frozen=True, gc=False):
    """One operation: its invocation, and its completion if it has one."""

    begin: Op
    end: Op | None

    @property
    def outcome(self) -> str:
        """``ok``, ``fail`` or ``info``. An operation that never completed is ``info``."""
        return self.end.type if self.end is not None else "info"

    @property
    def start_ns(self) -> int:
        return self.begin.time_ns

    def until_ns(self, horizon_ns: int) -> int:
        """Return the completion time, or ``horizon_ns`` if the operation never completed."""
        return self.end.time_ns if self.end is not None else max(horizon_ns, self.begin.time_ns)

    def could_act_until_ns(self, horizon_ns: int) -> int:
        """Return the last time it may take effect, which is ``horizon_ns`` if it is indeterminate."""
        return horizon_ns if self.outcome == "info" else self.until_ns(horizon_ns)

    @property
    def key(self) -> Any:
        """The key of the invocation, or else that of the completion."""
        return self.begin.key if self.begin.key is not None or not self.end else self.end.key

    @property
    def node(self) -> str | None:
        return self.begin.node or (self.end.node if self.end else None)

    def has_event(self, event: int | None) -> bool:
        """Whether the event with this index is its invocation or completion."""
        return event is not None and event in (self.begin.index, self.end and self.end.index)


class Frame(Sequence[Interval]):
    """Client operations in order of invocation, with one array element per operation.

    Attributes:
        begin: the position of the first event in the history.
        end: the position of the completion. It is -1 if there is none, and equal to ``begin`` for a
            completion without an invocation.
        start_ns: the invocation time.
        latency_ns: the time until the completion, or -1 if there is none.
        outcome: ``OK``, ``FAIL`` or ``INFO``. An operation that never completed is ``INFO``.
        process: the process number.
        f: an index into ``functions``, or -1 for none.
        key: an index into ``keys``, or -1 for none.
        node: an index into ``nodes``, or -1 for none.
        timeless: whether the history has no timestamps, in which case each event takes one second.
        overview: the figures of the whole history, if these events are an excerpt of it.
        is_sampled: whether the operation counts in statistics. An excerpt also has unusual ones.
    """

    def __init__(self, events: Sequence[Op], overview: Overview | None = None) -> None:
        self.overview = overview
        self._events = events
        count = len(events)
        times = np.fromiter((op.time_ns for op in events), np.int64, count)
        self.timeless = bool(count) and not bool((times > 0).any())
        if self.timeless:
            times = np.fromiter((op.index for op in events), np.int64, count) * _EVENT_NS
        self.begin, self.end = _pair_events(events)
        order = np.lexsort((self.begin, times[self.begin]))
        self.begin, self.end = self.begin[order], self.end[order]
        self.start_ns = times[self.begin]
        is_completed = self.end >= 0
        self.latency_ns = np.where(is_completed, times[self.end] - self.start_ns, -1)
        codes = np.fromiter((_CODES[op.type] for op in events), np.int8, count)
        self.outcome = np.where(is_completed, codes[self.end], INFO)
        first_events = [events[position] for position in self.begin.tolist()]
        completions = [
            events[position] if position >= 0 else None for position in self.end.tolist()
        ]
        self.process = np.fromiter(
            (op.process for op in first_events), np.int64, len(first_events)
        )
        self.last_ns = int(times.max()) if count else 0
        self.f, self.functions = _name_codes(op.f for op in first_events)
        self.key, self.keys = _name_codes(
            op.key if op.key is not None or end is None else end.key
            for op, end in zip(first_events, completions, strict=True)
        )
        self.node, self.nodes = _name_codes(
            op.node if op.node is not None or end is None else end.node
            for op, end in zip(first_events, completions, strict=True)
        )
        self._row_by_event: Ints | None = None
        self.is_sampled = np.ones(len(self), np.bool_)
        if overview is not None:
            self.is_sampled[:] = [op.index in overview.sampled for op in first_events]

    def outcome_counts(self) -> list[int]:
        """Count the operations of the whole history, in the order of ``OUTCOMES``."""
        if self.overview is not None:
            return [self.overview.count(outcome=outcome) for outcome in OUTCOMES]
        return list(np.bincount(self.outcome, minlength=len(OUTCOMES)).tolist())

    def __len__(self) -> int:
        return len(self.begin)

    @overload
    def __getitem__(self, at: int) -> Interval: ...
    @overload
    def __getitem__(self, at: slice) -> list[Interval]: ...
    def __getitem__(self, at: int | slice) -> Interval | list[Interval]:
        if isinstance(at, slice):
            return [self[row] for row in range(*at.indices(len(self)))]
        begin, end = self.events_of(at)
        return Interval(self._timed(begin), None if end is None else self._timed(end))

    def __iter__(self) -> Iterator[Interval]:
        return (self[row] for row in range(len(self)))

    def events_of(self, row: int) -> tuple[Op, Op | None]:
        """Return the original invocation and completion of a row."""
        last = int(self.end[row])
        return self._events[int(self.begin[row])], self._events[last] if last >= 0 else None

    def _timed(self, op: Op) -> Op:
        return (
            msgspec.structs.replace(op, time_ns=op.index * _EVENT_NS) if self.timeless else op
        )

    def stop_ns(self, horizon_ns: int) -> Ints:
        """Return the completion times. Open operations end at ``horizon_ns``, or start if later."""
        open_until = np.maximum(self.start_ns, horizon_ns)
        return np.where(self.end >= 0, self.start_ns + self.latency_ns, open_until)

    def workers(self, concurrency: int, horizon_ns: int) -> Ints:
        """Return the timeline row of each operation, which is its worker if ``concurrency`` is known.

        After an indeterminate operation, a worker's process number increases by the concurrency. If
        the concurrency is unknown, processes that do not overlap in time share a row, so that a
        history with many crashed processes still fits on a page.
        """
        if concurrency > 0:
            return self.process % concurrency
        processes, inverse = np.unique(self.process, return_inverse=True)
        first = np.full(len(processes), np.iinfo(np.int64).max)
        last = np.full(len(processes), np.iinfo(np.int64).min)
        np.minimum.at(first, inverse, self.start_ns)
        np.maximum.at(last, inverse, self.stop_ns(horizon_ns))
        rows = np.zeros(len(processes), np.int64)
        free_rows: list[tuple[int, int]] = []
        for process in np.lexsort((last, first)).tolist():
            if free_rows and free_rows[0][0] < first[process]:
                rows[process] = heapq.heapreplace(
                    free_rows, (int(last[process]), free_rows[0][1])
                )[1]
            else:
                rows[process] = len(free_rows)
                heapq.heappush(free_rows, (int(last[process]), len(free_rows)))
        return rows[inverse]

    def rows_of(self, indexes: Iterable[int]) -> list[int]:
        """Return the distinct rows that contain these events. Unknown events are ignored."""
        if self._row_by_event is None:
            self._row_by_event = np.full(len(self._events), -1, np.int64)
            self._row_by_event[self.begin] = np.arange(len(self))
            is_completed = self.end >= 0
            self._row_by_event[self.end[is_completed]] = np.flatnonzero(is_completed)
        events, positions, unknown_indexes = self._events, [], set()
        for index in indexes:
            if 0 <= index < len(events) and events[index].index == index:
                positions.append(index)
            else:
                unknown_indexes.add(index)
        if unknown_indexes:
            positions += [
                position for position, op in enumerate(events) if op.index in unknown_indexes
            ]
        rows = self._row_by_event[np.asarray(positions, np.int64)]
        return list(dict.fromkeys(rows[rows >= 0].tolist()))

    def failure_codes(self) -> list[str]:
        """Return the error code (the text before the colon) of each failed operation, in order."""
        events = self._events
        ends = self.end[self.outcome == FAIL].tolist()
        return [(events[last].error or "").partition(":")[0] for last in ends]

    def rows_near(self, rows: Sequence[int], each_side: int, *, same_key: bool) -> Ints:
        """Return up to ``each_side`` neighbors on each side of each row, optionally on its key only."""
        chosen = np.asarray(rows, np.int64)
        if not same_key:
            return members_near(chosen, np.arange(len(self)), each_side)
        neighbors = [np.empty(0, np.int64)]
        for key in np.unique(self.key[chosen]):
            line = np.flatnonzero(self.key == key)
            neighbors.append(members_near(chosen[self.key[chosen] == key], line, each_side))
        return np.unique(np.concatenate(neighbors))


def members_near(chosen: Ints, line: Ints, each_side: int) -> Ints:
    """Return the elements of the sorted ``line`` within ``each_side`` positions of a chosen one."""
    positions = np.searchsorted(line, chosen)
    changes = np.zeros(len(line) + 1, np.int64)
    np.add.at(changes, np.maximum(positions - each_side, 0), 1)
    np.add.at(changes, np.minimum(positions + each_side + 1, len(line)), -1)
    return line[np.cumsum(changes[:-1]) > 0]


def _name_codes(names: Iterable[Any]) -> tuple[Ints, list[str]]:
    """Encode names as integers (-1 for None). Equal values of different types get distinct codes."""
    texts: list[str] = []
    codes: dict[Any, int] = {None: -1}
    column = []
    for name in names:
        is_plain = (
            name is None or type(name) is str or (type(name) is int and abs(name) >> 64 == 0)
        )
        lookup_key = name if is_plain else (None, _text(name))
        code = codes.get(lookup_key)
        if code is None:
            code = codes[lookup_key] = len(texts)
            texts.append(cut(key_text(abbreviate(name, NAME_MAX)), NAME_MAX))
        column.append(code)
    return np.asarray(column, np.int64), texts


def _text(name: Any) -> str:
    try:
        return key_text(name)
    # Nested too deeply, or an integer with too many digits
    except (RecursionError, ValueError):
        return key_text(abbreviate(name, NAME_MAX))


def _pair_events(events: Sequence[Op]) -> tuple[Ints, Ints]:
    """Return the positions of the invocations, and of their completions (-1 if there is none).

    Within a process, an invocation is paired with the completion that directly follows it. A
    completion without an invocation appears in both arrays.
    """
    count = len(events)
    process = np.fromiter((op.process for op in events), np.int64, count)
    is_invocation = np.fromiter((op.type == "invoke" for op in events), np.bool_, count)
    clients = np.flatnonzero(process != NEMESIS)
    order = clients[np.argsort(process[clients], kind="stable")]
    is_begin = is_invocation[order]
    is_paired = np.zeros(len(order), np.bool_)
    is_paired[:-1] = is_begin[:-1] & ~is_begin[1:] & (process[order][1:] == process[order][:-1])
    follower = np.full(len(order), -1, np.int64)
    follower[:-1] = np.where(is_paired[:-1], order[1:], -1)
    is_taken = np.zeros(len(order), np.bool_)
    is_taken[1:] = is_paired[:-1]
    lone_completions = order[~is_begin & ~is_taken]
    begins = np.concatenate([order[is_begin], lone_completions])
    return begins, np.concatenate([follower[is_begin], lone_completions])


def frame_of(history: Sequence[Op]) -> Frame:
    """The client operations of ``history`` as columns."""
    return Frame(
        history if isinstance(history, tuple | list) else tuple(history), overview_of(history)
    )
