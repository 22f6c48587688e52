"""The fast path for EDN: converts many lines to ops at once, if each is a map as Clojure prints it.

The lines of a history have only a few *layouts*, which are sequences of keys. One regular
expression for each layout splits its lines into columns, and ``edn_json`` converts each column.

An op from this module equals the one from ``edn_ops.op_of_value``, except that it has the file's
index, and has its original text only where that affects a check (see ``_needs_text``). Every other
line, including every malformed one, is left to the general parser.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Sequence
from functools import cache, lru_cache
from itertools import compress, repeat
from operator import not_
from typing import Any, Final

import msgspec

from splitbrain.history.edn_data import Reader, plain_error, plain_text
from splitbrain.history.edn_json import NAME, UNPARSED, VALUE, plain_values
from splitbrain.history.op import Op

MARK: Final = "edn"
"""The ``ext`` entry that holds the original text, if the op would be written differently."""

_NATURAL: Final = "0|[1-9][0-9]{0,17}"
_FIELDS: Final = {
    "index": f"(-1|{_NATURAL})",
    "time": f"(-1|{_NATURAL})",
    "process": f"({_NATURAL})",
    "type": ":(invoke|ok|fail|info)",
    "f": f":({NAME})",
    "independent": "(true)",
}
"""The patterns of the fields that cannot have any value."""
_START: Final = re.compile(r"[ \t]*(?:#[A-Za-z][A-Za-z0-9_./-]* ?)?\{")
_LAYOUTS_MAX: Final = 24
"""Each layout takes a few milliseconds to compile, and is tried on every line that fits no other."""
_PAIR_MAX: Final = 3
"""The length of ``[key old new]``."""
_NUMBERS: Final = msgspec.json.Decoder(list[int]).decode
_set_field: Final = msgspec.structs.force_setattr


class LineParser:
    """Converts the lines of one file, and remembers their layouts.

    Args:
        preferred: a type for the values of ops without other fields. See ``plain_values``.
    """

    def __init__(self, preferred: Any = Any) -> None:
        self._preferred = preferred
        self._layouts: dict[tuple[str, ...], int] = {}
        """The number of lines that had each layout."""

    def ops(self, lines: Sequence[str]) -> list[Op | None]:
        """Return an op for each line, or None if it needs the general parser."""
        ops: list[Op | None] = [None] * len(lines)
        left: Sequence[int] = range(len(lines))
        for layout in sorted(self._layouts, key=self._layouts.__getitem__, reverse=True):
            left = self._convert(layout, lines, left, ops)
        tried = 0
        while tried < len(left) and len(self._layouts) < _LAYOUTS_MAX:
            new_layout = _layout(lines[left[tried]])
            if new_layout is None or new_layout in self._layouts:
                tried += 1
            else:
                left = self._convert(new_layout, lines, left[tried:], ops)
                tried = 0
        return ops

    def _convert(
        self,
        layout: tuple[str, ...],
        lines: Sequence[str],
        positions: Sequence[int],
        ops: list[Op | None],
    ) -> Sequence[int]:
        """Fill in ``ops`` for the lines that have the layout, and return the other positions."""
        matches = list(map(_pattern(layout).fullmatch, map(lines.__getitem__, positions)))
        rows = list(map(re.Match.groups, filter(None, matches)))
        self._layouts[layout] = self._layouts.get(layout, 0) + len(rows)
        if rows:
            columns = dict(zip(layout, zip(*rows, strict=True), strict=True))
            matched = list(compress(positions, matches))
            values = columns.get("value")
            for position, op in zip(matched, _ops(columns, self._preferred), strict=True):
                ops[position] = op
            for position in compress(matched, _needs_text(values)):
                op = ops[position]
                if op is not None and len(op.value or ()) <= _PAIR_MAX:
                    _with_field(op, MARK, "", lines[position].strip(" \t,\n"))
        return list(compress(positions, map(not_, matches)))


@cache
def entry_pattern() -> re.Pattern[str]:
    """Match a key and its value. It is compiled on demand, because JSON Lines do not need it."""
    return re.compile(rf"(:{NAME}) ({VALUE})(?:, |\}})")


def _needs_text(values: Sequence[str] | None) -> Iterable[bool]:
    """A missing value differs from nil, and a small set must not be taken for ``[key value]``."""
    if values is None:
        return repeat(True)
    return map(str.startswith, values, repeat("#"))


def _layout(line: str) -> tuple[str, ...] | None:
    """Guess the keys of a line. Return None if they need the general parser."""
    start = _START.match(line)
    if start is None:
        return None
    keys = []
    position = start.end()
    while entry := entry_pattern().match(line, position):
        keys.append(entry[1].removeprefix(":"))
        position = entry.end()
    names = set(keys)
    if line[position:].strip(" ,\n") or len(names) < len(keys):
        return None
    if not names >= {"process", "type", "f"} or names & {"ext", MARK}:
        return None
    if "independent" in names and ("key" in names or "value" not in names):
        return None
    return tuple(keys)


@lru_cache(maxsize=4 * _LAYOUTS_MAX)
def _pattern(layout: tuple[str, ...]) -> re.Pattern[str]:
    entries = [f":{re.escape(name)} {_FIELDS.get(name, f'({VALUE})')}" for name in layout]
    return re.compile(_START.pattern + ", ".join(entries) + r"\}[ ,]*\n?")


def _ops(columns: dict[str, tuple[str, ...]], preferred: Any) -> Sequence[Op | None]:
    """Convert the texts of each field. This empties ``columns``."""
    indexes, times, processes = (
        _NUMBERS(f"[{','.join(columns.pop(name))}]") if name in columns else repeat(-1)
        for name in ("index", "time", "process")
    )
    kinds, functions = (map(sys.intern, columns.pop(name)) for name in ("type", "f"))
    texts = columns.pop("value", None)
    if not columns.keys() <= {"error", "node"}:
        preferred = Any
    values = repeat(None) if texts is None else plain_values(texts, preferred)
    rows: Iterable[Any] = zip(indexes, times, processes, kinds, functions, values, strict=False)
    ops: list[Any] = [
        None
        if value is UNPARSED
        else Op(index=index, time_ns=time_ns, process=process, type=kind, f=f, value=value)
        for index, time_ns, process, kind, f, value in rows
    ]
    if columns.pop("independent", None):
        ops = [
            None if op is None else _split(op, text)
            for op, text in zip(ops, texts or (), strict=True)
        ]
    for name, column in columns.items():
        items = zip(ops, column, plain_values(column, symbols=name != "key"), strict=True)
        ops = [
            None if op is None else _with_field(op, name, text, item)
            for op, text, item in items
        ]
    return ops


def _split(op: Op, text: str) -> Op | None:
    if text[0] != "[" or len(op.value) != 2:
        return None
    _set_field(op, "key", op.value[0])
    _set_field(op, "value", op.value[1])
    return op


def _with_field(op: Op, name: str, text: str, item: Any) -> Op | None:
    if item is UNPARSED:
        return None
    if name == "key":
        _set_field(op, name, item)
    elif name in ("node", "error"):
        _set_field(op, name, sys.intern(item) if type(item) is str else _described(name, text))
    else:
        _set_field(op, "ext", {**(op.ext or {}), name: item})
    return op


@lru_cache(maxsize=256)
def _described(name: str, text: str) -> str | None:
    (value,) = Reader.of(text).values()
    return plain_error(value) if name == "error" else plain_text(value)
