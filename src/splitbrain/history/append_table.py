"""Reads list-append transactions from JSON Lines or EDN straight into columns.

This accepts only a file that needs no sorting, note or error message, and whose elements are
integers. ``formats.read`` reads any other.
"""

from __future__ import annotations

import os
import struct
from bisect import bisect
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import cache, partial
from itertools import chain, count
from pathlib import Path
from typing import Any, Final, Literal

import msgspec
import numpy as np

from splitbrain.errors import MalformedFile
from splitbrain.history.edn_blocks import read_blocks
from splitbrain.history.edn_data import EdnError
from splitbrain.history.event_order import is_file_order
from splitbrain.history.file_events import ProcessNames
from splitbrain.history.history import TYPE_CODES, Mispaired, pair_events
from splitbrain.history.jsonl import line_blocks, ops_of_lines
from splitbrain.history.op import NEMESIS, Op, OpType
from splitbrain.history.tables import Accesses, Ints, TableHistory
from splitbrain.history.text import open_text


class _Read(msgspec.Struct, array_like=True, tag="r", forbid_unknown_fields=True, gc=False):
    key: int | str
    value: tuple[int, ...] | None


class _Append(
    msgspec.Struct, array_like=True, tag="append", forbid_unknown_fields=True, gc=False
):
    key: int | str
    value: int


