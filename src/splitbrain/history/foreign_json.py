"""Reads JSON histories from other programs: JSON lines, an array, or an object with an array.

    # merged                                             [{"process": "a", "type": "invoke", ...},
    {"process":"client-a","type":"invoke","f":"read"}     {"process": "a", "type": "ok", ...}]

``jsonl`` reads the files that splitbrain writes, and passes all others to this module. They may
contain comments (``#``, ``//``, ``;``), blank lines, commas after operations, multi-line objects,
numbers such as 12.0 or "12", ``time`` instead of ``time_ns``, named processes, and errors in
Jepsen's ``[code, detail]`` form.
"""

from __future__ import annotations

import io
import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, cast

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.history.edn_ops import is_transaction
from splitbrain.history.field_map import NO_FIELDS, FieldMap
from splitbrain.history.file_events import (
    NO_PROCESS,
    FileEvents,
    ProcessNames,
    Remarks,
    with_invocations,
    with_processes,
)
from splitbrain.history.functions import READS, WITH_ARGUMENT, WITHOUT_VALUE
from splitbrain.history.history import Mispaired
from splitbrain.history.op import NEMESIS, Op, OpType
from splitbrain.history.renaming import FieldFinder, matching_name, renamed_event, word_of
from splitbrain.history.text import text_of

Fields = Mapping[str, Any]
Entry = tuple[int | None, Any]
"""A line number (if known) and the value on that line."""

_DECODE: Final = msgspec.json.Decoder().decode
_COMMENT: Final = re.compile(rb"#|//|;|```")
_BLANK: Final = re.compile(r"(?:[\s,\ufeff]+|(?:#|//|;|```)[^\n]*)*")
_LEADING_BLANK: Final = re.compile(rb"(?:\s+|(?:#|//|;|```)[^\n]*)*")
_HISTORY_FIELDS: Final = ("history", "operations", "ops", "events")
_TYPES: Final = ("invoke", "ok", "fail", "info")
_MICRO_KEYWORDS: Final = (":r", ":w", ":append", ":read", ":write", ":send", ":poll")
OWN_FIELDS: Final = frozenset({*Op.__struct_fields__, "time"})
"""The standard fields. Any other field goes into the op's ``ext``, as in EDN."""


def gather_foreign(data: bytes, path: str | os.PathLike[str]) -> FileEvents:
    """Read the operations of a UTF-8 file.

    Raises:
        MalformedFile: a value is not an operation. The error includes the line number.
    """
    wrapper: dict[str, Any] = {}
    source = gather_entries(entries(data, path, wrapper), path)
    return msgspec.structs.replace(source, remarks=Remarks(wrapper=wrapper))


def gather_entries(
    values: Iterable[Entry],
    path: str | os.PathLike[str],
    fields: FieldMap = NO_FIELDS,
) -> FileEvents:
    """Convert decoded records to events."""
    ops: list[Op] = []
    lines: list[int | None] = []
    names = ProcessNames()
    finder = FieldFinder(fields) if fields.renames else None
    time_field, times = None, []
    for line, record in values:
        prefix = "" if line is not None else f"operation {len(ops) + 1}: "
        try:
            value = renamed_event(record, finder) if finder and type(record) is dict else record
        except ValueError as error:
            raise MalformedFile(path, line, f"{prefix}{error}") from None
        if not ops and isinstance(value, dict):
            time_field = find_time_field(value)
        if time_field is not None and isinstance(value, dict):
            times.append(value.pop(time_field, None))
        try:
            ops.append(op_of_record(value, names))
        except ValueError as error:
            raise MalformedFile(path, line, f"{prefix}not an operation: {error}") from None
        lines.append(line)
    try:
        ops = list(with_processes(ops, names))
    except Mispaired as error:
        raise MalformedFile(path, lines[error.position], error.problem) from error
    notes = names.assign_numbers(ops)
    if time_field is not None:
        label = ",".join(fields.sources.get("time", ())) or None
        try:
            notes += set_times(ops, time_field, times, label)
        except ValueError as error:
            problem = (
                f"cannot use --field time={label}, because {error}. Give each event a time"
            )
            raise MalformedFile(path, None, problem) from None
    return with_invocations(
        FileEvents(path=path, ops=ops, line_at=lines.__getitem__, notes=notes)
    )


