r"""Support for the documents that users write and read: TOML files and JSON schemas.

``tomllib`` does not report the line of a key, which error messages need.  It has already parsed the
text, so a small scanner is enough: it recognises strings, comments, brackets and headers.

    >>> lines = line_index('name = "x"\n\n[[scenario]]\nseeds = [\n  1,\n]\non = "sim"\n')
    >>> lines[("scenario", 0)], lines[("scenario", 0, "seeds")], lines[("scenario", 0, "on")]
    (3, 4, 7)
    >>> line_of(lines, ("scenario", 0, "workload"))  # not in the text: the header of its scenario
    3
"""

from __future__ import annotations

import inspect
import re
import tomllib
from collections.abc import Mapping
from typing import Any

TomlPath = tuple[str | int, ...]
"""Keys and, within arrays of tables, indices from 0."""

_TOKEN = re.compile(
    r"""
    (?P<comment>\#[^\n]*)
  | (?P<long>\"{3}(?:\\.|[^\\])*?\"{3,5} | '{3}.*?'{3,5})
  | (?P<text>\"(?:\\.|[^\"\\\n])*\" | '[^'\n]*')
  | (?P<newline>\n)
  | (?P<open>[\[{])
  | (?P<close>[\]}])
  | (?P<equals>=)
  | (?P<bare>[A-Za-z0-9_-]+)
  | (?P<other>.)
    """,
    re.VERBOSE | re.DOTALL,
)


def line_index(text: str) -> dict[TomlPath, int]:
    """The line, from 1, of each header and of each key."""
    scan = _Scan()
    line = 1
    for match in _TOKEN.finditer(text):
        scan.feed(match.lastgroup or "other", match.group(), line)
        line += match.group().count("\n")
    scan.feed("newline", "\n", line)
    return scan.lines


def line_of(lines: Mapping[TomlPath, int], path: TomlPath) -> int:
    """The line of a path, or of the nearest table around it; 1 if there is none."""
    for length in range(len(path), 0, -1):
        if path[:length] in lines:
            return lines[path[:length]]
    return 1


class _Scan:
    """Reads statements: a header, or a key, ``=`` and a value, which is skipped."""

    def __init__(self) -> None:
        self.lines: dict[TomlPath, int] = {}
        self._table: TomlPath = ()
        self._arrays: dict[TomlPath, int] = {}
        self._begin_statement()

    def _begin_statement(self) -> None:
        self._keys: list[str] = []
        self._open_brackets = 0
        self._depth = 0
        self._in_value = False
        self._line = 0

    def feed(self, kind: str, text: str, line: int) -> None:
        if self._in_value:
            self._depth += (kind == "open") - (kind == "close")
            if kind == "newline" and self._depth <= 0:
                self._begin_statement()
        elif kind == "newline":
            if self._open_brackets and self._keys:
                self._end_header()
            self._begin_statement()
        elif kind == "open":
            self._open_brackets += 1
        elif kind in ("bare", "text"):
            self._line = self._line or line
            self._keys.append(tomllib.loads(f"x={text}")["x"] if kind == "text" else text)
        elif kind == "equals":
            self.lines.setdefault((*self._table, *self._keys), self._line)
            self._in_value = True

    def _end_header(self) -> None:
        *outer_keys, last = self._keys
        path = (*self._resolve(outer_keys), last)
        if self._open_brackets > 1:
            self._arrays[path] = self._arrays.get(path, -1) + 1
            self.lines.setdefault(path, self._line)
        self._table = self._resolve([*outer_keys, last])
        self.lines.setdefault(self._table, self._line)

    def _resolve(self, keys: list[str]) -> TomlPath:
        """The path of a header's keys; an array of tables stands for its last table."""
        path: TomlPath = ()
        for key in keys:
            path = (*path, key)
            if path in self._arrays:
                path = (*path, self._arrays[path])
        return path


def describe(definition: dict[str, Any], kind: type) -> None:
    """Add to each property of a JSON schema what the docstring of its class says of it."""
    descriptions: dict[str, str] = {}
    for base in reversed(kind.__mro__):
        summary, _, attributes = (inspect.getdoc(base) or "").partition("\nAttributes:\n")
        descriptions |= re.findall(
            r"^    (\w+): (.*(?:\n {8}.*)*)", attributes, flags=re.MULTILINE
        )
    definition["description"] = _one_line(summary)
    for name, property_schema in definition.get("properties", {}).items():
        if name in descriptions:
            property_schema["description"] = _one_line(descriptions[name])


def _one_line(text: str) -> str:
    """Text of a docstring on one line, in the terms of JSON."""
    return " ".join(text.split()).replace("``", "`").replace("None", "null")