class _Event(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    process: int
    type: OpType
    f: Literal["txn"]
    value: list[_Read | _Append]
    index: int = -1
    time_ns: int = -1
    time: int = -1
    key: None = None
    node: str | None = None
    error: str | None = None


_DECODE: Final = msgspec.json.Decoder(_Event).decode_lines
_EDN_BLOCK: Final = 1000
_INVOKE, _OK, _FAIL = (TYPE_CODES[name] for name in ("invoke", "ok", "fail"))


class Irregular(Exception):
    """The history needs the general code."""


def require(condition: Any) -> None:
    if not np.all(condition):
        raise Irregular


class _File:
    """The columns of a file's events and micro-operations, in file order."""

    def __init__(self) -> None:
        self.keys: dict[Any, int] = defaultdict(count().__next__)
        self.notable: list[Op] = []
        self.others: list[int] = []
        """The events that are not transactions."""
        self.blocks: list[Callable[[], Sequence[Op]]] = []
        """For each block, a function that decodes its events."""
        self.starts = [0]
        self._columns: dict[str, list[Ints]] = defaultdict(list)

    def column(self, name: str) -> Ints:
        return np.concatenate(self._columns.pop(name))

    def read_jsonl(self, path: str | os.PathLike[str]) -> None:
        with Path(path).open("rb", buffering=0) as file:
            for block in line_blocks(file):
                try:
                    events = _DECODE(block)
                except msgspec.ValidationError:
                    ops = enumerate(ops_of_lines(block), self.starts[-1])
                    events = [self._event(position, op) for position, op in ops]
                times = [
                    event.time if event.time_ns == -1 else event.time_ns for event in events
                ]
                self._add(events, [event.index for event in events], times)
                self.blocks.append(partial(ops_of_lines, block))

    def read_edn(self, path: str | os.PathLike[str], *, keep_text: bool) -> None:
        micros = tuple[_Read | _Append, ...]  # plain values are never tuples
        with open_text(path) as file:
            for block in read_blocks(
                file, ProcessNames(), keep_text=False, size=_EDN_BLOCK, preferred=micros
            ):
                events = [
                    op
                    if type(op.value) is tuple and op.f == "txn"
                    else self._event(op.index, op)
                    for op in block.ops
                ]
                self._add(events, block.indexes, [op.time_ns for op in block.ops])
                self.blocks.append(block.packed(keep_text=keep_text))

    def _add(self, events: Sequence[Any], indexes: list[int], times: list[int]) -> None:
        """Add events that have the ``process``, ``type``, ``value`` and ``error`` of ``_Event``."""
        if "ok" in [event.type for event in events if event.error is not None]:
            raise Irregular
        self.starts.append(self.starts[-1] + len(events))
        micros = [micro for event in events for micro in event.value]
        keys = self.keys
        values = [micro.value for micro in micros]
        columns = {
            "index": indexes,
            "time": times,
            "process": [event.process for event in events],
            "type": [TYPE_CODES[event.type] for event in events],
            "size": [len(event.value) for event in events],
            "key": [keys[micro.key] for micro in micros],
            "length": [-1 if type(value) is int else len(value or ()) for value in values],
            "appended": [value for value in values if type(value) is int],
            "read": list(
                chain.from_iterable([value for value in values if type(value) is tuple])
            ),
        }
        for name, numbers in columns.items():
            self._columns[name].append(
                np.frombuffer(struct.pack(f"{len(numbers)}q", *numbers), np.int64)
            )

    def _event(self, position: int, op: Op) -> _Event:
        if op.time_ns == -1 or op.key is not None:  # another field may hold the time
            raise Irregular
        if op.process == NEMESIS or op.ext is not None:
            self.notable.append(msgspec.structs.replace(op, index=position))
        if op.process != NEMESIS and op.f != "dump":
            return msgspec.convert(op, _Event, from_attributes=True)
        self.others.append(position)
        return _Event(op.process, op.type, "txn", [], op.index, op.time_ns)


class AppendTable(TableHistory):
    """List-append transactions. In ``accesses``, a value is the appended element or a read's length.

    Attributes:
        elements: the results of all reads.
        first: for each access, where its result begins in ``elements``.
    """

    def __init__(self, file: _File) -> None:
        require(file.starts[-1] > 0)
        require(is_file_order(file.column("index").tolist(), file.column("time").tolist()))
        require(len(set(map(type, file.keys))) == 1)
        process, kind, size, key, length = map(
            file.column, ("process", "type", "size", "key", "length")
        )
        is_txn = np.ones(len(kind), bool)
        is_txn[file.others] = False
        require((process >= 0) | ~is_txn)
        partner = _partners(process, kind, [op for op in file.notable if op.process == NEMESIS])
        require((is_txn == is_txn[partner]) | (partner < 0))
        super().__init__(_events(file), partner, int((kind == _INVOKE).sum()), file.notable)

        invoke = np.flatnonzero((kind == _INVOKE) & is_txn)
        last = np.maximum(invoke, partner[invoke])  # the invocation, if it has no completion
        is_ok = kind[last] == _OK
        is_failed = kind[last] == _FAIL
        self.invoke = invoke[~is_failed]
        self.failed = invoke[is_failed]
        self.process = process[self.invoke]
        self.end = np.where(is_ok, last, -1)[~is_failed]

        is_write = length < 0
        value = length.copy()
        value[is_write] = file.column("appended")
        length[is_write] = 0

        # Each micro-operation has a row in the invocation, and one in the transaction's last event.
        # They must agree in everything but the result of a read.
        require(size[invoke] == size[last])
        ends = np.cumsum(size)
        size = size[invoke]
        requested = np.arange(size.sum()) + (ends[invoke] - np.cumsum(size)).repeat(size)
        done = requested + (ends[last] - ends[invoke]).repeat(size)
        for column in (key, is_write, np.where(is_write, value, 0)):
            require(column[requested] == column[done])

        # Failed transactions count down from -2, and only successful ones keep their reads.
        numbers = np.where(is_failed, -1 - np.cumsum(is_failed), np.cumsum(~is_failed) - 1)
        txn = numbers.repeat(size)
        known = np.flatnonzero(is_write[done] | is_ok.repeat(size))
        done = done[known]
        self.accesses = Accesses(
            txn=txn[known],
            is_write=is_write[done],
            key=key[done],
            value=value[done],
            keys=[*file.keys],
            values=(),
        )
        self.elements = file.column("read")
        self.first = (np.cumsum(length) - length)[done]


def read_appends(
    path: str | os.PathLike[str], format_: str = "jsonl", *, keep_text: bool = True
) -> AppendTable | None:
    """Return None if the file needs the general reader. The arguments are as in ``formats.read``."""
    file = _File()
    try:
        if format_ == "edn":
            file.read_edn(path, keep_text=keep_text)
        else:
            file.read_jsonl(path)
        return AppendTable(file)
    except (Irregular, Mispaired, msgspec.MsgspecError, struct.error, UnicodeError, OSError):
        return None
    except (EdnError, MalformedFile):
        return None


def _partners(process: Ints, kind: Ints, faults: list[Op]) -> Ints:
    """Pair the events as ``pair_events`` does."""
    order = np.argsort(process, kind="stable")
    order = order[process[order] != NEMESIS]
    is_invoke = kind[order] == _INVOKE
    follows_invoke = np.append(False, is_invoke[:-1] & (np.diff(process[order]) == 0))
    require(is_invoke != follows_invoke)
    partner = np.full(len(kind), -1)
    ends = np.flatnonzero(follows_invoke)
    partner[order[ends]] = order[ends - 1]
    partner[order[ends - 1]] = order[ends]
    for op, other in zip(faults, pair_events(faults), strict=True):
        partner[op.index] = faults[other].index if other >= 0 else -1
    return partner


def _events(file: _File) -> Callable[[int], Op]:
    decoded = cache(lambda number: file.blocks[number]())

    def event(index: int) -> Op:
        number = bisect(file.starts, index) - 1
        op: Op = decoded(number)[index - file.starts[number]]
        return op if op.index == index else msgspec.structs.replace(op, index=index)

    return event
