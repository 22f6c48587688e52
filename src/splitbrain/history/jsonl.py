"""Histories as JSON lines, written during the test and still readable after a crash.

Complete lines are appended in batches, with one ``write`` call per batch, so a crash of the writer
can truncate only the last line. The reader drops a truncated last line and adds a note. Any other
malformed content is an error that identifies the file, line and field. ``foreign_json`` reads JSON
from other programs.

    {"index":0,"time_ns":1200,"process":0,"type":"invoke","f":"write","key":"x","value":3}

Attributes that have their default value are omitted. Mappings are written in sorted order, so equal
ops produce identical bytes.
"""

from __future__ import annotations

import contextlib
import io
import os
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final, Generic, TypeVar

import msgspec

from splitbrain.env.nesting import DEPTH_MAX, NestedTooDeeply, check_json_depth
from splitbrain.errors import HostError, MalformedFile
from splitbrain.history.event_order import order_events
from splitbrain.history.file_events import FileEvents, LineAt
from splitbrain.history.foreign_json import (
    OWN_FIELDS,
    find_time_field,
    gather_foreign,
    set_times,
    value_start,
)
from splitbrain.history.history import History
from splitbrain.history.op import Op, OpType
from splitbrain.history.text import read_utf8, utf8_of


class _HistoryObject(msgspec.Struct, forbid_unknown_fields=True):
    history: msgspec.Raw


class _TimeField(msgspec.Struct):
    time: int = -1


_Scalar = int | float | str | bool | None
_Depth1 = _Scalar | list[_Scalar] | dict[str, _Scalar]
_Depth2 = _Scalar | list[_Depth1] | dict[str, _Depth1]
_Depth3 = _Scalar | list[_Depth2] | dict[str, _Depth2]


