r"""Reads the operations that Jepsen tests print in ``history.txt`` and ``jepsen.log``.

    0	:invoke	:write	[1 3]
    0	:info	:write	[1 3]	:timeout
    2024-01-06 15:07:52,664{GMT}	INFO	[jepsen worker 0] jepsen.util: 0	:invoke	:read	nil
    INFO [2019-04-17 17:38:16,855] jepsen worker 0 - jepsen.util 0	:ok	:read	3

The process, type, function and value are EDN. They may be followed by an error in free text, which
can span several lines. All other log lines are ignored.

**etcd logs** are a corpus of such logs. Each covers one compare-and-set register and has no times:

    INFO  jepsen.util - 4	:invoke	:cas	[2 4]
    INFO  jepsen.util - 4	:fail	:cas	[2 4]

In these logs, a failed cas found a different value, so its completion gets the ``ext`` {"mismatch":
true}. The value ``:timed-out`` marks a timeout. A read that timed out has failed, while a write or
cas has an unknown outcome.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Sequence
from itertools import islice, zip_longest
from typing import Any, Final, cast

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.history.edn_data import EdnError, EdnMap, Keyword, Reader
from splitbrain.history.edn_ops import op_of_value, quick_ops, value_text
from splitbrain.history.file_events import FileEvents, ProcessNames, Remarks
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.text import read_text

COMMENT: Final = re.compile(r"\s*(?:;|//|```|#(?![A-Za-z{_]))")
"""Matches a comment, but not an EDN form that starts with ``#``."""
ETCD_LINE: Final = re.compile(
    r"INFO\s+jepsen\.util - (\d+)\s+:(invoke|ok|fail|info)\s+:(\w+)\s+(.*\S)\s*"
)
_EVENT: Final = re.compile(
    r"\s*(:?[\w.-]+)\s+(:invoke|:ok|:fail|:info)\s+(:[^\s,;\"()\[\]{}\\]+|\"[^\"\\]*\"|nil)\s+(\S.*)"
)
_EVENT_START: Final = re.compile(r"\s*:?[\w.-]+\s+:(?:invoke|ok|fail|info)\b")
_LOG_LINE: Final = re.compile(
    r"(?:\d{4}-\d\d-\d\d[\sT]\S+\s+)?(?:TRACE|DEBUG|INFO|WARN|ERROR|FATAL)\s+[\[\w]"
)
_LOGGED_EVENT: Final = re.compile(r"\sjepsen\.(?:util|print)(?::| -)?\s+(.*)")
_COLOR: Final = re.compile(r"\x1b\[[\d;]*m")
_BATCH: Final = 1000
_HEAD: Final = 1 << 16


def is_event(line: str) -> bool:
    """Return whether a line is an operation in the format of history.txt."""
    return _EVENT.fullmatch(line) is not None


def is_log_line(line: str) -> bool:
    return _LOG_LINE.match(_COLOR.sub("", line)) is not None


def gather_jepsen_text(path: str | os.PathLike[str], *, keep_text: bool = True) -> FileEvents:
    """Read the operations in a history.txt or jepsen.log.

    Raises:
        MalformedFile: the file cannot be read, or contains a malformed operation.
    """
    ops: list[Op] = []
    lines: list[int] = []
    names = ProcessNames()
    stray_lines: list[int] = []
    events = _events(read_text(path), path, stray_lines)
    for line, fields, simple_op in _with_simple_ops(events, keep_text):
        try:
            ops.append(simple_op or _op(fields, len(ops), line, names))
        except EdnError as error:
            raise MalformedFile(path, line, f"not an operation: {error.problem}") from None
        lines.append(line)
    notes = names.assign_numbers(ops)
    unused = {f"text from line {stray_lines[0]}": len(stray_lines)} if stray_lines else {}
    return FileEvents(
        path=path,
        ops=ops,
        line_at=lines.__getitem__,
        notes=notes,
        remarks=Remarks(unused=unused),
    )


def client_values(
    path: str | os.PathLike[str], ops: Sequence[Op], positions: Collection[int]
) -> dict[int, Any]:
    """Return the values that a history.txt has for some client events of the same history.

    Raises:
        MalformedFile: the file is malformed, or records other events than ``ops``.
    """
    clients = (position for position, op in enumerate(ops) if op.process != NEMESIS)
    events = (event for event in _events(read_text(path), path) if event[1][0] != ":nemesis")
    problem = "the operations differ from those in history.edn. Use the files of one test"
    values = {}
    for position, event in zip_longest(clients, events):
        if position is None or event is None:
            raise MalformedFile(path, None, problem)
        op, (line, fields) = ops[position], event
        if fields[:3] != (str(op.process), f":{op.type}", f":{op.f}"):
            raise MalformedFile(path, line, problem)
        if position in positions:
            try:
                values[position] = _op(fields, position, line, ProcessNames()).value
            except EdnError as error:
                raise MalformedFile(path, line, f"not an operation: {error.problem}") from None
    return values