# --- values of a file ---------------------------------------------------------------------------


def entries(
    data: bytes, path: str | os.PathLike[str], wrapper: dict[str, Any] | None = None
) -> Iterator[Entry]:
    """Yield each value in a file with its line number, which is None for array elements.

    If the values are in a member of an object, its other members are added to ``wrapper``.

    Raises:
        MalformedFile: the file is not valid JSON. The error includes the line number.
    """
    start = value_start(data)
    if data[start : start + 1] in (b"[", b"{"):
        try:
            document = _DECODE(memoryview(data)[start:])
        except (msgspec.DecodeError, UnicodeDecodeError):
            pass
        else:
            operations = _operations_in(document, path, {} if wrapper is None else wrapper)
            first_line = data.count(b"\n", 0, start) + 1
            line = first_line if len(operations) == 1 and operations[0] is document else None
            return ((line, value) for value in operations)
    return _entries_by_line(data, path)


def value_start(data: bytes) -> int:
    """Return the offset of the first value, after any comments and whitespace."""
    return cast(re.Match[bytes], _LEADING_BLANK.match(data)).end()


def _operations_in(
    document: Any, path: str | os.PathLike[str], wrapper: dict[str, Any]
) -> list[Any]:
    """Return the operations in a file that consists of a single JSON value."""
    if isinstance(document, list):
        return document
    if not isinstance(document, dict) or document.keys() & {"process", "f", "Input"}:
        return [document]
    lists = [name for name, value in document.items() if isinstance(value, list)]
    if (name := matching_name(lists, _HISTORY_FIELDS)) is not None:
        for other in lists:
            if other != name and _has_same_records(document[name], document[other]):
                problem = f'both "{name}" and "{other}" contain operations. Put all in "{name}"'
                raise MalformedFile(path, None, problem)
        wrapper |= {other: document[other] for other in document if other != name}
        return cast(list[Any], document[name])
    if document.keys() & {"type", "op"}:
        return [document]
    problem = (
        "the file is a single object without a list of operations (fields: "
        f"{', '.join(list(document)[:5]) or 'none'})"
    )
    raise MalformedFile(path, None, f'{problem}. Put the operations in a field named "history"')


def _has_same_records(operations: Sequence[Any], others: Sequence[Any]) -> bool:
    """Return whether another list starts with a record that has most fields of an operation."""
    if not others or not isinstance(others[0], dict):
        return False
    if not operations or not isinstance(operations[0], dict):
        return others[0].keys() >= {"type", "f"}
    return 3 * len(operations[0].keys() & others[0].keys()) >= 2 * len(operations[0])


def _entries_by_line(data: bytes, path: str | os.PathLike[str]) -> Iterator[Entry]:
    lines = (line for block in io.BytesIO(data) for line in block.splitlines())
    for number, line in enumerate(lines, start=1):
        text = line.removeprefix(b"\xef\xbb\xbf").strip(b" \t,")
        if not text or _COMMENT.match(text):
            continue
        try:
            value = _DECODE(text)
        except (msgspec.DecodeError, UnicodeDecodeError) as decode_error:
            error: object = decode_error
            if text[:1] in (b"{", b"[") and "truncated" in str(error):
                yield from _multiline_entries(data, number, path)
                return
            text_of(data, path)  # raises an error if the file is not UTF-8
            if text.startswith(b"{'"):
                error = (
                    "this looks like a printed Python dictionary. Write it with json.dumps "
                    "instead"
                )
            raise MalformedFile(path, number, f"invalid JSON: {error}") from None
        yield number, value


