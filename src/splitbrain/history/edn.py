r"""Losslessly reads and writes the EDN histories of Jepsen and Knossos.

A history is a vector or list of maps, or simply a sequence of maps:

    {:process 0, :type :invoke, :f :write, :value [7 3], :time 12000, :index 0}
    {:process :nemesis, :type :info, :f :start-partition, :value nil}

``edn_ops`` converts between maps and ops. Both round trips are lossless:

- ``read_edn`` returns each op that ``write_edn`` wrote, with all of its fields.
- ``write_edn`` writes each map that ``read_edn`` read as the same EDN data, even if the history was
  stored as JSON lines in between. Brackets, comments and whitespace around the maps are not
  preserved.

Files from other programs do not state whether their values are ``jepsen.independent`` tuples, and
the value of a cas looks the same. The ``independent`` flag specifies this, and ``formats`` detects
it from the invocations of reads.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import count, islice
from pathlib import Path
from typing import Any, Final, TextIO

from splitbrain.errors import HostError, MalformedFile
from splitbrain.history.edn_data import EdnError, Reader, Token, plain
from splitbrain.history.edn_ops import (
    LINE,
    line_of_op,
    op_of_value,
    original_index,
    quick_op,
    quick_original_index,
    reindexed,
)
from splitbrain.history.file_events import (
    NO_PROCESS,
    FileEvents,
    ProcessNames,
    in_file_order,
    with_invocations,
    with_processes,
)
from splitbrain.history.history import History, Mispaired
from splitbrain.history.independent import split_tuples
from splitbrain.history.op import Op
from splitbrain.history.text import open_text, read_text

_BATCH: Final = 4096


def parse_all(text: str) -> list[Any]:
    r"""Parse all values in a text and convert them to JSON-compatible values.

    >>> parse_all('[:a "b\\n" nil #{2 1}] ; comment')
    [['a', 'b\n', None, [1, 2]]]

    Raises:
        EdnError: the text is malformed. The error includes the line number.
    """
    return [plain(value) for value in Reader.of(text).values()]


def read_edn(path: str | os.PathLike[str], *, independent: bool = False) -> History:
    """Read a Jepsen or Knossos history, keeping the events in file order.

    Args:
        independent: whether to treat the value of each client operation as ``[key value]``, even
            without ``:independent true`` in the file.

    Raises:
        MalformedFile: the file is not valid EDN, or its maps do not form a valid history.
    """
    source = gather_edn(path)
    return in_file_order(split_tuples(source) if independent else source)


def gather_edn(path: str | os.PathLike[str]) -> FileEvents:
    """Read the operations of a file, in file order.

    Raises:
        MalformedFile: the file is not valid EDN, or a map is not an operation.
    """
    lines: list[int] = []
    indexes: list[int] = []
    names = ProcessNames()
    try:
        with open_text(path) as file:
            ops = list(with_processes(_ops(Reader(file), lines, indexes, names), names))
    except UnicodeDecodeError:
        read_text(path)  # raises an error that includes the line number
        raise
    except EdnError as error:
        raise MalformedFile(path, error.line, error.problem) from error
    except Mispaired as error:
        raise MalformedFile(path, lines[error.position], error.problem) from error
    notes = names.assign_numbers(ops)
    return with_invocations(
        FileEvents(
            path=path,
            notes=notes,
            ops=ops,
            line_at=lines.__getitem__,
            indexes=indexes,
            renumber=reindexed,
        )
    )


def gather_edn_blocks(path: str | os.PathLike[str]) -> Iterator[FileEvents]:
    """Read a file a few thousand events at a time. A process without a number stays negative.

    Raises:
        EdnError, UnicodeDecodeError: the file is malformed.
    """
    lines: list[int] = []
    indexes: list[int] = []
    with open_text(path) as file:
        ops = _ops(Reader(file), lines, indexes, ProcessNames())
        while block := list(islice(ops, _BATCH)):
            yield FileEvents(
                path=path, ops=block, line_at=lines[:].__getitem__, indexes=indexes[:]
            )
            del lines[:], indexes[:]


def _ops(
    reader: Reader, lines: list[int], indexes: list[int], names: ProcessNames
) -> Iterator[Op]:
    """Yield the ops, appending each one's line to ``lines`` and its file index to ``indexes``.

    The ops are the top-level values, or the elements of the first value if it is a vector or list.
    """

    def number(name: str) -> int:
        return names.number(name) if name else NO_PROCESS

    token = reader.significant()
    closer: Token | None = None
    opening_line = reader.line
    if token in (("open", "["), ("open", "(")):
        closer = ("close", "]" if token == ("open", "[") else ")")
        token = reader.significant()
    positions = count()
    while token is not None and token != closer:
        index, line = next(positions), reader.line
        lines.append(line)
        text = reader.ahead(LINE) if token == ("open", "{") else None
        op = None if text is None else quick_op(text, index)
        if text is not None and op is not None:
            reader.skip(text)
            indexes.append(index if op.ext is None else quick_original_index(text))
        else:
            value = reader.value(token)
            op = op_of_value(value, index, line, number)
            indexes.append(original_index(value))
        yield op
        token = reader.significant()
    if closer is not None and token is None:
        raise EdnError(opening_line, "the opening bracket of the history is never closed")
    if closer is not None and reader.significant() is not None:
        raise EdnError(reader.line, "unexpected text after the history's closing bracket")


def write_edn(path: str | os.PathLike[str], history: Iterable[Op]) -> None:
    """Write a history to a file, replacing any existing file.

    Raises:
        HostError: the file cannot be written.
    """
    try:
        with Path(path).open("w", encoding="utf-8", newline="") as file:
            write_lines(file, history)
    except OSError as error:
        raise HostError(f"cannot write {path}: {error.strerror}") from error


def write_lines(file: TextIO, history: Iterable[Op]) -> None:
    """Write a history to an open file, holding only a few thousand lines in memory at a time."""
    ops = iter(history)
    while batch := list(islice(ops, _BATCH)):
        file.write("".join([f"{line_of_op(op)}\n" for op in batch]))