def gather_etcd_log(path: str | os.PathLike[str]) -> FileEvents:
    """Read the operations in an etcd log, as described in the module docstring.

    Raises:
        MalformedFile: the file cannot be read, or a line is not an event.
    """
    for number, line in enumerate(read_text(path).split("\n"), start=1):
        if line.strip() and not COMMENT.match(line) and not ETCD_LINE.fullmatch(line.strip()):
            problem = "not an event: expected 'INFO  jepsen.util - PROCESS :type :f VALUE'"
            raise MalformedFile(path, number, problem)
    source = gather_jepsen_text(path, keep_text=False)
    ops = [_etcd_op(op, source, position) for position, op in enumerate(source.ops)]
    return msgspec.structs.replace(source, ops=ops)


def _etcd_op(op: Op, source: FileEvents, position: int) -> Op:
    if op.value == "timed-out":
        return msgspec.structs.replace(op, value=None, error="timed-out", ext=None)
    if op.f == "cas" and not (isinstance(op.value, list) and len(op.value) == 2):
        problem = f"invalid value {value_text(op.value)} for a cas: expected [old new]"
        raise source.malformed(position, problem)
    mismatch = op.f == "cas" and op.type == "fail"
    return msgspec.structs.replace(op, ext={"mismatch": True} if mismatch else None)


def _events(
    text: str, path: str | os.PathLike[str], stray_lines: list[int] | None = None
) -> Iterator[tuple[int, tuple[str, str, str, str]]]:
    """Yield the line number and fields of each operation: process, type, function and the rest.

    The lines of a history.txt that cannot continue an error are added to ``stray_lines``.
    """
    if "\x1b" in text:
        text = _COLOR.sub("", text)
    all_lines = text.split("\n")
    is_log = any(map(is_log_line, text[:_HEAD].split("\n"))) and _is_log(all_lines)
    has_events = may_continue = False
    for number, line in enumerate(all_lines, start=1):
        logged_event = _LOGGED_EVENT.search(line) if is_log else None
        if is_log and logged_event is None:
            continue
        event = line if logged_event is None else logged_event[1]
        match = _EVENT.fullmatch(event)
        if match is not None:
            has_events, may_continue = True, match[2] in (":fail", ":info")
            yield number, cast(tuple[str, str, str, str], match.groups())
        elif _EVENT_START.match(event) or not (
            has_events or is_log or _is_blank(event) or is_log_line(event)
        ):
            problem = (
                "not an operation: expected PROCESS, :type, :f and VALUE, separated by tabs"
            )
            raise MalformedFile(path, number, problem)
        elif stray_lines is not None and not (may_continue or is_log or _is_blank(event)):
            stray_lines.append(number)


def _is_log(lines: Sequence[str]) -> bool:
    """Distinguish a log from a history.txt whose errors look like log lines."""
    logged = (_LOGGED_EVENT.search(line) for line in lines)
    return any(match and is_event(match[1]) for match in logged) or not any(
        map(is_event, lines)
    )


def _is_blank(line: str) -> bool:
    return not line.strip() or line.lstrip().startswith((";", "#", "//", "```"))


def _with_simple_ops(
    events: Iterator[tuple[int, tuple[str, str, str, str]]], keep_text: bool
) -> Iterator[tuple[int, tuple[str, str, str, str], Op | None]]:
    """Add the op of each event that the fast path for EDN can convert."""
    start = 0
    while batch := list(islice(events, _BATCH)):
        texts = [_map_text(fields, index) for index, (_, fields) in enumerate(batch, start)]
        for (line, fields), op in zip(
            batch, quick_ops(texts, start, keep_text=keep_text), strict=True
        ):
            yield line, fields, op
        start += len(batch)


def _map_text(fields: tuple[str, str, str, str], index: int) -> str:
    process, kind, f, rest = fields
    value, _, error = rest.rstrip().partition("\t")
    if error[:1] not in ":[":
        return ""  # any other error is not EDN
    error_field = f", :error {error}" if error else ""
    return f"{{:index {index}, :process {process}, :type {kind}, :f {f}, :value {value}{error_field}}}"


def _op(fields: tuple[str, str, str, str], index: int, line: int, names: ProcessNames) -> Op:
    return op_of_value(_map_of_fields(fields, index), index, line, names.number)


def _map_of_fields(fields: tuple[str, str, str, str], index: int) -> EdnMap:
    reader = Reader.of(fields[3])
    token = reader.significant()
    if token is None:
        raise EdnError(1, "the line has no value after its process, type and function")
    entries: dict[str, Any] = {"index": index, "value": reader.value(token)}
    for name, text in zip(("process", "type", "f"), fields, strict=False):
        entries[name] = next(Reader.of(text).values())
    error = reader.rest().strip()
    if error:
        entries["error"] = _error(error)
    return EdnMap(tuple((Keyword(name), value) for name, value in entries.items()))


def _error(text: str) -> Any:
    """Parse an error as EDN if it is a keyword or a vector, and otherwise keep it as text."""
    try:
        values = list(Reader.of(text).values())
    except EdnError:
        return text
    return values[0] if len(values) == 1 and text[0] in ":[" else text
