"""The events of a file as a reader returns them, before ``event_order`` sorts them."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.history.edn_ops import unmarked
from splitbrain.history.history import History, Mispaired
from splitbrain.history.named_process import named_process
from splitbrain.history.op import NEMESIS, Op

LineAt = Callable[[int], int | None]


def renumbered(op: Op, index: int) -> Op:
    """Return the op with a new index.

    An op without an index is modified in place, which is safe because only the reader has seen it.
    """
    if op.index == -1:
        msgspec.structs.force_setattr(op, "index", index)
        return op
    return msgspec.structs.replace(op, index=index)


class Remarks(msgspec.Struct, frozen=True, kw_only=True):
    """What a reader inferred from a file or left out of its events, which the verdict states.

    Attributes:
        model, options: the model and its options, if the records imply them.
        used: the fields that the reader used, although they remain in ``ext``.
        unused: the parts of the file that belong to no event, each with a count.
        skipped: for each description such as "watches were not checked", the count before it.
        wrapper: the other members of the object that holds the records.
        roles: the field in which the reader found each role, if its name is not fixed.
        clients: the names of the clients, if the processes do not identify them.
    """

    model: str | None = None
    options: Mapping[str, Any] = {}
    assumed: tuple[str, ...] = ()
    used: tuple[str, ...] = ()
    unused: Mapping[str, int] = {}
    skipped: Mapping[str, int] = {}
    wrapper: Mapping[str, Any] = {}
    roles: Mapping[str, str] = {}
    clients: frozenset[str] | None = None

    def export_notes(self) -> tuple[str, ...]:
        """Return the remarks for a command that converts the file."""
        omitted = [f"{name} was not exported" for name in (*self.unused, *self.wrapper)]
        if self.skipped:
            omitted.append("only the reads and writes of single keys were exported")
        return (*(f"assumed: {text}" for text in self.assumed), *omitted)


class FileEvents(msgspec.Struct, frozen=True, kw_only=True):
    """The events of a file, in file order.

    Attributes:
        path: the path to show in messages.
        ops: the events. Each ``index`` is -1 or the position in ``ops``.
        line_at: returns the line number of the event at a position, or None if it is unknown.
        indexes: the indexes recorded in the file, with -1 for a missing one. None if there are none
            or they equal the positions.
        renumber: returns an event with a new index.
        notes: messages to show with the verdict, for example about a dropped line.
    """

    path: str | os.PathLike[str]
    ops: Sequence[Op]
    line_at: LineAt
    indexes: Sequence[int] | None = None
    renumber: Callable[[Op, int], Op] = renumbered
    notes: tuple[str, ...] = ()
    remarks: Remarks = Remarks()

    def malformed(self, position: int, problem: str) -> MalformedFile:
        """Return an error that identifies the event at ``position``."""
        line = self.line_at(position)
        prefix = "" if line is not None else f"operation {position + 1}: "
        return MalformedFile(self.path, line, prefix + problem)


class Order(msgspec.Struct, frozen=True, eq=False):
    """The events in one possible order.

    Attributes:
        overlapping: None if all operations that could have overlapped do overlap in ``history``.
            Otherwise, a function that returns a history in which they do, including consecutive
            operations of one client within the same tick.
    """

    history: History
    overlapping: Callable[[], History] | None = None


class OrderedEvents(msgspec.Struct, frozen=True, eq=False):
    """All possible orders of the events in a file.

    Attributes:
        orders: one or two orders. There are two if indexes and times contradict each other, or if a
            clock was set back and could have been correct either before or after the jump.
        notes: messages to show with the verdict.
        clocks_set_back: a description of which clients' times go backward and where, or "".
        untimed: if clocks were set back, an order that ignores the times of those clients.
    """

    orders: tuple[Order, ...]
    notes: tuple[str, ...] = ()
    clocks_set_back: str = ""
    untimed: Order | None = None
    remarks: Remarks = Remarks()

    @property
    def history(self) -> History:
        return self.orders[0].history


# --- processes ----------------------------------------------------------------------------------

_TEMPORARY_NUMBERS: Final = -(1 << 40)
"""Temporary process numbers count down from this value."""


class ProcessNames:
    """Assigns numbers to named processes.

    The unused numbers are known only at the end of the file, so temporary numbers are used until
    then.
    """

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}
        self._invented: set[str] = set()

    def number(self, name: str) -> int:
        """Return a temporary number for the name, which ``assign_numbers`` later replaces."""
        return self._numbers.setdefault(name, _TEMPORARY_NUMBERS - len(self._numbers))

    def invent(self, name: str) -> int:
        """Like ``number``, for a name that is not in the file, and that messages do not use."""
        self._invented.add(name)
        return self.number(name)

    def assign_numbers(self, ops: list[Op]) -> tuple[str, ...]:
        """Replace the temporary numbers in ``ops`` with unused ones, and return a note about them."""
        if not self._numbers:
            return ()
        first = max([NEMESIS, *(op.process for op in ops)]) + 1
        processes = [
            number if name in self._invented else named_process(number, name)
            for number, name in enumerate(self._numbers, start=first)
        ]
        for position, op in enumerate(ops):
            if op.process <= _TEMPORARY_NUMBERS:
                process = processes[_TEMPORARY_NUMBERS - op.process]
                ops[position] = msgspec.structs.replace(op, process=process)
        names = list(self._numbers)[:5]
        numbers = ", ".join(f"{name} is {first + number}" for number, name in enumerate(names))
        ellipsis = " ..." if len(self._numbers) > len(names) else ""
        return (f"named processes were assigned numbers: {numbers}{ellipsis}",)


# --- order --------------------------------------------------------------------------------------


def in_file_order(source: FileEvents) -> History:
    """Return the history in file order, ignoring indexes and times.

    Raises:
        MalformedFile: the events do not form a valid history.
    """
    return in_order(source, range(len(source.ops)))


def in_order(source: FileEvents, positions: Sequence[int]) -> History:
    """Return the history that consists of the events at the given file positions.

    Raises:
        MalformedFile: the events do not form a valid history.
    """
    ops, renumber = source.ops, source.renumber
    try:
        ordered = enumerate(map(ops.__getitem__, positions))
        return History(
            [op if op.index == index else renumber(op, index) for index, op in ordered]
        )
    except Mispaired as error:
        raise source.malformed(positions[error.position], error.problem) from error


# --- transactions without a process or an invocation ------------------------------------------


NO_PROCESS: Final = -(1 << 60)
"""A temporary process number for events without a process."""

_ASSUMED: Final = (
    "the file has no invocations, so each transaction is assumed to begin when the previous "
    "one of its process completed, and the completions are assumed to be in order"
)


def with_processes(ops: Iterable[Op], names: ProcessNames) -> Iterator[Op]:
    """Yield the events, assigning a separate process to each transaction that has none.

    Raises:
        Mispaired: two such transactions overlap, so a completion could belong to either.
    """
    open_name: str | None = None
    for number, op in enumerate(ops, start=1):
        if op.process != NO_PROCESS:
            yield op
            continue
        if op.type == "invoke" and open_name is not None:
            raise Mispaired(
                number - 1,
                f"this transaction overlaps in time with {open_name}, and neither has a "
                "process field, so their invocations cannot be matched with their "
                "completions. Add a process field to each event",
            )
        name = open_name or f"operation {number}"
        open_name = name if op.type == "invoke" else None
        yield msgspec.structs.replace(op, process=names.invent(name))


def with_invocations(source: FileEvents) -> FileEvents:
    """Add invocations to a file that contains only completed transactions.

    Elle's sample histories have transactions without a process or an invocation:

        {:type :ok, :value [[:append :x 1] [:r :y [1]]]}
        {:type :ok, :value [[:append :x 2] [:append :y 1]]}

    A history requires both, so the reader fills them in:

    - A transaction without ``:process`` gets a separate client. If the file has its invocation, its
      completion is the next event without a process.
    - If there are only completions, each transaction begins as early as possible, which is after
      the previous transaction of its process or at the start of the history.
    """
    if any(op.type == "invoke" for op in source.ops):
        return source
    if {op.f for op in source.ops if op.process != NEMESIS} != {"txn"}:
        return source
    order = _order(source)
    start_ns = source.ops[order[0]].time_ns
    next_of_process: dict[int, tuple[Op, int]] = {}
    events: list[tuple[Op, int]] = []
    for position in reversed(order):
        op = unmarked(source.ops[position])
        if op.process in next_of_process:
            events.append(_invocation(*next_of_process[op.process], op.time_ns))
        if op.process != NEMESIS:
            next_of_process[op.process] = op, position
        events.append((op, position))
    events += [_invocation(op, position, start_ns) for op, position in next_of_process.values()]
    events.reverse()
    return FileEvents(
        path=source.path,
        ops=[msgspec.structs.replace(op, index=index) for index, (op, _) in enumerate(events)],
        line_at=lambda i: source.line_at(events[i][1]),
        notes=(*source.notes, f"{source.path}: {_ASSUMED}"),
        remarks=source.remarks,
    )


def _order(source: FileEvents) -> Sequence[int]:
    """Return the positions sorted by index, or else by time, or else in file order."""
    positions = range(len(source.ops))
    times = [op.time_ns for op in source.ops]
    indexes = source.indexes or ()
    if len(set(indexes)) == len(positions) and min(indexes) >= 0:
        return sorted(positions, key=indexes.__getitem__)
    return sorted(positions, key=times.__getitem__) if min(times) >= 0 else positions


def _invocation(op: Op, position: int, time_ns: int) -> tuple[Op, int]:
    invocation = msgspec.structs.replace(
        op, type="invoke", value=_without_reads(op.value), time_ns=time_ns, error=None
    )
    return invocation, position


def _without_reads(value: Any) -> Any:
    """Return the transaction without the results of its reads."""
    if type(value) is not list:
        return value
    reads = [type(micro) is list and micro[:1] == ["r"] for micro in value]
    return [
        [*micro[:2], None] if is_read else micro
        for micro, is_read in zip(value, reads, strict=True)
    ]