class _UsualEvent(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """An event without extra fields or deep values. Only other events need passes for those."""

    process: int
    type: OpType
    f: str
    index: int = -1
    time_ns: int = -1
    time: int = -1
    key: _Depth1 = None
    value: _Scalar | list[_Depth3] | dict[str, _Depth2] = None
    node: str | None = None
    error: str | None = None
    ext: dict[str, _Depth3] | None = None


_USUAL_DECODER: Final = msgspec.json.Decoder(_UsualEvent)
_ENCODER: Final = msgspec.json.Encoder(order="deterministic")
_DECODER: Final = msgspec.json.Decoder(Op)
_ARRAY_DECODER: Final = msgspec.json.Decoder(list[Op])
_TIME_DECODER: Final = msgspec.json.Decoder(_TimeField)
_TIME_ARRAY_DECODER: Final = msgspec.json.Decoder(list[_TimeField])
_OBJECT_DECODER: Final = msgspec.json.Decoder(_HistoryObject)
_BLOCK: Final = 1 << 18
"""Small enough that the events of a block stay in the CPU's cache."""
_LINE_MAX: Final = 1 << 22
_DEPTH_MAX: Final = DEPTH_MAX + 20
"""Allows for the extra levels in which a run wraps its clients' values."""
_OwnFields: Any = msgspec.defstruct(
    "_OwnFields",
    [(name, msgspec.Raw, msgspec.Raw()) for name in sorted(OWN_FIELDS)],
    forbid_unknown_fields=True,
    gc=False,
)
_OWN_DECODER: Final = msgspec.json.Decoder(_OwnFields)
"""Detects the extra fields that ``_DECODER`` drops."""
_OWN_ARRAY_DECODER: Final = msgspec.json.Decoder(list[_OwnFields])

encode_op = _ENCODER.encode
"""Encode an op or other record as JSON, without a newline. Equal records give identical bytes."""


class JsonlWriter:
    """Appends records to a file as JSON lines.

    ``write`` only buffers a record. ``flush`` passes the buffer to the operating system in a single
    write, after which the records survive a SIGKILL of this process. The caller decides how often
    to flush (the driver does so at most every 10 ms).

    Args:
        path: the file to append to. It is created if it does not exist.

    Raises:
        HostError: the file cannot be opened or written, for example because the disk is full.
    """

    __slots__ = ("_buffer", "_fd", "_torn", "path")

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = Path(path)
        self._buffer: list[bytes] = []
        self._torn = False
        try:
            self._fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        except OSError as error:
            raise _host_error(self.path, "open", error) from error

    def write(self, record: Any) -> None:
        """Buffer one record (a struct or a mapping) until the next flush."""
        self._buffer.append(_ENCODER.encode(record))

    def flush(self) -> None:
        """Pass all buffered lines to the operating system."""
        if self._torn:
            self._buffer = []  # anything after a truncated line would be unreadable
        if not self._buffer:
            return
        self._buffer.append(b"")
        data = memoryview(b"\n".join(self._buffer))
        self._buffer = []
        try:
            while data:
                data = data[os.write(self._fd, data) :]
        except OSError as error:
            self._torn = True
            raise _host_error(self.path, "write", error) from error

    def close(self) -> None:
        """Flush and close the file. Further calls have no effect."""
        if self._fd < 0:
            return
        try:
            self.flush()
        finally:
            os.close(self._fd)
            self._fd = -1

    def __enter__(self) -> JsonlWriter:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()


def write_history(path: str | os.PathLike[str], history: History) -> None:
    """Write a history to a file, replacing any existing file."""
    lines = [_ENCODER.encode(op) for op in history]
    lines.append(b"")
    try:
        Path(path).write_bytes(b"\n".join(lines))
    except OSError as error:
        raise _host_error(Path(path), "write", error) from error


def read_history(path: str | os.PathLike[str]) -> tuple[History, tuple[str, ...]]:
    """Read a history, and return it with notes about omissions and assumptions.

    Raises:
        MalformedFile: the file does not exist, a line is not an op, or the ops do not form a valid
            history.
    """
    settled = order_events(gather(path))
    return settled.history, settled.notes


def decode_history(
    data: bytes, path: str | os.PathLike[str]
) -> tuple[History, tuple[str, ...]]:
    """Like ``read_history``, but from the file's bytes. ``path`` is used only in messages."""
    data = utf8_of(data, path)
    settled = order_events(_gather_data(data, path, partial(_line_number, data)))
    return settled.history, settled.notes


def gather(path: str | os.PathLike[str]) -> FileEvents:
    """Read the operations of a file, in file order.

    The file's contents are not kept in memory. They are read again if a line number is needed.

    Raises:
        MalformedFile: the file does not exist, or a line is not an op.
    """

    def line_at(position: int) -> int:
        return _line_number(read_utf8(path), position)

    with contextlib.suppress(msgspec.MsgspecError, UnicodeDecodeError, OSError):
        with Path(path).open("rb", buffering=0) as file:
            ops, notes = _read_blocks(file, path)
        return FileEvents(path=path, ops=ops, line_at=line_at, notes=notes)
    return _gather_data(read_utf8(path), path, line_at)


def _gather_data(data: bytes, path: str | os.PathLike[str], line_at: LineAt) -> FileEvents:
    with contextlib.suppress(msgspec.MsgspecError, UnicodeDecodeError):
        start = value_start(data)
        if data.startswith((b"[", b'{"history"'), start):
            ops, notes = _ops_of_array(data[start:] if start else data)
            return FileEvents(path=path, ops=ops, line_at=lambda _: None, notes=notes)
        ops, notes = _read_blocks(io.BytesIO(data), path)
        return FileEvents(path=path, ops=ops, line_at=line_at, notes=notes)
    reject_too_deep(data, path)
    torn_bytes = torn_length(data)
    source = gather_foreign(data[: len(data) - torn_bytes], path)
    notes = torn_line_notes(path, data.count(b"\n") + 1, torn_bytes)
    return msgspec.structs.replace(source, notes=notes + source.notes)


def reject_too_deep(data: bytes, path: str | os.PathLike[str]) -> None:
    if _is_too_deep(data):
        lines = enumerate(data.split(b"\n"), start=1)
        line = next((number for number, text in lines if _is_too_deep(text)), None)
        raise MalformedFile(path, line, str(NestedTooDeeply()))


def _is_too_deep(data: bytes) -> bool:
    try:
        check_json_depth(data, _DEPTH_MAX)
    except NestedTooDeeply:
        return True
    return False


def _read_blocks(
    file: BinaryIO | io.FileIO, path: str | os.PathLike[str]
) -> tuple[list[Op], tuple[str, ...]]:
    """Read a file in blocks, so that its bytes and its ops are never in memory together.

    Raises:
        MsgspecError, UnicodeDecodeError: the file is not in splitbrain's own format.
    """
    ops: list[Op] = []
    notes: tuple[str, ...] = ()
    for block in _event_blocks(file, path):
        ops += block.ops
        notes += block.notes
    if ops and ops[0].time_ns == -1:
        file.seek(0)
        notes += _set_renamed_times(ops, line_blocks(file))
    return ops, notes


def gather_blocks(path: str | os.PathLike[str]) -> Iterator[FileEvents]:
    """Read a file a few megabytes at a time.

    Raises:
        MsgspecError, UnicodeDecodeError: the file is not in splitbrain's own format.
    """
    with Path(path).open("rb", buffering=0) as file:
        first_line = next(line_blocks(file), b"").lstrip().partition(b"\n")[0]
        first = msgspec.json.decode(first_line, type=dict[str, Any])
        if first.keys().isdisjoint(("time", "time_ns")) and find_time_field(first):
            raise msgspec.DecodeError("the times are not in the field time or time_ns")
        file.seek(0)
        yield from _event_blocks(
            file, path, _LINE_MAX
        )  # the first block must be representative


def _event_blocks(
    file: BinaryIO | io.FileIO, path: str | os.PathLike[str], size: int = _BLOCK
) -> Iterator[FileEvents]:
    for block in line_blocks(file, size):
        if block.endswith(b"\n") or not (torn_bytes := torn_length(block)):
            yield FileEvents(path=path, ops=ops_of_lines(block), line_at=lambda _: None)
        else:
            file.seek(0)
            line = 1 + sum(earlier.count(b"\n") for earlier in line_blocks(file))
            notes = torn_line_notes(path, line, torn_bytes)
            yield FileEvents(path=path, ops=[], line_at=lambda _: None, notes=notes)


def line_blocks(file: BinaryIO | io.FileIO, size: int = _BLOCK) -> Iterator[bytes]:
    """Yield blocks of complete lines, and then any text after the last newline."""
    rest = b""
    while block := file.read(size):
        end = block.rfind(b"\n") + 1
        if not end and len(rest) >= _LINE_MAX:
            raise msgspec.DecodeError(
                "the file has a very long line, so a slower JSON Lines reader will be used"
            )
        if end:
            yield rest + block[:end]
            rest = b""
        rest += block[end:]
    if rest:
        yield rest


def _set_renamed_times(ops: list[Op], blocks: Iterable[bytes]) -> tuple[str, ...]:
    """Set the times of the ops from a nonstandard time field, if the first op has one."""
    values: list[Any] = []
    name = None
    for block in blocks:
        if name is None:
            name = find_time_field(msgspec.json.decode(block.lstrip().split(b"\n", 1)[0]))
            if name is None:
                return ()
            field: Any = msgspec.defstruct(
                "Field", [("value", Any, None)], rename={"value": name}
            )
            decode = msgspec.json.Decoder(field).decode_lines
        if len(values) < len(ops):  # otherwise the block is the truncated last line
            values += [event.value for event in decode(block)]
    return () if name is None else set_times(ops, name, values)


def torn_line_notes(
    path: str | os.PathLike[str], line: int, torn_bytes: int
) -> tuple[str, ...]:
    note = f"{path}:{line}: ignored an incomplete last line "
    return (
        (note + f"({torn_bytes} bytes); the writer was probably interrupted",)
        if torn_bytes
        else ()
    )


def torn_length(data: bytes) -> int:
    """Return the length of the truncated line at the end of the data, or 0."""
    last_line = data[data.rfind(b"\n") + 1 :]
    text = last_line.rstrip(b"\0 ")  # a file system may leave zeros after a power loss
    if not text:
        return len(last_line) if b"\0" in last_line else 0
    try:
        msgspec.json.decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        return len(last_line) if text[:1] == b"{" and "truncated" in str(error) else 0
    return 0


def _ops_of_array(data: bytes) -> tuple[list[Op], tuple[str, ...]]:
    """Decode the ops in an array, or in ``{"history": array}``."""
    check_json_depth(data, _DEPTH_MAX)
    if not data.startswith(b"["):
        data = bytes(_OBJECT_DECODER.decode(data).history)
    ops, notes = _ARRAY_DECODER.decode(data), tuple[str, ...]()
    try:
        _OWN_ARRAY_DECODER.decode(data)
    except msgspec.ValidationError:
        _add_extra_fields(ops, msgspec.json.decode(data))
    if ops and ops[0].time_ns == -1 and b'"time"' in data:
        _set_times(ops, _TIME_ARRAY_DECODER.decode(data))
    if ops and ops[0].time_ns == -1:
        events = msgspec.json.decode(data)
        name = find_time_field(events[0])
        if name is not None:
            notes = set_times(ops, name, [event.get(name) for event in events])
    return _with_shared_strings(ops), notes


def ops_of_lines(lines: bytes) -> list[Op]:
    try:
        events = _USUAL_DECODER.decode_lines(lines)
    except msgspec.DecodeError:
        # Small blocks, because these lines are also decoded as dicts, which need far more memory.
        return [op for block in line_blocks(io.BytesIO(lines)) for op in _unusual_ops(block)]
    intern = dict[Any, Any]().setdefault
    return [
        Op(
            index=event.index,
            time_ns=event.time if event.time_ns == -1 else event.time_ns,
            process=event.process,
            type=event.type,
            f=intern(event.f, event.f),
            key=intern(event.key, event.key) if type(event.key) is str else event.key,
            value=event.value,
            node=event.node and intern(event.node, event.node),
            error=event.error,
            ext=event.ext,
        )
        for event in events
    ]


def _unusual_ops(lines: bytes) -> list[Op]:
    check_json_depth(lines, _DEPTH_MAX)
    ops = _DECODER.decode_lines(lines)
    try:
        _OWN_DECODER.decode_lines(lines)
    except msgspec.ValidationError:
        _add_extra_fields(ops, msgspec.json.Decoder().decode_lines(lines))
    if ops and ops[0].time_ns == -1 and b'"time"' in lines:
        _set_times(ops, _TIME_DECODER.decode_lines(lines))
    return _with_shared_strings(ops)


def _add_extra_fields(ops: list[Op], events: list[dict[str, Any]]) -> None:
    """Put the nonstandard fields of the events, except their times, into the ``ext`` of the ops.

    Ops with the same fields share one dict, because a dict is larger than the rest of an op.
    """
    shared: dict[str, dict[str, Any]] = {}
    own = {*OWN_FIELDS, find_time_field(events[0])}
    for op, event in zip(ops, events, strict=True):
        if not own.issuperset(event):
            extra = {name: value for name, value in event.items() if name not in own}
            extra |= op.ext or {}
            msgspec.structs.force_setattr(op, "ext", shared.setdefault(repr(extra), extra))


def _set_times(ops: list[Op], times: list[_TimeField]) -> None:
    set_field = msgspec.structs.force_setattr
    for op, event in zip(ops, times, strict=True):
        if op.time_ns == -1:
            set_field(op, "time_ns", event.time)


def _with_shared_strings(ops: list[Op]) -> list[Op]:
    """Intern the functions, keys and nodes of the ops, which halves their memory use."""
    intern, set_field = dict[str, str]().setdefault, msgspec.structs.force_setattr
    for op in ops:
        set_field(op, "f", intern(op.f, op.f))
        key, node = op.key, op.node
        if type(key) is str:
            set_field(op, "key", intern(key, key))
        if node is not None:
            set_field(op, "node", intern(node, node))
    return ops


def _line_number(data: bytes, position: int) -> int:
    """Return the line number of the op at ``position``, skipping blank lines."""
    lines = enumerate(data.split(b"\n"), start=1)
    return [number for number, line in lines if line.strip()][position]


def _host_error(path: Path, verb: str, error: OSError) -> HostError:
    return HostError(
        f"cannot {verb} {path}: {error.strerror}. Check the free space and permissions, or "
        "choose another results directory with --results-dir"
    )


T = TypeVar("T")


class GrowingFile(Generic[T]):
    """Follows a file that is still being written, like ``tail -f``, and returns each record once.

    An incomplete last line is returned once its newline has been written.

    Args:
        record_type: the type of the records, such as ``Op``.

    Raises:
        FileNotFoundError: the file does not exist.
    """

    def __init__(self, path: Path, record_type: type[T]) -> None:
        self._file = path.open("rb")
        self._decoder: msgspec.json.Decoder[Any] = msgspec.json.Decoder(record_type)
        self._partial_line = b""
        self.close = self._file.close

    def read_block(self) -> list[T]:
        """Return the next few megabytes of records, or an empty list if there are no new ones.

        Raises:
            MsgspecError: a line is not a record of the expected type.
        """
        records: list[T] = []
        while not records and (data := self._file.read(_LINE_MAX)):
            lines, newline, self._partial_line = (self._partial_line + data).rpartition(b"\n")
            records = self._decoder.decode_lines(lines + newline)
        return records
