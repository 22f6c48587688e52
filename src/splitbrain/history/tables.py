"""Transactions as columns, in histories that create their events on demand.

Plume files and list-append transactions are read straight into numpy columns. A pass over all
events therefore makes a check several times slower. For lists, this code handles only well-formed
files, and leaves all others to the general code. If a single read is wrong, the general code
rereads only the accesses to that key.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Any, TypeVar

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.history.history import History
from splitbrain.history.op import Op, OpType

Ints = npt.NDArray[np.int64]
T = TypeVar("T")


class Accesses(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """The reads and writes of transactions. Those of one transaction are adjacent and in order.

    Attributes:
        txn: the number of each access's transaction. Failed ones count down from -2.
        key: a position in ``keys``.
        value: a position in ``values``, or -1 for nil.
    """

    txn: Ints
    is_write: npt.NDArray[np.bool_]
    key: Ints
    value: Ints
    keys: Sequence[Any]
    values: Sequence[Any]

    def value_at(self, row: int) -> Any:
        return None if self.value[row] < 0 else self.values[self.value[row]]


class LazySequence(Sequence[T]):
    """A sequence that creates each item when it is first used."""

    def __init__(self, length: int, make: Callable[[int], T]) -> None:
        self._positions = range(length)
        self._make = cache(make)

    def __len__(self) -> int:
        return len(self._positions)

    def __iter__(self) -> Iterator[T]:
        return map(self._make, self._positions)

    def __getitem__(self, position: Any) -> Any:
        selected = self._positions[position]
        if isinstance(selected, range):
            return tuple(map(self._make, selected))
        return self._make(selected)


class TableHistory(History):
    """A history of transactions. The checkers use its columns, and events only for explanations.

    Attributes:
        process, invoke, end: for each transaction that did not fail, its process and the indexes of
            its events. ``end`` is -1 if the outcome is unknown.
        failed: the invocations of the others.
    """

    accesses: Accesses
    process: Ints
    invoke: Ints
    end: Ints
    failed: Ints

    def __init__(
        self,
        event: Callable[[int], Op],
        partner: Ints,
        operations: int,
        notable: Sequence[Op] = (),
    ) -> None:
        """``notable`` has the events of the nemesis, and those with extra fields."""
        self._ops = self._by_index = LazySequence(len(partner), event)
        self._partner = array("q", partner.tobytes())
        self._whole = None
        self._operations = operations
        self._notable = notable

    def operation_count(self) -> int:
        return self._operations

    def with_extra_fields(self) -> History:
        return self._view(self._notable).with_extra_fields()

    def nemesis_ops(self) -> History:
        return self._view(self._notable).nemesis_ops()

    def failed_invocations(self) -> Sequence[Op]:
        return LazySequence(len(self.failed), lambda number: self.at(self.failed[number]))


class RegisterTable(TableHistory):
    """Register transactions without times. The committed ones come before the failed ones."""

    def __init__(self, accesses: Accesses, process: Ints, *, overlapping: bool = False) -> None:
        count = len(process)
        committed = accesses.txn.max(initial=-1) + 1
        if overlapping:  # all invocations precede all completions
            invoke = np.arange(count)
            end = invoke + count
        else:
            invoke = 2 * np.arange(count)
            end = invoke + 1
        bounds = np.flatnonzero(np.diff(accesses.txn, prepend=-1, append=-1) != 0)

        def event(index: int) -> Op:
            if overlapping:
                is_end, number = divmod(index, count)
            else:
                number, is_end = divmod(index, 2)
            rows = slice(bounds[number], bounds[number + 1])
            columns = accesses.is_write, accesses.key, accesses.value
            micros = [
                [
                    "w" if is_write else "r",
                    accesses.keys[key],
                    accesses.values[value] if (is_write or is_end) and value >= 0 else None,
                ]
                for is_write, key, value in zip(
                    *[column[rows].tolist() for column in columns], strict=True
                )
            ]
            type_: OpType = "invoke"
            if is_end:
                type_ = "ok" if accesses.txn[rows.start] >= 0 else "fail"
            return Op(
                index=index, process=int(process[number]), type=type_, f="txn", value=micros
            )

        partner = np.empty(2 * count, np.int64)
        partner[invoke], partner[end] = end, invoke
        super().__init__(event, partner, count)
        self.process = process[:committed]
        self.invoke = invoke[:committed]
        self.end = end[:committed]
        self.accesses = accesses
        self.failed = invoke[committed:]
        self.overlapping = lambda: RegisterTable(accesses, process, overlapping=True)
        """Returns the history in which all transactions overlap each other."""
