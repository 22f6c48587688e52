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
from array import array
from collections.abc import Iterable, Iterator
from itertools import count, islice
from operator import eq
from pathlib import Path
from typing import Any, Final, TextIO

import msgspec

from splitbrain.errors import HostError, MalformedFile
from splitbrain.history.edn_blocks import read_blocks
from splitbrain.history.edn_data import EdnError, Reader, plain
from splitbrain.history.edn_ops import line_of_op as line_of_op
from splitbrain.history.edn_ops import lines_of_ops, reindexed
from splitbrain.history.file_events import (
    FileEvents,
    ProcessNames,
    in_file_order,
    renumbered,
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


def gather_edn(path: str | os.PathLike[str], *, keep_text: bool = True) -> FileEvents:
    """Read the operations of a file, in file order.

    Args:
        keep_text: whether the ops must be able to restore their maps exactly. A check does not
            need this, and it takes most of the time and memory.

    Raises:
        MalformedFile: the file is not valid EDN, or a map is not an operation.
    """
    lines = array("q")
    indexes: list[int] = []
    names = ProcessNames()

    def events(file: TextIO) -> Iterator[Op]:
        for block in read_blocks(file, names, keep_text=keep_text):
            lines.extend(block.lines)
            indexes.extend(block.indexes)
            yield from block.ops

    try:
        with open_text(path) as file:
            ops = list(with_processes(events(file), names))
    except UnicodeDecodeError:
        read_text(path)  # raises an error that includes the line number
        raise
    except EdnError as error:
        raise MalformedFile(path, error.line, error.problem) from error
    except Mispaired as error:
        raise MalformedFile(path, lines[error.position], error.problem) from error
    notes = names.assign_numbers(ops)
    source = with_invocations(
        FileEvents(
            path=path,
            notes=notes,
            ops=ops,
            line_at=lines.__getitem__,
            indexes=indexes,
            renumber=reindexed if keep_text else renumbered,
        )
    )
    if source.ops is ops and all(map(eq, indexes, count())):
        return msgspec.structs.replace(source, indexes=None)  # saves several passes
    return source


def gather_edn_blocks(
    path: str | os.PathLike[str], *, keep_text: bool = False
) -> Iterator[FileEvents]:
    """Read a file a few thousand events at a time. A process without a number stays negative.

    Raises:
        EdnError, UnicodeDecodeError: the file is malformed.
    """
    with open_text(path) as file:
        for block in read_blocks(file, ProcessNames(), keep_text=keep_text, size=_BATCH):
            yield FileEvents(
                path=path,
                ops=block.ops,
                line_at=block.lines.__getitem__,
                indexes=block.indexes,
                renumber=reindexed if keep_text else renumbered,
            )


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
    lines = lines_of_ops(history)
    while batch := list(islice(lines, _BATCH)):
        file.write("\n".join(batch) + "\n")