def _multiline_entries(data: bytes, line: int, path: str | os.PathLike[str]) -> Iterator[Entry]:
    text = b"\n".join(data.splitlines()[line - 1 :]).decode(errors="replace")
    decode = json.JSONDecoder().raw_decode
    position = 0
    while True:
        start = cast(re.Match[str], _BLANK.match(text, position)).end()
        line += text.count("\n", position, start)
        if start == len(text):
            return
        try:
            value, position = decode(text, start)
        except (ValueError, RecursionError) as error:
            problem = getattr(error, "msg", "nested too deeply")
            raise MalformedFile(path, line, f"invalid JSON: {problem}") from None
        if isinstance(value, list):
            yield from ((None, item) for item in value)
        else:
            yield line, value
        line += text.count("\n", start, position)


# --- an operation -------------------------------------------------------------------------------


def op_of_record(value: Any, names: ProcessNames) -> Op:
    """Convert a decoded JSON object to an op.

    Raises:
        ValueError: the object is not an operation. The message identifies the field.
    """
    if not isinstance(value, dict):
        raise ValueError("the entry is not a JSON object with the fields process, type and f")
    if type(value.get("value")) is list:
        value["value"] = without_colons(value["value"])
    process, name = _process(value, names)
    kind = str(_required_field(value, "type")).strip().removeprefix(":").lower()
    if kind not in _TYPES:
        raise ValueError(
            f"invalid value {value['type']!r} for field type: expected invoke, ok, fail or "
            "info. To translate it, add an option such as "
            f"--field type:invoke={word_of(value['type'])[:40]}"
        )
    f = "txn" if _is_omitted(value, "f") else _required_field(value, "f")
    if not isinstance(f, str) or not f.strip():
        raise ValueError(
            f"invalid value {f!r} for field f: expected a function name such as read. "
            f"To translate it, add an option such as --field f:read={word_of(f)[:40]}"
        )
    ext = value.get("ext")
    if ext is not None and not isinstance(ext, dict):
        raise ValueError(f"invalid value {ext!r} for field ext: expected an object")
    extra = {key: item for key, item in value.items() if key not in OWN_FIELDS}
    if extra:
        ext = {**extra, **(ext or {})}
    return Op(
        index=_integer_field(value, "index"),
        time_ns=_integer_field(
            value, "time_ns" if value.get("time_ns") is not None else "time"
        ),
        process=process,
        type="info" if process == NEMESIS else cast(OpType, kind),
        f=f.strip().removeprefix(":"),
        key=value.get("key"),
        value=value.get("value"),
        node=_text(value.get("node")),
        error=_text(value.get("error")),
        ext=ext if name is None else {**(ext or {}), "process": name},
    )


def _is_omitted(fields: Fields, name: str) -> bool:
    """Return whether the field is missing from a transaction, where it is optional."""
    return fields.get(name) is None and is_transaction(fields.get("value"))


def _required_field(fields: Fields, name: str) -> Any:
    value = fields.get(name)
    if value is None:
        raise ValueError(f"missing required field `{name}`{_suggestion(fields, name)}")
    return value


def _suggestion(fields: Fields, name: str) -> str:
    """Suggest the option that takes a required field from one of the record's other fields."""
    others = [other for other in fields if other not in OWN_FIELDS]
    words = {"type": _TYPES, "f": (*READS, *WITH_ARGUMENT, *WITHOUT_VALUE)}.get(name, ())
    fitting = [other for other in others if other.lower() == name] or [
        other
        for other in others
        if word_of(fields[other]).lower() in words or (not words and type(fields[other]) is int)
    ]
    if len(fitting) == 1:
        return f'. If it is in the field "{fitting[0]}", add --field {name}={fitting[0]}'
    if not others:
        return ""
    return f". If it is in another field ({', '.join(others[:8])}), add --field {name}=FIELD"


