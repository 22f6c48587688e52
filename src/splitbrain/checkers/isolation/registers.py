"""Parses register transactions: who wrote each value, and whose write each read observed.

Each value is written to a key only once, so a read identifies its writer. The version order of a
key is unknown, except that the initial state, null, comes first. This module reports the anomalies
that need no cycle search:

    G1a           a read of a value written by a failed transaction
    G1b           a read of a value that its writer overwrote in the same transaction
    internal      a read that contradicts earlier reads or writes of its own transaction
    future-read   a read of a value that its own transaction writes only later
    garbage-read  a read of a value that was never written
    lost-update   two committed transactions that read the same version of a key and overwrote it
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.appends import (
    Appends,
    Coverage,
    NoTransactions,
    Transaction,
    Violation,
    check_key_type,
    json_excerpt,
    read_transactions,
    reject_micro,
)
from splitbrain.checkers.isolation.components import Ints, Mask, search, sorting, tuples
from splitbrain.checkers.isolation.graph import TransactionColumns, column
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.history.tables import Accesses, RegisterTable

INITIAL: Final = -1
"""The writer of the initial state."""

_GARBAGE: Final = -1 << 62
_NEVER: Final = 1 << 62
_EXAMPLE: Final = '[["r", 3, null], ["w", 3, 5]]'
_PROBLEMS: Final = {
    "r": "the value of a read must be a number, a string or null",
    "w": "the written value must be a number or a string, because null is the initial state",
}
_VALUE_TYPES: Final = frozenset({int, str, float})
_EMPTY: Final[Ints] = np.zeros(0, np.int64)


class OutOfBudget(Exception):
    """The time or memory budget ran out before a level was decided."""


class Registers(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """A register history in columnar form.

    The reads are those of committed transactions that observed the initial state or another
    transaction's write, in execution order. The writes are the last write to each key of each
    committed transaction. A transaction counts as committed if it was acknowledged or if one of its
    writes was read.

    Attributes:
        transactions: the transactions that committed or may have committed. A transaction's number
            is its index in this list.
        failed: the invocations of failed transactions.
        keys: the key names, by number.
        read_by: the transaction of each read.
        read_key: the key of each read.
        read_from: the transaction whose write each read observed, or INITIAL.
        read_first: whether each read is its transaction's first access to the key.
        write_by: the transaction of each write.
        write_key: the key of each write.
        older: for each assumed pair of versions, the writer of the older one, or INITIAL.
        newer: for each such pair, the writer of the newer version.
        ordered: for each such pair, the key.
        findings: the anomalies found without a cycle search.
    """

    transactions: Sequence[Transaction]
    failed: Sequence[Op]
    coverage: Coverage
    keys: tuple[Any, ...]
    read_by: Ints
    read_key: Ints
    read_from: Ints
    read_first: Mask
    write_by: Ints
    write_key: Ints
    older: Ints = _EMPTY
    newer: Ints = _EMPTY
    ordered: Ints = _EMPTY
    findings: tuple[Violation, ...]


def gather_registers(history: History) -> Registers:
    """Parse a register history.

    Raises:
        NoTransactions: the history does not consist of register transactions, or a value was
            written twice to one key.
    """
    return _Reader(history).registers()


def written(registers: Registers, number: int, key: int) -> Any:
    """Return the last value that a transaction wrote to a key."""
    if number == INITIAL:
        return None
    name, micros = registers.keys[key], registers.transactions[number].micros
    return next(value for f, k, value in reversed(micros) if f == "w" and k == name)


def _accesses(history: History, appends: Appends) -> Accesses:
    """Validate the transactions, add them to ``appends``, and return their writes and known reads."""
    key_type: type = object
    keys: dict[Any, int] = {}
    values: dict[Any, int] = {}
    rows: list[int] = []
    for event, txn, micros in read_transactions(history, appends, _EXAMPLE):
        for micro in micros:
            if type(micro) is not list or len(micro) != 3:
                reject_micro(event, micro, _PROBLEMS, "rw-register")
            f, name, value = micro
            if type(name) is not key_type:
                key_type = check_key_type(event, name, key_type)
            if type(value) in _VALUE_TYPES and f in ("r", "w"):
                number = values.setdefault(value, len(values))
            elif value is None and f == "r":
                number = -1
            else:
                reject_micro(event, micro, _PROBLEMS, "rw-register")
            key = keys.setdefault(name, len(keys))
            if f == "w" or event.type == "ok":
                rows += txn, f == "w", key, number
    table = np.fromiter(rows, np.int64, len(rows)).reshape(-1, 4).T.copy()
    return Accesses(
        txn=table[0],
        is_write=table[1] > 0,
        key=table[2],
        value=table[3],
        keys=[*keys],
        values=[*values],
    )


def last_reads(
    rows: Accesses, invoke: Ints, end: Ints, follows_write: Mask
) -> tuple[dict[Any, int], Ints, Ints]:
    """Return ``Coverage.is_read``, and the writes that were acknowledged before their key's last read.

    The third result numbers that read for each. A read after its transaction's own write is ignored.
    """
    writes, reads = (
        np.flatnonzero(rows.is_write & (rows.txn >= 0)),
        np.flatnonzero(~rows.is_write),
    )
    writes = writes[end[rows.txn[writes]] >= 0]
    key, ended, read_key, began = (
        rows.key[writes],
        end[rows.txn[writes]],
        rows.key[reads],
        invoke[rows.txn[reads]],
    )
    written, read, last = np.full((3, len(rows.keys)), -1)
    np.maximum.at(written, key, ended)
    np.maximum.at(read, read_key, began)
    outside = np.flatnonzero(~follows_write[reads])
    np.maximum.at(last, read_key[outside], outside)
    first = np.full(len(last), _NEVER)
    np.minimum.at(first, rows.key[rows.is_write], np.flatnonzero(rows.is_write))
    keys = rows.key[np.sort(first[written >= 0])]
    is_read = {
        rows.keys[number]: was_read for number, was_read in tuples(keys, (read > written)[keys])
    }
    is_due = ended < np.append(began, -1)[last][key]
    return is_read, writes[is_due], last[key[is_due]]


class _Reader:
    """Joins reads with writes. A *row* is a position in the columns of ``Accesses``."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._txns: Sequence[Transaction]
        self._failed: Sequence[Op]
        if isinstance(history, RegisterTable):
            self._rows, self._txns = history.accesses, TransactionColumns(history)
            self._failed = history.failed_invocations()
            self._operations = len(self._txns)
        else:
            self._rows = _accesses(history, appends := Appends())
            self._txns, self._failed = appends.transactions, appends.failed
            self._operations = appends.operations
        self._findings: list[Violation] = []
        self._is_repeated, self._follows_write, self._is_own = np.zeros(
            (3, len(self._rows.txn)), bool
        )
        """For each read: its transaction had accessed the key, written it, and written that value."""
        self._replaced: dict[int, int] = {}
        """The same transaction's next write of the key, by row."""

    def registers(self) -> Registers:
        rows = self._rows
        writes, reads = np.flatnonzero(rows.is_write), np.flatnonzero(~rows.is_write)
        sources = self._sources(writes, reads)
        self._check_repeated_accesses()
        reader, writer = rows.txn[reads], rows.txn[sources]
        unwritten = np.flatnonzero(sources < 0)
        writer[unwritten] = np.where(rows.value[reads[unwritten]] < 0, INITIAL, _GARBAGE)
        is_wrong = (writer < INITIAL) | (writer == reader)
        for read in np.flatnonzero(is_wrong & ~self._is_own[reads]).tolist():
            self._find_wrong_read(reads[read], int(writer[read]))
        is_replaced = np.zeros(len(rows.txn) + 1, bool)
        is_replaced[list(self._replaced)] = True
        for read in np.flatnonzero(is_replaced[sources] & ~is_wrong).tolist():
            key, value = self._names(reads[read])
            text = (
                f"T1 saw an intermediate state of T2: it read key {key} as {value}, but "
                f"T2 went on to write {self._names(self._replaced[sources[read]])[1]}"
            )
            self._add("G1b", key, (reader[read], writer[read]), text)
        writes = writes[rows.txn[writes] >= 0]
        coverage = self._coverage(writer)
        committed = column(self._txns, "end") >= 0
        committed[writer[writer >= 0]] = True
        writes = writes[committed[rows.txn[writes]] & ~is_replaced[writes]]
        reads = reads[~is_wrong]
        return Registers(
            transactions=self._txns,
            failed=self._failed,
            coverage=coverage,
            keys=tuple(rows.keys),
            read_by=rows.txn[reads],
            read_key=rows.key[reads],
            read_from=writer[~is_wrong],
            read_first=~self._is_repeated[reads],
            write_by=rows.txn[writes],
            write_key=rows.key[writes],
            findings=tuple(self._findings),
        )

    def _sources(self, writes: Ints, reads: Ints) -> Ints:
        """Return the row that wrote the value of each read, or -1."""
        versions = self._rows.value * len(self._rows.keys) + self._rows.key
        writes = writes[sorting(versions[writes])]
        written, wanted = versions[writes], versions[reads]
        if len(again := writes[1:][written[1:] == written[:-1]]):
            key, value = self._names(again.min())
            txn = self._rows.txn[again.min()]
            raise NoTransactions(
                f"{value} is written to key {json_excerpt(key)} twice. "
                "Write each value to a key only once, so that the checker can determine "
                "which transaction wrote it",
                self._failed[-2 - txn]
                if txn < 0
                else self._history.at(max(self._txns[txn].invoke, self._txns[txn].end)),
            )
        found = search(written, wanted)
        return np.where(
            np.append(written, -1)[found] == wanted, np.append(writes, -1)[found], -1
        )

    def _check_repeated_accesses(self) -> None:
        """Compare the accesses of each transaction that uses a key more than once."""
        rows = self._rows
        codes = rows.txn * len(rows.keys) + rows.key
        order = sorting(codes)
        same = np.flatnonzero(np.diff(codes[order]) == 0)
        is_shared = np.zeros(len(codes), bool)
        is_shared[order[same]] = is_shared[order[same + 1]] = True
        shared = np.flatnonzero(is_shared)
        columns = (field[shared] for field in (rows.txn, rows.key, rows.value, rows.is_write))
        first_updaters: dict[tuple[int, int], int] = {}
        for txn, accesses in groupby(tuples(shared, *columns), itemgetter(1)):
            written: dict[int, set[int]] = {}
            last: dict[int, tuple[int, int]] = {}
            for row, _, key, value, is_write in accesses:
                before, expected = last.get(key, (-1, -1))
                if is_write and key in written:
                    self._replaced[before] = row
                elif is_write and before >= 0:
                    self._find_lost_update(
                        before, first_updaters.setdefault((key, expected), txn), txn
                    )
                elif before >= 0:
                    self._is_repeated[row], self._follows_write[row] = True, key in written
                    self._is_own[row] = value in written.get(key, ())
                    if value != expected:
                        self._add_internal(before, row)
                if is_write:
                    written.setdefault(key, set()).add(value)
                if is_write or key not in written:
                    last[key] = row, value

    def _coverage(self, writer: Ints) -> Coverage:
        """A write is missing if it ran between the last read and the write that this read returned."""
        invoke, end = column(self._txns, "invoke"), column(self._txns, "end")
        is_read, due, last = last_reads(self._rows, invoke, end, self._follows_write)
        source = writer[last]
        since = end[np.maximum(source, 0)]
        is_older = (source >= 0) & (since >= 0) & (since < invoke[self._rows.txn[due]])
        return Coverage(
            self._operations, len(writer), is_read, int((is_older | (source == INITIAL)).sum())
        )

    def _find_lost_update(self, read: int, first: int, txn: int) -> None:
        if first != txn:
            key, value = self._names(read)
            text = (
                f"T1 and T2 both read key {key} as {value} and then overwrote it, so one "
                "of them missed the other's write"
            )
            self._add("lost-update", key, (first, txn), text)

    def _add_internal(self, before: int, row: int) -> None:
        (key, value), verb = (
            self._names(row),
            "written" if self._rows.is_write[before] else "read",
        )
        text = (
            f"T1 read key {key} as {value}, although it had just {verb} "
            f"{self._names(before)[1]} in the same transaction"
        )
        self._add("internal", key, (self._rows.txn[row],), text)

    def _find_wrong_read(self, row: int, writer: int) -> None:
        reader, (key, value) = self._rows.txn[row], self._names(row)
        text = f"T1 read {value} from key {key}"
        if writer == reader:
            self._add(
                "future-read", key, (reader,), f"{text} before it wrote that value itself"
            )
        elif writer == _GARBAGE:
            self._add(
                "garbage-read", key, (reader,), f"{text}, but no transaction wrote that value"
            )
        else:
            text += ", but that value was written by T2, which failed"
            self._add("G1a", key, (reader, writer), text)

    def _names(self, row: int) -> tuple[Any, str]:
        """Return the key of an access, and its value as text."""
        return self._rows.keys[self._rows.key[row]], json_excerpt(self._rows.value_at(row))

    def _add(self, kind: str, key: Any, txns: tuple[int, ...], text: str) -> None:
        self._findings.append(Violation(kind, key, tuple(map(int, txns)), text))


