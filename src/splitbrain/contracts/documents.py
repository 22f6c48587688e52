r"""Helpers for TOML files and JSON schemas.

Error messages need the line number of a key, which ``tomllib`` does not report. Because ``tomllib``
has already validated the text, a small scanner for strings, comments, brackets and headers is
enough.

    >>> lines = line_index('name = "x"\n\n[[scenario]]\nseeds = [\n  1,\n]\non = "sim"\n')
    >>> lines[("scenario", 0)], lines[("scenario", 0, "seeds")], lines[("scenario", 0, "on")]
    (3, 4, 7)
    >>> line_of(lines, ("scenario", 0, "workload"))  # a missing key maps to its table's header
    3
"""

from __future__ import annotations

import inspect
import re
import tomllib
from collections.abc import Mapping
from typing import Any

TomlPath = tuple[str | int, ...]
"""A sequence of keys and, for arrays of tables, 0-based indexes."""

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
    """Return the 1-based line number of every header and key."""
    scan = _Scan()
    line = 1
    for match in _TOKEN.finditer(text):
        scan.feed(match.lastgroup or "other", match.group(), line)
        line += match.group().count("\n")
    scan.feed("newline", "\n", line)
    return scan.lines


def line_of(lines: Mapping[TomlPath, int], path: TomlPath) -> int:
    """Return the line of a path or of its nearest enclosing table, or 1 if there is none."""
    for length in range(len(path), 0, -1):
        if path[:length] in lines:
            return lines[path[:length]]
    return 1


class _Scan:
    """Scans TOML statements: headers, and key/value pairs, whose values it skips."""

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
        """Return the path of a header. An array of tables resolves to its last element."""
        path: TomlPath = ()
        for key in keys:
            path = (*path, key)
            if path in self._arrays:
                path = (*path, self._arrays[path])
        return path


def describe(definition: dict[str, Any], kind: type) -> None:
    """Copy the attribute descriptions from a class's docstring into its JSON schema."""
    descriptions: dict[str, str] = {}
    for base in reversed(kind.__mro__):
        summary, _, attributes = (inspect.getdoc(base) or "").partition("\nAttributes:\n")
        descriptions |= re.findall(
            r"^    (\w+): (.*(?:\n {8}.*)*)", attributes, flags=re.MULTILINE
        )
    definition["description"] = _json_description(summary)
    for name, property_schema in definition.get("properties", {}).items():
        if name in descriptions:
            property_schema["description"] = _json_description(descriptions[name])


def _json_description(text: str) -> str:
    """Join docstring text into one line, and replace Python terms with JSON terms."""
    return " ".join(text.split()).replace("``", "`").replace("None", "null")
