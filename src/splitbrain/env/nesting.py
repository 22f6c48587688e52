"""Parsing of external JSON and TOML with a limit on nesting depth.

Parsers are recursive, and so is the code that later compares, copies or prints a value. Catching
the parser's RecursionError is not enough, because a value that only just parses would fail in a
later step, such as the storing of a run's history. A parsed TOML document is therefore measured.
JSON is measured as text, which is faster, and also works for values that are decoded into structs.

    >>> decode_json('{"a": ["[[["]}')
    {'a': ['[[[']}
    >>> decode_json("[" * 1000 + "]" * 1000)
    Traceback (most recent call last):
    ...
    splitbrain.env.nesting.NestedTooDeeply: a value is nested too deeply (more than 200 levels)
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Any, Final, TypeVar, overload

import msgspec

from splitbrain.errors import MalformedFile

_T = TypeVar("_T")

DEPTH_MAX: Final = 200
"""The limit for files, options and replies written by users or their programs."""
_RECORD_DEPTH_MAX: Final = DEPTH_MAX + 20
"""The limit for splitbrain's own files, which nest user values a few levels deep."""

_NOT_STRUCTURE: Final = bytes(set(range(256)) - set(b'"[]{}'))
_SQUARE: Final = bytes.maketrans(b"{}", b"[]")
_USUAL_DEPTH: Final = 6
_STEPS: Final = {**dict.fromkeys(b"[{", 1), **dict.fromkeys(b"]}", -1)}
_LONG_TOML_KEY: Final = (
    r"""(?:\.[ \t]*+(?:[\w-]++|"(?:\\.|[^"\\\n])*+"|'[^'\n]*+')[ \t]*+){1000}"""
)
"""tomllib does not recurse for a dotted key, but needs memory that is quadratic in its length."""


class NestedTooDeeply(msgspec.DecodeError, ValueError):
    """A value exceeds the nesting limit. Handlers for malformed JSON also catch this error."""

    def __init__(self, limit: int = DEPTH_MAX) -> None:
        super().__init__(f"a value is nested too deeply (more than {limit} levels)")


def check_json_depth(text: bytes | str, limit: int = DEPTH_MAX) -> None:
    """Raise NestedTooDeeply if the JSON text exceeds the limit. The text may be malformed."""
    if len(text) <= limit:
        return
    data = text.encode(errors="replace") if isinstance(text, str) else bytes(text)
    if b"\\" in data:
        data = data.replace(b"\\\\", b"").replace(b'\\"', b"")
    structure = data.translate(_SQUARE, _NOT_STRUCTURE)
    outer = brackets = b"".join(structure.replace(b'""', b"").split(b'"')[::2])
    for _ in range(_USUAL_DEPTH):  # each pass removes at most one level
        outer = outer.replace(b"[]", b"")
    if len(outer) + _USUAL_DEPTH <= limit:
        return
    if max(accumulate(map(_STEPS.__getitem__, brackets)), default=0) > limit:
        raise NestedTooDeeply(limit)


@overload
def decode_json(text: bytes | str, kind: type[_T], *, limit: int = DEPTH_MAX) -> _T: ...
@overload
def decode_json(text: bytes | str, *, limit: int = DEPTH_MAX) -> Any: ...
def decode_json(text: bytes | str, kind: Any = Any, *, limit: int = DEPTH_MAX) -> Any:
    """Decode JSON text into a value of type ``kind``.

    Raises:
        msgspec.DecodeError: the text is malformed, is not UTF-8, or is nested too deeply.
    """
    check_json_depth(text, limit)
    try:
        return msgspec.json.decode(text, type=kind)
    except UnicodeError as error:
        raise msgspec.DecodeError(
            f"a string in the input is not valid UTF-8: {error}"
        ) from error


def decode_record(data: bytes, kind: type[_T]) -> _T:
    """Decode a JSON file that splitbrain wrote, such as spec.json, with a higher depth limit."""
    return decode_json(data, kind, limit=_RECORD_DEPTH_MAX)


def parse_toml(text: str, path: object) -> dict[str, Any]:
    """Parse TOML text. ``path`` is used only in error messages.

    Raises:
        tomllib.TOMLDecodeError: the text is not valid TOML.
        MalformedFile: a value is nested too deeply, or a number has too many digits.
    """
    import tomllib  # imported lazily, because most checks never read TOML

    if re.search(_LONG_TOML_KEY, text):
        raise MalformedFile(path, None, str(NestedTooDeeply()))
    try:
        with reject_deep_nesting(path):
            values = tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        raise
    except ValueError as error:  # from int()
        raise MalformedFile(
            path, None, "the file contains a number with too many digits to parse"
        ) from error
    _check_value(values, path, None)  # table headers, dotted keys and brackets all add depth
    return values


def limit_depth(
    entries: Iterable[tuple[int | None, Any]], path: str | os.PathLike[str]
) -> Iterator[tuple[int | None, Any]]:
    """Yield the (line, value) entries of a parsed file, checking the depth of each value.

    Raises:
        MalformedFile: a value is nested too deeply.
    """
    for line, value in entries:
        _check_value(value, path, line)
        yield line, value


def _check_value(value: Any, path: object, line: int | None) -> None:
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        containers = [item for item in level if isinstance(item, dict | list)]
        if not containers:
            return
        level = [
            item
            for container in containers
            for item in (container.values() if isinstance(container, dict) else container)
        ]
    raise MalformedFile(path, line, str(NestedTooDeeply()))


@contextlib.contextmanager
def reject_deep_nesting(path: object) -> Iterator[None]:
    """Convert a RecursionError in the reading or checking of a file to MalformedFile."""
    try:
        yield
    except RecursionError:
        problem = "a value is nested too deeply (the limit is a few hundred levels)"
        raise MalformedFile(path, None, problem) from None
