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
from typing import Any, Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.appends import (
    Appends,
    Micro,
    NoTransactions,
    Transaction,
    Violation,
    check_key_type,
    json_excerpt,
    read_transactions,
    reject_micro,
)
from splitbrain.checkers.isolation.components import Ints, Mask
from splitbrain.checkers.isolation.graph import column
from splitbrain.history.history import History
from splitbrain.history.op import Op

INITIAL: Final = -1
"""The writer of the initial state."""

_GARBAGE: Final = -1 << 62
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

    transactions: list[Transaction]
    failed: list[Op]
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
    return _Reader().read(history)


def written(registers: Registers, number: int, key: int) -> Any:
    """Return the last value that a transaction wrote to a key."""
    if number == INITIAL:
        return None
    name, micros = registers.keys[key], registers.transactions[number].micros
    return next(value for f, k, value in reversed(micros) if f == "w" and k == name)


class _Reader:
    def __init__(self) -> None:
        self._appends = Appends()
        self._key_numbers: dict[Any, int] = {}
        self._keys: list[Any] = []
        self._writers: list[dict[Any, int]] = []
        """The transaction that wrote each value, by key and value, as in ``Appends.writers``."""
        self._replaced: dict[tuple[int, Any], Any] = {}
        """The next value that the same transaction wrote, by key and value."""
        self._read_by: list[int] = []
        self._read_key: list[int] = []
        self._read_value: list[Any] = []
        self._repeated_reads: list[int] = []
        """Indexes of reads whose transactions had accessed the key before."""
        self._updates: list[int] = []
        """Indexes of reads whose transactions then wrote the key."""
        self._write_by: list[int] = []
        self._write_key: list[int] = []
        self._findings: list[Violation] = []

    def read(self, history: History) -> Registers:
        key_type: type = object
        for event, txn, micros in read_transactions(history, self._appends, _EXAMPLE):
            key_type = self._record(event, txn, micros, key_type)
        first_updaters: dict[tuple[int, Any], int] = {}
        for index in self._updates:
            key, value = self._read_key[index], self._read_value[index]
            txn = self._read_by[index]
            other = first_updaters.setdefault((key, value), txn)
            if other != txn:
                text = (
                    f"{{0}} and {{1}} both read key {self._keys[key]} as {json_excerpt(value)} and "
                    "then overwrote it"
                )
                self._add_violation(
                    "lost-update",
                    key,
                    (other, txn),
                    f"{text}, so one of them missed the other's write",
                )
        return self._columns()

    # --- transactions -----------------------------------------------------------------------------

    def _record(self, event: Op, txn: int, micros: Sequence[Micro], key_type: type) -> type:
        writes: dict[int, Any] = {}
        reads: dict[int, int] = {}
        committed = event.type == "ok"
        for micro in micros:
            if type(micro) is not list or len(micro) != 3:
                reject_micro(event, micro, _PROBLEMS, "rw-register")
            f, name, value = micro
            if type(name) is not key_type:
                key_type = check_key_type(event, name, key_type)
            key = self._key_numbers.get(name)
            if key is None:
                key = self._key_numbers[name] = len(self._keys)
                self._keys.append(name)
                self._writers.append({None: INITIAL})
            if f == "r" and (value is None or type(value) in _VALUE_TYPES):
                if committed:
                    self._record_read(txn, key, value, writes, reads)
                continue
            if f != "w" or type(value) not in _VALUE_TYPES:
                reject_micro(event, micro, _PROBLEMS, "rw-register")
            if value in self._writers[key]:
                raise NoTransactions(
                    f"{json_excerpt(value)} is written to key {json_excerpt(name)} twice. "
                    "Write each value to a key only once, so that the checker can determine "
                    "which transaction wrote it",
                    event,
                )
            self._writers[key][value] = txn
            if key in writes:
                self._replaced[key, writes[key]] = value
            elif key in reads:
                self._updates.append(reads[key])
            writes[key] = value
        if writes and txn >= 0:
            self._write_by += [txn] * len(writes)
            self._write_key += writes
        return key_type

    def _record_read(
        self, txn: int, key: int, value: Any, writes: dict[int, Any], reads: dict[int, int]
    ) -> None:
        """Record a read. ``reads`` has the transaction's last read of each key before writing it."""
        read = len(self._read_by)
        if key in writes or key in reads:
            expected = writes[key] if key in writes else self._read_value[reads[key]]
            if expected != value:
                verb = "written" if key in writes else "read"
                text = (
                    f"{{0}} read key {self._keys[key]} as {json_excerpt(value)}, although it had "
                    f"just {verb}"
                )
                self._add_violation(
                    "internal",
                    key,
                    (txn,),
                    f"{text} {json_excerpt(expected)} in the same transaction",
                )
            if key in writes and self._writers[key].get(value) == txn:
                return
            self._repeated_reads.append(read)
        if key not in writes:
            reads[key] = read
        self._read_by.append(txn)
        self._read_key.append(key)
        self._read_value.append(value)

    # --- columns ----------------------------------------------------------------------------------

    def _columns(self) -> Registers:
        versions = list(zip(self._read_key, self._read_value, strict=True))
        writers = [self._writers[key].get(value, _GARBAGE) for key, value in versions]
        columns = writers, self._read_by, self._read_key, self._write_by, self._write_key
        read_from, read_by, read_key, write_by, write_key = (
            np.array(column, np.int64) for column in columns
        )
        is_wrong = (read_from < INITIAL) | (read_from == read_by)
        for read in np.flatnonzero(is_wrong).tolist():
            self._find_wrong_read(self._read_by[read], writers[read], *versions[read])
        for read, version in enumerate(versions) if self._replaced else ():
            reader, writer = self._read_by[read], writers[read]
            # A failed writer is reported as G1a
            if version in self._replaced and 0 <= writer != reader:
                (key, value), newer = version, json_excerpt(self._replaced[version])
                text = (
                    "{0} saw an intermediate state of {1}: it read key "
                    f"{self._keys[key]} as {json_excerpt(value)},"
                )
                text += f" but {{1}} went on to write {newer}"
                self._add_violation("G1b", key, (reader, writer), text)
        is_first = np.ones(len(read_by), bool)
        is_first[self._repeated_reads] = False
        committed = np.fromiter((txn.end >= 0 for txn in self._appends.transactions), bool)
        committed[read_from[read_from >= 0]] = True
        write_committed = committed[write_by] if len(write_by) else np.zeros(0, bool)
        return Registers(
            transactions=self._appends.transactions,
            failed=self._appends.failed,
            keys=tuple(self._keys),
            read_by=read_by[~is_wrong],
            read_key=read_key[~is_wrong],
            read_from=read_from[~is_wrong],
            read_first=is_first[~is_wrong],
            write_by=write_by[write_committed],
            write_key=write_key[write_committed],
            findings=tuple(self._findings),
        )

    def _find_wrong_read(self, reader: int, writer: int, key: int, value: Any) -> None:
        text = f"{{0}} read {json_excerpt(value)} from key {self._keys[key]}"
        if writer == reader:
            self._add_violation(
                "future-read", key, (reader,), f"{text} before it wrote that value itself"
            )
        elif writer == _GARBAGE:
            self._add_violation(
                "garbage-read", key, (reader,), f"{text}, but no transaction wrote that value"
            )
        else:
            text += ", but that value was written by {1}, which failed"
            self._add_violation("G1a", key, (reader, writer), text)

    def _add_violation(self, kind: str, key: int, txns: tuple[int, ...], text: str) -> None:
        self._findings.append(Violation(kind, self._keys[key], txns, text))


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
