r"""Reads and writes the EDN histories of Jepsen and Knossos without loss.

A history is a vector or list of maps, or maps one after another:

    {:process 0, :type :invoke, :f :write, :value [7 3], :time 12000, :index 0}
    {:process :nemesis, :type :info, :f :start-partition, :value nil}

``edn_ops`` converts between a map and an op.  Two properties hold:

- ``read_edn`` returns each op that ``write_edn`` wrote, with all its fields;
- ``write_edn`` writes each map that ``read_edn`` read, as the same EDN data, even if the history was
  stored as JSON lines in between.  Text around the maps (a bracket, comments, blanks) is not kept.

Files of other programs do not say whether their values are tuples of ``jepsen.independent`` (the
value of a cas looks the same), hence the flag ``independent``; ``formats`` recognises tuples by the
invocations of reads.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import islice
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
    r"""All values of a text, converted to JSON-able values.

    >>> parse_all('[:a "b\\n" nil #{2 1}] ; comment')
    [['a', 'b\n', None, [1, 2]]]

    Raises:
        EdnError: the text is malformed; names the line.
    """
    return [plain(value) for value in Reader.of(text).values()]


def read_edn(path: str | os.PathLike[str], *, independent: bool = False) -> History:
    """Read a Jepsen or Knossos history, with the events in the order of the file.

    Args:
        independent: whether the value of each client operation is ``[key value]``, even without
            ``:independent true`` in the file.

    Raises:
        MalformedFile: the file is not EDN, or its maps are no operations or no valid history.
    """
    source = gather_edn(path)
    return in_file_order(split_tuples(source) if independent else source)


def gather_edn(path: str | os.PathLike[str]) -> FileEvents:
    """The operations of a file, in its order.

    Raises:
        MalformedFile: the file is not EDN, or a map is no operation.
    """
    lines: list[int] = []
    indexes: list[int] = []
    names = ProcessNames()
    try:
        with open_text(path) as file:
            ops = list(with_processes(_ops(Reader(file), lines, indexes, names), names))
    except UnicodeDecodeError:
        read_text(path)  # raises an error that names the line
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


def _ops(
    reader: Reader, lines: list[int], indexes: list[int], names: ProcessNames
) -> Iterator[Op]:
    """The ops one by one; adds the line of each to ``lines``, and its index in the file to ``indexes``.

    The ops are the top-level values, or the elements of the first value if that is a vector or list.
    """

    def number(name: str) -> int:
        return names.number(name) if name else NO_PROCESS

    token = reader.significant()
    closer: Token | None = None
    opening_line = reader.line
    if token in (("open", "["), ("open", "(")):
        closer = ("close", "]" if token == ("open", "[") else ")")
        token = reader.significant()
    while token is not None and token != closer:
        index, line = len(lines), reader.line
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
        raise EdnError(opening_line, "the history's bracket is not closed")
    if closer is not None and reader.significant() is not None:
        raise EdnError(reader.line, "something follows the history's closing bracket")


def write_edn(path: str | os.PathLike[str], history: Iterable[Op]) -> None:
    """Write a history to a file, replacing an old one.

    Raises:
        HostError: the file cannot be written.
    """
    try:
        with Path(path).open("w", encoding="utf-8", newline="") as file:
            write_lines(file, history)
    except OSError as error:
        raise HostError(f"{path}: cannot write: {error.strerror}") from error


def write_lines(file: TextIO, history: Iterable[Op]) -> None:
    """As ``write_edn``, to an open file, with a few thousand lines in memory at a time."""
    ops = iter(history)
    while batch := list(islice(ops, _BATCH)):
        file.write("".join([f"{line_of_op(op)}\n" for op in batch]))