# --- the order of each client's transactions --------------------------------------------------


class Sessions(msgspec.Struct, frozen=True, eq=False):
    """A partition of the transactions into sessions, each of which is sequential.

    Attributes:
        number: the session of each transaction.
        place: the position of each transaction in its session, starting at 1.
    """

    number: Ints
    place: Ints


def clients(registers: Registers) -> tuple[Ints, Mask]:
    """Return each transaction's client number (from 0), and whether it was acknowledged."""
    names = column(registers.transactions, "process")
    return np.unique(names, return_inverse=True)[1], column(registers.transactions, "end") >= 0


def sessions_of(registers: Registers, starts: Collection[int] = ()) -> Sessions:
    """Create a session per client, and one per unacknowledged transaction that was observed.

    Args:
        starts: transactions at which their client begins a new session.
    """
    client, is_acknowledged = clients(registers)
    is_separate = np.zeros(len(is_acknowledged), bool)
    is_separate[registers.write_by] = ~is_acknowledged[registers.write_by]
    order = np.lexsort((client, is_separate))
    client = client[order]
    is_start = np.diff(client, prepend=-1) != 0
    is_start |= is_separate[order] | np.isin(order, np.fromiter(starts, np.int64, len(starts)))
    session, position = np.empty((2, len(order)), np.int64)
    begins = np.flatnonzero(is_start)
    session[order] = np.cumsum(is_start) - 1
    position[order] = np.arange(len(order)) - begins[session[order]] + 1
    return Sessions(session, position)
