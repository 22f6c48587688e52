"""Reads the ops of an EDN history in blocks, and passes each line to the fast or the general parser.

The fast path (``edn_lines``) converts all lines in advance. Its op for a line is used only if the
general parser has finished the previous entry and has nothing but whitespace left, so the line
cannot be part of a string, a comment or another map. Otherwise the general parser reads on, one
line at a time. An unusual line therefore slows only itself, and all errors come from one parser.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import accumulate, repeat
from operator import add
from typing import Any, Final

import msgspec

from splitbrain.history.edn_data import BLANK, EdnError, Reader, Source, Token
from splitbrain.history.edn_lines import LineParser
from splitbrain.history.edn_ops import op_of_value, original_index, placed, quick_ops
from splitbrain.history.file_events import NO_PROCESS, ProcessNames
from splitbrain.history.op import Op

_CHARACTERS: Final = 1 << 17
"""Small enough that a block stays in the CPU's cache."""
_LONG_LINE: Final = 1000
_BETWEEN_OPS: Final = re.compile(r"(\},? )(?=(?:#[\w.]+ ?)?\{:(?:index|time|type|process|f) )")


class Block(msgspec.Struct, frozen=True):
    """Consecutive events.

    Attributes:
        ops: the events, whose indexes are their positions in the history.
        lines: the line on which each event begins.
        indexes: the index that the file gives each event, or -1.
        texts: the text of each event from the fast path, and "" for the others.
    """

    ops: list[Op] = []
    lines: list[int] = []
    indexes: list[int] = []
    texts: list[str] = []

    def extend(self, other: Block) -> None:
        for name in self.__struct_fields__:
            getattr(self, name).extend(getattr(other, name))

    def packed(self, *, keep_text: bool) -> Callable[[], list[Op]]:
        """Return a function that creates the ops again, with plain values, from their text."""
        start = self.ops[0].index
        joined = "\0".join(self.texts)
        general = {
            op.index: op for op, text in zip(self.ops, self.texts, strict=True) if not text
        }

        def unpack() -> list[Op]:
            texts = joined.split("\0")
            ops = enumerate(quick_ops(texts, start, keep_text=keep_text), start)
            return [op or general[index] for index, op in ops]

        return unpack


def read_blocks(
    file: Source, names: ProcessNames, *, keep_text: bool, size: int = 1, preferred: Any = Any
) -> Iterator[Block]:
    """Yield the top-level values, or the elements of the first value if it is a vector or list.

    Args:
        size: the least number of events in each block except the last.
        preferred: see ``LineParser``. Other types than ``Any`` cannot be used with ``keep_text``.

    Raises:
        EdnError: the text is malformed, or a value is not an operation.
    """
    block = Block()
    for run in _runs(_Lines(file, LineParser(preferred)), names, keep_text):
        block.extend(run)
        if len(block.ops) >= size:
            yield block
            block = Block()
    if block.ops:
        yield block


def _runs(source: _Lines, names: ProcessNames, keep_text: bool) -> Iterator[Block]:
    def number(name: str) -> int:
        return names.number(name) if name else NO_PROCESS

    reader = Reader(source, block=1)
    token = reader.significant()
    closer: Token | None = None
    opening_line = reader.line
    if token in (("open", "["), ("open", "(")):
        closer = ("close", "]" if token == ("open", "[") else ")")
        token = reader.significant()
    position = 0
    while token is not None and token != closer:
        line = reader.line
        value = reader.value(token)
        op = op_of_value(value, position, line, number)
        yield Block([op], [line], [original_index(value)], [""])
        position += 1
        if reader.drop_blank():
            for run in source.converted(reader):
                yield _numbered(run, position, keep_text)
                position += len(run.ops)
        token = reader.significant()
    if closer is not None and token is None:
        raise EdnError(opening_line, "the opening bracket of the history is never closed")
    if closer is not None and reader.significant() is not None:
        raise EdnError(reader.line, "unexpected text after the history's closing bracket")


def _numbered(run: Block, start: int, keep_text: bool) -> Block:
    """Give the ops from the fast path their positions, and their original text if it is wanted."""
    positions = range(start, start + len(run.ops))
    if keep_text or run.indexes != list(positions):
        rows = zip(run.ops, run.texts, positions, strict=True)
        run.ops[:] = [placed(op, text, index, keep_text=keep_text) for op, text, index in rows]
    return run


class _Lines:
    """The lines of a file, with their ops. A line with many entries is cut into several."""

    def __init__(self, file: Source, parser: LineParser) -> None:
        self._file = file
        self._parser = parser
        self._texts: list[str] = []
        self._ops: list[Any] = []
        self._stops: list[int] = []
        """The positions of the lines without an op, and of the end, in descending order."""
        self._next = 0
        self._incomplete = ""

    def read(self, size: int = -1, /) -> str:
        """Take whole lines for the general parser, until they have at least ``size`` characters."""
        taken = []
        while size > 0 and self._has_more():
            taken.append(self._texts[self._next])
            size -= len(taken[-1])
            self._next += 1
        return "".join(taken)

    def converted(self, reader: Reader) -> Iterator[Block]:
        """Take the lines up to the next one that needs the reader, and advance its line number."""
        while self._has_more():
            while self._stops[-1] < self._next:
                self._stops.pop()
            start, stop = self._next, self._stops[-1]
            if start == stop and not BLANK.fullmatch(self._texts[start]):
                return
            self._next = max(stop, start + 1)
            texts = self._texts[start : self._next]
            ops = self._ops[start:stop]
            newlines = map(str.endswith, texts, repeat("\n"))
            lines = list(accumulate(newlines, initial=reader.next_line))
            reader.next_line = lines.pop()
            if ops:
                yield Block(ops, lines, [op.index for op in ops], texts)

    def _has_more(self) -> bool:
        while self._next == len(self._texts):
            more = self._file.read(max(_CHARACTERS, len(self._incomplete)))
            if not more and not self._incomplete:
                return False
            self._texts = _cut(self._incomplete + more)
            self._next = 0
            self._incomplete = self._texts.pop() if more else ""
            self._ops = self._parser.ops(self._texts)
            stops = [position for position, op in enumerate(self._ops) if op is None]
            self._stops = [len(self._ops), *reversed(stops)]
        return True


def _cut(text: str) -> list[str]:
    """Cut a text into lines, and long lines where an op seems to begin. A wrong cut is harmless."""
    lines = text.splitlines(keepends=True)
    if len(text) < _LONG_LINE * len(lines):
        return lines
    pieces: list[str] = []
    for line in lines:
        parts = _BETWEEN_OPS.split(line)
        entries, separators = parts[::2], parts[1::2]
        pieces += map(add, entries, [*separators, ""])
    return pieces
