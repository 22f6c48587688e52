"""Finds the writes in a JSON file that have no value field, as opposed to a value of null.

An ``Op`` has None in both cases, so the file is read again, but only if some write has None.
splitbrain's own files omit a value of null, and are recognized by the exact form of their lines.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.history.field_map import FieldMap
from splitbrain.history.foreign_json import entries
from splitbrain.history.functions import WITH_ARGUMENT
from splitbrain.history.jsonl import encode_op, torn_length
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.renaming import FieldFinder, renamed_event, word_of
from splitbrain.history.text import plain_file, read_utf8

_Record = tuple[int | None, bytes, dict[str, Any]]
"""A line number, the text of the line, and the record. Only plain JSON Lines has the text."""

_DECODE: Final = msgspec.json.Decoder(dict[str, Any]).decode


class MissingValue(msgspec.Struct, kw_only=True):
    """The invocations of the function ``f`` that have no value field.

    Attributes:
        line: the line of the first, or None if it is unknown.
        position: the number of records before the first, if its line is unknown.
        is_own_format: whether splitbrain could have written them all.
        others_have_values: whether the function has a value elsewhere in the file.
    """

    f: str
    line: int | None
    position: int
    count: int = 0
    is_own_format: bool = True
    others_have_values: bool = False


def find_missing_values(path: str | os.PathLike[str], fields: FieldMap) -> list[MissingValue]:
    """Search a file that its reader has accepted."""
    with plain_file(path) as file:
        return _search_file(file, fields)


def _search_file(path: str | os.PathLike[str], fields: FieldMap) -> list[MissingValue]:
    try:
        return _search(_lines(path, only_invocations=not fields.renames), fields)
    except (msgspec.MsgspecError, UnicodeDecodeError):  # the file is not plain JSON Lines
        data = read_utf8(path)
        data = data[: len(data) - torn_length(data)]
        return _search(((line, b"", record) for line, record in entries(data, path)), fields)


def _lines(path: str | os.PathLike[str], *, only_invocations: bool) -> Iterator[_Record]:
    with Path(path).open("rb") as file:
        for number, line in enumerate(file, start=1):
            text = line.strip()
            if not text or (not line.endswith(b"\n") and torn_length(line)):
                continue
            if number > 1 and only_invocations and b"invoke" not in text.lower():
                continue
            record = _DECODE(text)
            if number == 1 and "type" not in record:
                raise msgspec.DecodeError("the first object may contain the whole history")
            yield number, text, record


def _search(records: Iterable[_Record], fields: FieldMap) -> list[MissingValue]:
    finder = FieldFinder(fields) if fields.renames else None
    missing: dict[str, MissingValue] = {}
    with_values = set()
    for position, (line, text, record) in enumerate(records):
        event = renamed_event(record, finder) if finder else record
        f = word_of(event.get("f"))
        if f not in WITH_ARGUMENT or word_of(event.get("type")).lower() != "invoke":
            continue
        if "value" in event:
            with_values.add(f)
        elif word_of(event.get("process")).lower() not in ("nemesis", str(NEMESIS)):
            entry = missing.setdefault(f, MissingValue(f=f, line=line, position=position))
            entry.count += 1
            entry.is_own_format &= _is_own_line(text)
    for f, entry in missing.items():
        entry.others_have_values = f in with_values
    return list(missing.values())


def _is_own_line(text: bytes) -> bool:
    try:
        op = msgspec.json.decode(text, type=Op)
    except msgspec.DecodeError:
        return False
    return op.index >= 0 and encode_op(op) == text
