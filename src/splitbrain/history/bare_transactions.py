"""Completes transactions that have no process or no invocation, as in Elle's samples.

    {:type :ok, :value [[:append :x 1] [:r :y [1]]]}
    {:type :ok, :value [[:append :x 2] [:append :y 1]]}

A history needs both, so the reader adds what is missing:

- a transaction without ``:process`` gets a client of its own; if the file has its invocation, its
  completion is the next event without a process;
- if there are only completions, each transaction begins as early as possible: after the previous one
  of the same process, or at the start.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from splitbrain.history.edn_ops import unmarked
from splitbrain.history.file_events import FileEvents, ProcessNames
from splitbrain.history.history import Mispaired
from splitbrain.history.op import NEMESIS, Op

NO_PROCESS: Final = -(1 << 60)
"""A temporary process number for events without a process."""

_ASSUMED: Final = (
    "it has no invocations: each transaction is assumed to begin when the previous one of its process "
    "was completed, and the completions to be in order"
)


def with_processes(ops: Iterable[Op], names: ProcessNames) -> Iterator[Op]:
    """The events, with a process of its own for each transaction that has none.

    Raises:
        Mispaired: two of them overlap, so that a completion could belong to either.
    """
    open_name: str | None = None
    for number, op in enumerate(ops, start=1):
        if op.process != NO_PROCESS:
            yield op
            continue
        if op.type == "invoke" and open_name is not None:
            raise Mispaired(
                number - 1, f"has no process, like {open_name}, which is still open"
            )
        name = open_name or f"operation {number}"
        open_name = name if op.type == "invoke" else None
        yield msgspec.structs.replace(op, process=names.number(name))


def with_invocations(source: FileEvents) -> FileEvents:
    """The same events, with invocations added if there are only completed transactions."""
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
    )


def _order(source: FileEvents) -> Sequence[int]:
    """The positions in the order of the indexes, or of the times, or of the file."""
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
    """The transaction without the results of its reads."""
    if type(value) is not list:
        return value
    reads = [type(micro) is list and micro[:1] == ["r"] for micro in value]
    return [
        [*micro[:2], None] if is_read else micro
        for micro, is_read in zip(value, reads, strict=True)
    ]