def without_colons(value: Any) -> Any:
    """Return a transaction with functions such as ``":w"`` as ``"w"``, and other values as they are."""
    if type(value) is not list or not value or not all(map(_is_keyword_micro, value)):
        return value
    return [[micro[0][1:], *micro[1:]] for micro in value]


def _is_keyword_micro(micro: Any) -> bool:
    return type(micro) is list and bool(micro) and micro[0] in _MICRO_KEYWORDS


def _process(fields: Fields, names: ProcessNames) -> tuple[int, str | None]:
    if _is_omitted(fields, "process"):
        return NO_PROCESS, None
    value = _required_field(fields, "process")
    number = _integer(value)
    if number is not None:
        return number, None
    if not isinstance(value, str) or not value.strip():
        raise ValueError(
            f"invalid value {value!r} for field process: expected a number or a name"
        )
    if value.strip().removeprefix(":").lower() == "nemesis":
        return NEMESIS, None
    return names.number(value.strip()), value.strip()


def _integer_field(fields: Fields, name: str) -> int:
    value = fields.get(name)
    number = -1 if value is None or value == "" else _integer(value)
    if number is None:
        unit = " number of nanoseconds (seconds times 1e9)" if name.startswith("time") else ""
        raise ValueError(f"invalid value {value!r} for field {name}: expected an integer{unit}")
    return number


def _integer(value: Any) -> int | None:
    if isinstance(value, str):
        return int(value) if re.fullmatch(r"\s*-?[0-9]{1,19}\s*", value) else None
    if isinstance(value, float):
        return int(value) if value.is_integer() else None
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def _text(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, list) and len(value) == 2 and isinstance(value[0], str):
        detail = value[1] if isinstance(value[1], str) else _text(value[1])
        return f"{value[0]}: {detail}"
    return msgspec.json.encode(value).decode()


# --- times under other names and in other units -----------------------------------------------


_TIME_FIELD: Final = re.compile(
    r"@?(?:time|timestamp|ts|date|datetime)(?:[_-]?(ns|nanos|us|micros|ms|millis|s|secs?|seconds))?"
    r"|t[_-](ns|us|ms|s)",
    re.IGNORECASE,
)
_UNIT_NS: Final = {
    **dict.fromkeys(("ns", "nanos"), 1),
    **dict.fromkeys(("us", "micros"), 10**3),
    **dict.fromkeys(("ms", "millis"), 10**6),
    **dict.fromkeys(("s", "sec", "secs", "seconds"), 10**9),
}
_UNIT_NAMES: Final = {
    1: "nanoseconds",
    10**3: "microseconds",
    10**6: "milliseconds",
    10**9: "seconds",
}
_EPOCH_RANGE_NS: Final = (10**18, 4 * 10**18)
"""The years 2001 to 2096, in nanoseconds since 1970."""
_DATE: Final = re.compile(
    r"\s*(\d{4}-?\d\d-?\d\d[Tt ]\d\d:?\d\d:?\d\d)(?:[.,](\d+))?\s*([Zz]|[+-]\d\d:?\d\d)?\s*"
)


def find_time_field(event: Mapping[str, Any]) -> str | None:
    """Return the name of an event's time field, or None if it needs no conversion or is absent."""
    field = next(
        (name for name in ("time_ns", "time") if event.get(name) not in (None, "")), None
    )
    if field is not None:
        is_date = isinstance(event[field], str) and _DATE.fullmatch(event[field])
        return field if is_date else None
    return next((name for name in event if _TIME_FIELD.fullmatch(name)), None)


