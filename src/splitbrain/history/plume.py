"""Reads the text format of Plume, AWDIT and PolySI, which has one read or write per line.

    w(1,7,0,10)      transaction 10 of session 0 wrote 7 to key 1
    r(1,0,2,11)      transaction 11 of session 2 read the initial value of key 1
    w(1,8,2,-1)      an aborted transaction wrote 8

The transactions of a session ran in the order of their first lines. The format has no times, so
transactions in different sessions are unordered.

Every key is initially 0, and reads of 0 are converted to reads of nil. Some files make this state
explicit, with a first transaction in a session that writes only zeros. Such a transaction is
treated as the initial state unless a transaction with a lower number wrote one of its keys.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from operator import itemgetter
from typing import Any, Final, NamedTuple

from splitbrain.errors import MalformedFile
from splitbrain.history.file_events import FileEvents, Order, OrderedEvents
from splitbrain.history.history import History
from splitbrain.history.jepsen_text import COMMENT
from splitbrain.history.op import Op, OpType
from splitbrain.history.text import read_text

START: Final = re.compile(r"[rw]\s*\(", re.IGNORECASE)
_NUMBER: Final = r"\s*(-?[0-9]{1,20})\s*"
_LINE: Final = re.compile(
    rf"\s*([rw])\s*\({_NUMBER},{_NUMBER},\s*([0-9]{{1,18}})\s*,\s*(-1|[0-9]{{1,20}})\s*\)\s*",
    re.IGNORECASE,
)
_ABORTED: Final = -1
_INITIAL_VALUE: Final = 0


class _Access(NamedTuple):
    """One line of the file."""

    line: int
    f: str
    key: int
    value: int


_Transactions = dict[tuple[int, int], list[_Access]]
"""The lines of each transaction, by session and transaction number."""


def gather_plume(path: str | os.PathLike[str]) -> FileEvents:
    """Read the transactions of a file in sequence, with one process per session.

    Raises:
        MalformedFile: a line is malformed, or a read of 0 is ambiguous.
    """
    transactions = _parse(path)
    aborted = {
        name: transactions.pop(name) for name in list(transactions) if name[1] == _ABORTED
    }
    order_note = (
        f"{path}: the format has no times, so only the order within each session is known; "
        f"the initial value of every key, {_INITIAL_VALUE}, is shown as nil"
    )
    notes = [order_note]
    for session, number in list(_initial_transactions(transactions)):
        del transactions[session, number]
        notes.append(
            f"{path}: transaction {number} of session {session} writes only "
            f"{_INITIAL_VALUE}, so it is treated as the initial state"
        )
    writes = {
        (access.key, access.value): access.line
        for accesses in transactions.values()
        for access in accesses
        if access.f == "w"
    }
    ops: list[Op] = []
    lines: list[int] = []

    def add(session: int, outcome: OpType, accesses: list[_Access]) -> None:
        results = [[a.f, a.key, _value(a, writes, path)] for a in accesses]
        requests = [[f, key, value if f == "w" else None] for f, key, value in results]
        ops.append(Op(process=session, type="invoke", f="txn", value=requests))
        ops.append(Op(process=session, type=outcome, f="txn", value=results))
        lines.extend([accesses[0].line] * 2)

    for (session, _), accesses in transactions.items():
        add(session, "ok", accesses)
    # Aborted transactions have no transaction number, so each of their writes fails separately. If
    # a retry committed the same value, that commit explains every read of it.
    for (session, _), accesses in aborted.items():
        for access in accesses:
            written = (access.key, access.value)
            if access.f == "w" and access.value != _INITIAL_VALUE and written not in writes:
                writes[written] = access.line
                add(session, "fail", [access])
    return FileEvents(path=path, ops=ops, line_at=lines.__getitem__, notes=tuple(notes))


def without_real_time(events: OrderedEvents) -> OrderedEvents:
    """Return the same events with all transactions overlapping each other."""
    history = events.history

    def overlapping() -> History:
        import numpy as np

        return history.reordered(np.argsort(np.arange(len(history)) % 2, kind="stable"))

    return OrderedEvents((Order(history, overlapping),), events.notes)


def _parse(path: str | os.PathLike[str]) -> _Transactions:
    transactions: _Transactions = {}
    for number, line in enumerate(read_text(path).split("\n"), start=1):
        match = _LINE.fullmatch(line)
        if match is not None:
            f, key, value, session, transaction = match.groups()
            accesses = transactions.setdefault((int(session), int(transaction)), [])
            accesses.append(_Access(number, f.lower(), int(key), int(value)))
        elif line.strip() and not COMMENT.match(line):
            raise MalformedFile(
                path,
                number,
                f"invalid line {line.strip()[:60]!r}: expected "
                "r(key,value,session,transaction) or w(key,value,session,transaction), with "
                "integer fields and transaction -1 for an abort",
            )
    return transactions


def _initial_transactions(transactions: _Transactions) -> Iterator[tuple[int, int]]:
    """Yield the transactions that begin a session and write the initial value to unwritten keys."""
    first_writers: dict[int, tuple[int, int]] = {}
    for name in sorted(transactions, key=itemgetter(1)):
        for access in transactions[name]:
            if access.f == "w":
                first_writers.setdefault(access.key, name)
    started_sessions = set()
    for name, accesses in transactions.items():
        if name[0] not in started_sessions and all(
            access.f == "w"
            and access.value == _INITIAL_VALUE
            and first_writers[access.key] == name
            for access in accesses
        ):
            yield name
        else:
            started_sessions.add(name[0])


def _value(
    access: _Access, writes: dict[tuple[int, int], int], path: str | os.PathLike[str]
) -> Any:
    if access.f == "w" or access.value != _INITIAL_VALUE:
        return access.value
    write_line = writes.get((access.key, _INITIAL_VALUE))
    if write_line is not None:
        raise MalformedFile(
            path,
            access.line,
            f"this read of {_INITIAL_VALUE} is ambiguous: it could have seen either the "
            f"initial value of key {access.key} or the write of the same value on line "
            f"{write_line}. Give that write a different, unique value, and update the reads "
            "that saw it. If it only sets up the initial state, remove it",
        )
    return None
