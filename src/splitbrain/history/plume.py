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
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt

from splitbrain.errors import MalformedFile
from splitbrain.history.file_events import FileEvents, Order, OrderedEvents
from splitbrain.history.jepsen_text import COMMENT
from splitbrain.history.tables import Accesses, Ints, RegisterTable
from splitbrain.history.text import read_text

_NUMBER: Final = r"\s*(-?[0-9]{1,20})\s*"
_LINE: Final = re.compile(
    rf"\s*([rw])\s*\({_NUMBER},{_NUMBER},\s*([0-9]{{1,18}})\s*,\s*(-1|[0-9]{{1,20}})\s*\)\s*",
    re.IGNORECASE,
)
_PUNCTUATION: Final = b"r(,,,)\n"
_AS_READS: Final = bytes.maketrans(b"w", b"r")
_DIGITS_MAX: Final = 18
_BLOCK: Final = 1 << 17
_ABORTED: Final = -1


class _Lines(NamedTuple):
    """Lines as columns. A column holds Python integers if one does not fit in 64 bits."""

    line: Ints
    is_write: npt.NDArray[np.bool_]
    key: Ints
    value: Ints
    session: Ints
    txn: Ints

    def take(self, rows: Any) -> _Lines:
        return _Lines._make(column[rows] for column in self)

    def begins(self) -> npt.NDArray[np.bool_]:
        """Mark the lines that begin a transaction. Aborted writes have no number, so each is one."""
        begins: npt.NDArray[np.bool_] = self.txn == _ABORTED
        begins[1:] |= (self.txn[1:] != self.txn[:-1]) | (self.session[1:] != self.session[:-1])
        begins[:1] = True
        return begins