def set_times(
    ops: Sequence[Op], name: str, values: Sequence[Any], label: str | None = None
) -> tuple[str, ...]:
    """Set the times of the ops in place, from the values of the named field, and return notes.

        {"time_ms": 12, ...}   {"timestamp": 1734757805.25, ...}
        {"ts": "2024-12-21T05:10:05.25Z", ...}

    The unit is inferred from the field name, or from the magnitude of Unix timestamps. If it cannot
    be inferred, the order of the events is still correct, and a note is added. If some events have
    no time, all times are ignored, also with a note. ``label`` is the field in ``--field time``,
    if that option was given.

    Raises:
        ValueError: the user named the field, but its times cannot be used.
    """
    try:
        times, unit = times_and_unit(name, values)
    except ValueError as error:
        if label is not None:
            raise
        for op, value in zip(ops, values, strict=True):
            if value is not None:  # it remains an unused field, which the verdict accounts for
                msgspec.structs.force_setattr(op, "ext", {**(op.ext or {}), name: value})
        return (f'the times in field "{name}" are ignored, because {error}',)
    start_ns = min(times)
    if start_ns >= _EPOCH_RANGE_NS[0]:  # op times are relative to the start of the test
        times = [time_ns - start_ns for time_ns in times]
    for op, time_ns in zip(ops, times, strict=True):
        msgspec.structs.force_setattr(op, "time_ns", time_ns)
    return () if unit is None else (f'times are read from field "{label or name}", {unit}',)


def times_and_unit(name: str, values: Sequence[Any]) -> tuple[Sequence[int], str | None]:
    """Return the times, and a note about their unit if the field name does not specify it.

    Raises:
        ValueError: the times are not comparable.
    """
    if set(map(type, values)) == {str} and _DATE.fullmatch(values[0]):
        return _date_times(values), None
    numbers = [_number(value, position) for position, value in enumerate(values)]
    match = _TIME_FIELD.fullmatch(name)
    unit_suffix = None if match is None else match[1] or match[2]
    if unit_suffix is not None:
        return _in_nanoseconds(numbers, _UNIT_NS[unit_suffix.lower()]), None
    low, high = min(numbers), max(numbers)
    for unit, unit_name in _UNIT_NAMES.items():
        if _EPOCH_RANGE_NS[0] <= low * unit <= high * unit <= _EPOCH_RANGE_NS[1]:
            return _in_nanoseconds(numbers, unit), f"in {unit_name} since 1970"
    unit = 1 if all(type(number) is int for number in numbers) else 10**9
    note = f"whose unit is unknown; they are treated as {_UNIT_NAMES[unit]}"
    return _in_nanoseconds(numbers, unit), note


def _in_nanoseconds(numbers: Sequence[int | float], unit: int) -> Sequence[int]:
    return [
        number * unit if type(number) is int else round(number * unit) for number in numbers
    ]


def _number(value: Any, position: int) -> int | float:
    if type(value) is str and re.fullmatch(r"\s*\d{1,19}\s*", value):
        return int(value)
    if type(value) not in (int, float) or value < 0:
        problem = (
            "has no such field" if value is None else f"has the invalid time {str(value)[:40]}"
        )
        raise ValueError(f"event {position} {problem}")
    return value  # type: ignore[no-any-return]


def _date_times(values: Sequence[str]) -> Sequence[int]:
    """Convert dates to nanoseconds since 1970. Either all or none must have a time zone."""
    first = _DATE.fullmatch(values[0])
    zoned = first is not None and first[3] is not None
    times = []
    for position, value in enumerate(values):
        match = _DATE.fullmatch(value)
        if match is None or (match[3] is not None) != zoned:
            raise ValueError(
                f"the timestamp {value[:40]} of event {position} is not in the same format as "
                f"the file's first timestamp, {values[0][:40]}"
            )
        date = datetime.fromisoformat(match[1] + (match[3] or "Z").upper())
        seconds = int(date.timestamp())
        times.append(seconds * 10**9 + int((match[2] or "0")[:9].ljust(9, "0")))
    return times


def date_ns(text: str) -> int | None:
    """Return a date or a string of digits as a number, or None for any other text."""
    try:
        return _date_times([text])[0] if _DATE.fullmatch(text) else _integer(text)
    except ValueError:
        return None