def gather_plume(path: str | os.PathLike[str]) -> FileEvents:
    """Read the transactions of a file in sequence, with one process per session.

    Raises:
        MalformedFile: a line is malformed, or a read of 0 is ambiguous.
    """
    lines = _by_transaction(_joined([_parse_any("", 0, path), *_blocks(path)]))
    order_note = (
        f"{path}: the format has no times, so only the order within each session is known; "
        "the initial value of every key, 0, is shown as nil"
    )
    notes, aborted = [order_note], lines.take(np.flatnonzero(lines.txn == _ABORTED))
    if len(aborted.line):
        lines = lines.take(lines.txn != _ABORTED)
    if (lines.is_write & (lines.value == 0)).any():
        is_initial = _is_initial(lines)
        notes += [
            f"{path}: transaction {lines.txn[row]} of session {lines.session[row]} writes only "
            "0, so it is treated as the initial state"
            for row in np.flatnonzero(is_initial & lines.begins())
        ]
        lines = lines.take(~is_initial)
        _reject_ambiguous_reads(lines, path)
    if len(aborted.line):
        lines = _with_aborted(lines, aborted)
    begins, is_aborted = lines.begins(), lines.txn == _ABORTED
    txn = np.cumsum(begins) - 1
    txn[is_aborted] = -2 - np.arange(is_aborted.sum())
    (keys, key), (values, value) = _numbered(lines.key), _numbered(lines.value)
    value[(lines.value == 0) & ~lines.is_write] = -1
    accesses = Accesses(
        txn=txn, is_write=lines.is_write, key=key, value=value, keys=keys, values=values
    )
    first = np.flatnonzero(begins)
    first_lines = lines.line[first]
    return FileEvents(
        path=path,
        ops=RegisterTable(accesses, lines.session[first]),
        line_at=lambda position: int(first_lines[position // 2]),
        notes=tuple(notes),
    )


def without_real_time(events: FileEvents) -> OrderedEvents:
    """Return the events of ``gather_plume`` with all transactions overlapping each other."""
    assert isinstance(events.ops, RegisterTable)
    return OrderedEvents((Order(events.ops, events.ops.overlapping),), events.notes)


def _blocks(path: str | os.PathLike[str]) -> Iterator[_Lines]:
    text, start, line = read_text(path), 0, 1
    while start < len(text):
        end = text.find("\n", start + _BLOCK) + 1 or len(text)
        block, start = text[start:end], end
        plain = _parse_plain(block.encode(), line)
        yield plain or _parse_any(block, line, path)
        line += len(plain.line) if plain else block.count("\n")


def _parse_plain(block: bytes, first_line: int) -> _Lines | None:
    """Parse all lines at once. Return None unless each is exactly as the tools write it."""
    has_aborted = b"-" in block and b",)" not in block
    if has_aborted:
        block = block.replace(b",-1)", b",)")
    characters = np.frombuffer(block, np.uint8)
    digits = characters - np.uint8(ord("0"))
    marks: Ints = np.flatnonzero(digits > 9)
    count = len(marks) // len(_PUNCTUATION)
    if (
        not count
        or characters.take(marks).tobytes().translate(_AS_READS) != _PUNCTUATION * count
    ):
        return None
    marks = marks.reshape(count, -1).T.copy()
    widths = marks[2:6] - marks[1:5] - 1
    has_other_digits = widths.sum() + marks.size != len(block)
    if has_other_digits or widths.max() > _DIGITS_MAX or not widths[: 4 - has_aborted].all():
        return None
    digits *= digits <= 9
    fields = np.zeros((4, count), np.int64)
    for field, before, after, width in zip(fields, marks[1:], marks[2:], widths, strict=False):
        for distance in range(width.max(), 0, -1):
            field *= 10
            field += digits.take(np.maximum(after - distance, before))
    fields[3, widths[3] == 0] = _ABORTED
    return _Lines(first_line + np.arange(count), characters[marks[0]] == ord("w"), *fields)


def _parse_any(block: str, first_line: int, path: str | os.PathLike[str]) -> _Lines:
    numbers: list[int] = []
    for number, line in enumerate(block.split("\n"), start=first_line):
        if match := _LINE.fullmatch(line):
            numbers += number, match[1] in "wW", *map(int, match.groups()[1:])
        elif line.strip() and not COMMENT.match(line):
            raise MalformedFile(
                path,
                number,
                f"invalid line {line.strip()[:60]!r}: expected "
                "r(key,value,session,transaction) or w(key,value,session,transaction), with "
                "integer fields of up to 20 digits and transaction -1 for an abort",
            )
    width = len(_Lines._fields)
    lines, is_write, *fields = (_column(numbers[offset::width]) for offset in range(width))
    return _Lines(lines, is_write > 0, *fields)


def _column(numbers: list[int]) -> Ints:
    try:
        return np.array(numbers, np.int64)
    except OverflowError:
        return np.array(numbers, object)


def _joined(parts: Sequence[_Lines]) -> _Lines:
    return _Lines._make(map(np.concatenate, zip(*parts, strict=True)))


def _numbered(column: Ints) -> tuple[Sequence[int], Ints]:
    """Return a short table that contains all entries of a column, and the position of each."""
    if column.min(initial=0) >= 0 and (highest := column.max(initial=0)) <= len(column):
        return range(highest + 1), column.astype(np.int64)
    table, positions = np.unique(column, return_inverse=True)
    return table.tolist(), positions


def _first_equal(first: Ints, second: Ints) -> Ints:
    """For each row of two columns, return the first row that equals it."""
    codes = _numbered(first)[1] * (len(first) + 1) + _numbered(second)[1]
    _, rows, groups = np.unique(codes, return_index=True, return_inverse=True)
    return np.asarray(rows[groups])


def _by_transaction(lines: _Lines) -> _Lines:
    """Make the lines of each transaction adjacent, in the order of their first lines."""
    begins = lines.begins()
    rows = np.flatnonzero(begins)
    first = _first_equal(lines.txn[rows], lines.session[rows])
    if (first[1:] >= first[:-1]).all():
        return lines
    return lines.take(np.argsort(first[np.cumsum(begins) - 1], kind="stable"))


def _is_initial(lines: _Lines) -> npt.NDArray[np.bool_]:
    """Mark the transactions that begin a session and write the initial value to unwritten keys."""
    txn, count = np.cumsum(lines.begins()) - 1, len(lines.line)
    key, session = _numbered(lines.key)[1], _numbered(lines.session)[1]
    rank = _numbered(lines.txn)[1] * count + txn
    first_writer, first_other = np.full((2, count + 1), 1 << 62)
    np.minimum.at(first_writer, key[lines.is_write], rank[lines.is_write])
    is_other = ~lines.is_write | (lines.value != 0) | (first_writer[key] != rank)
    np.minimum.at(first_other, session[is_other], txn[is_other])
    is_initial: npt.NDArray[np.bool_] = txn < first_other[session]
    return is_initial


def _reject_ambiguous_reads(lines: _Lines, path: str | os.PathLike[str]) -> None:
    zeros = lines.take(np.flatnonzero(lines.value == 0))
    writes, reads = zeros.take(zeros.is_write), zeros.take(~zeros.is_write)
    write_lines = dict(zip(writes.key.tolist(), writes.line.tolist(), strict=True))
    for key, line in zip(reads.key.tolist(), reads.line.tolist(), strict=True):
        if key in write_lines:
            raise MalformedFile(
                path,
                line,
                "this read of 0 is ambiguous: it could have seen either the "
                f"initial value of key {key} or the write of the same value on line "
                f"{write_lines[key]}. Give that write a different, unique value, and update the reads "
                "that saw it. If it only sets up the initial state, remove it",
            )


def _with_aborted(lines: _Lines, aborted: _Lines) -> _Lines:
    """Add the aborted writes. If a retry committed the same value, it explains every read of it."""
    writes = _joined(
        [lines.take(lines.is_write), aborted.take(aborted.is_write & (aborted.value != 0))]
    )
    is_new = _first_equal(writes.key, writes.value) == np.arange(len(writes.key))
    return _joined([lines, writes.take(is_new & (writes.txn == _ABORTED))])
