"""Reads a history file in any supported format, which is either specified or detected.

Some formats also determine the model of the history, or the meaning of its reads.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.env.nesting import reject_deep_nesting
from splitbrain.errors import MalformedFile, RequestError, UnknownName
from splitbrain.history import mapped_files
from splitbrain.history.conditions import with_conditions, with_extended_keys
from splitbrain.history.edn import gather_edn, gather_edn_blocks
from splitbrain.history.edn_ops import unmarked
from splitbrain.history.event_order import order_events
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.failed_cas import with_mismatches
from splitbrain.history.field_map import NO_FIELDS, FieldMap
from splitbrain.history.file_events import FileEvents, Order, OrderedEvents
from splitbrain.history.foreign_json import find_time_field, set_times, without_colons
from splitbrain.history.history import History
from splitbrain.history.independent import DETECTED, detect_tuples, split_tuples
from splitbrain.history.jepsen_store import with_poll_results
from splitbrain.history.jepsen_text import (
    COMMENT,
    ETCD_LINE,
    gather_etcd_log,
    gather_jepsen_text,
    is_event,
    is_log_line,
)
from splitbrain.history.jsonl import gather, gather_blocks
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.operation_records import is_operation_record
from splitbrain.history.renaming import omits_value
from splitbrain.history.text import head_of, plain_file

PLUME: Final = "plume"
OPERATIONS: Final = "operations"
ETCD_REPORT: Final = "etcd-report"
JEPSEN: Final = ("edn", "jepsen-log", "etcd-log")
_SAMPLED_EVENTS: Final = 100
_PLUME_LINE: Final = re.compile(r"[rw]\s*\(", re.IGNORECASE)
_KV_LINE: Final = re.compile(r"\{:process\b.*:f :(?:get|put|append)\b.*:key ")
_KEYED_READ: Final = re.compile(r":invoke\s+:read\s+\[")
_JSON: Final = re.compile(r'[\[\s]*\{\s*["\']|\[\s*\]')


def gather_kv_text(path: str | os.PathLike[str]) -> FileEvents:
    """Read an EDN history of get, put and append on string values, which are initially ""."""
    source = gather_edn(path, keep_text=False)
    ops = [op if omits_value(op) and op.f != "get" else unmarked(op) for op in source.ops]
    return msgspec.structs.replace(source, ops=ops)


def _gather_plume(path: str | os.PathLike[str]) -> FileEvents:
    from splitbrain.history.plume import gather_plume  # loads numpy

    return gather_plume(path)


def _gather_operations(path: str | os.PathLike[str]) -> FileEvents:
    return mapped_files.gather_json(path, NO_FIELDS, has_operations=True)


def _gather_etcd_report(path: str | os.PathLike[str]) -> FileEvents:
    from splitbrain.history.etcd_report import gather_etcd_report

    return gather_etcd_report(path)


_Format = tuple[Callable[[str | os.PathLike[str]], FileEvents], str | None, Mapping[str, Any]]
_FORMAT_TABLE: Final[Mapping[str, _Format]] = {
    "jsonl": (gather, None, {}),
    "edn": (gather_edn, None, {"nil_reads": "wildcard"}),
    "jepsen-log": (gather_jepsen_text, None, {"nil_reads": "wildcard"}),
    "etcd-log": (gather_etcd_log, "cas-register", {}),
    "kv-text": (gather_kv_text, "kv", {"initial": ""}),
    PLUME: (_gather_plume, "rw-register", {"level": "strong-session-serializable"}),
    OPERATIONS: (_gather_operations, None, {}),
    ETCD_REPORT: (_gather_etcd_report, "kv", {}),
}
"""For each format: its reader, the model that it implies, and the options for that model."""
FORMATS: Final = tuple(_FORMAT_TABLE)


class Recorded(msgspec.Struct, frozen=True, kw_only=True):
    """A history, together with the settings that its format implies.

    Attributes:
        model: the model, if the format determines it.
        options: the model options ``initial``, ``level`` and ``nil_reads``. For EDN, ``nil_reads``
            is ``wildcard``, which is how Knossos treats a successful read of nil. Use ``value`` for
            histories that splitbrain wrote.
        notes: messages to show with the verdict, for example about a dropped last line.
        settled: all possible orders of the events. ``history`` is the first of them.
        is_validated: whether the reader has ruled out what ``find_contradictions`` rejects.
        file: the file that was read, or None for events in memory.
        read_again: reads the same input with other ``fields``.
    """

    history: History
    format: str
    model: str | None = None
    options: Mapping[str, Any] = {}
    notes: tuple[str, ...] = ()
    settled: OrderedEvents
    is_validated: bool = False
    file: str | os.PathLike[str] | None = None
    read_again: Callable[..., Recorded] | None = None

    @property
    def by_time(self) -> History | None:
        """The events in time order, if that differs from their index order."""
        other_orders = () if self.settled.clocks_set_back else self.settled.orders[1:]
        return other_orders[0].history if other_orders else None


def implied_options(format_: str) -> Mapping[str, Any]:
    """Return the model options that a format implies, as in ``Recorded``."""
    return _FORMAT_TABLE[format_][2]


def detect_format(path: str | os.PathLike[str]) -> str:
    """Detect the format of a file from its first line that is not blank or a comment.

    Raises:
        MalformedFile: the file cannot be read, or its format is not recognized.
    """
    if is_history_directory(path):
        return ETCD_REPORT
    with plain_file(path) as file:
        lines = head_of(file).split("\n")
    significant = [line for line in map(str.strip, lines) if line and not COMMENT.match(line)]
    first = significant[0] if significant else ""
    if _PLUME_LINE.match(first):
        return PLUME
    if ETCD_LINE.fullmatch(first):
        return "jepsen-log" if any(map(_is_other_log, significant)) else "etcd-log"
    if is_event(first) or is_log_line(first):
        return "jepsen-log"
    if not first or _JSON.match("\n".join(significant[:3])):
        return _json_format(mapped_files.first_record("\n".join(significant)))
    if _KV_LINE.match(first) and ":index" not in first:
        return "kv-text"
    if first.startswith(("{", "[", "(", "#")):
        return "edn"
    if any(map(is_log_line, significant)):
        return "jepsen-log"
    raise MalformedFile(
        path,
        None,
        "cannot detect the format of this history. Specify it with --format "
        f"{'|'.join(FORMATS)} (in export, with --from)",
    )


def _json_format(record: Any) -> str:
    if not is_operation_record(record):
        return "jsonl"
    request = record.get("Input")
    is_etcd = isinstance(request, dict) and "Type" in request and {"Txn", "Range"} & {*request}
    return ETCD_REPORT if is_etcd else OPERATIONS


def _is_other_log(line: str) -> bool:
    """Return whether a line rules out the etcd log format, by a fault, key or other message."""
    return (
        _KEYED_READ.search(line) is not None if ETCD_LINE.fullmatch(line) else is_log_line(line)
    )


def read(
    path: str | os.PathLike[str],
    format: str = "auto",  # noqa: A002  # named after --format
    *,
    independent: bool | None = None,
    model: str | None = None,
    fields: FieldMap = NO_FIELDS,
    keep_text: bool = True,
) -> Recorded:
    """Read a history file, which may be a pipe or gzip-compressed.

    Args:
        format: one of FORMATS, or ``auto``.
        independent: whether values are ``[key value]`` pairs. If None, this is detected from the
            invocations of reads.
        model: the model that will check the history, for which there may be a faster reader.
        fields: the values of ``--field``.
        keep_text: whether the events of an EDN file must be able to restore their maps exactly.

    Raises:
        UnknownName: the format does not exist.
        MalformedFile: the file is not in that format.
    """
    with reject_deep_nesting(path), plain_file(path) as file:
        format_ = detect_format(file) if format == "auto" else format
        if format_ not in _FORMAT_TABLE:
            raise UnknownName("format", format_, FORMATS)
        read_again = partial(read, path, format_, independent=independent, keep_text=False)
        is_unchanged = not independent and not fields.renames
        if format_ in ("jsonl", "edn") and model == "list-append" and is_unchanged:
            from splitbrain.history.append_table import read_appends  # loads numpy

            if (table := read_appends(file, format_, keep_text=keep_text)) is not None:
                settled = OrderedEvents((Order(table),))
                return Recorded(
                    history=table,
                    format=format_,
                    options=implied_options(format_),
                    settled=settled,
                    is_validated=True,
                    read_again=read_again,
                )
        source = _gather(file, format_, independent, fields, keep_text=keep_text)
        if format_ == PLUME:
            from splitbrain.history.plume import without_real_time

            settled = without_real_time(source)
        else:
            settled = order_events(source)
    _, model, options = _FORMAT_TABLE[format_]
    return Recorded(
        history=settled.history,
        format=OPERATIONS if "call" in fields.sources else format_,
        file=path,
        model=source.remarks.model or model,
        options={**options, **source.remarks.options},
        notes=settled.notes,
        settled=msgspec.structs.replace(settled, remarks=source.remarks),
        is_validated=format_ == PLUME,
        read_again=read_again,
    )


def read_blocks(
    path: str | os.PathLike[str], format_: str, fields: FieldMap = NO_FIELDS
) -> Iterator[FileEvents]:
    """Read a long file a block at a time, with the errors of its format's block reader.

    Raises:
        Unsplittable: the format has no such reader.
    """
    readers = {"jsonl": gather_blocks, "edn": gather_edn_blocks}
    if format_ not in readers:
        raise Unsplittable(f"it is in the {format_} format")
    blocks = map(_with_plain_functions, readers[format_](path))
    renamed = mapped_files.renamed_blocks(blocks, fields) if fields.renames else blocks
    return (with_mismatches(block, fields) for block in renamed)


def from_events(
    name: str | os.PathLike[str],
    ops: Sequence[Op],
    *,
    independent: bool | None = None,
    fields: FieldMap = NO_FIELDS,
) -> Recorded:
    """Like ``read``, but for events in memory, which it may modify. ``name`` is for messages."""
    source = FileEvents(path=name, ops=ops, line_at=lambda _: None)
    source = mapped_files.renamed(source, fields) if fields.renames else source
    source = _with_plain_functions(source)
    if independent or (independent is None and detect_tuples(source)):
        source = split_tuples(source, recognised=independent is None)
        source = with_extended_keys(source, fields)
    source = with_conditions(source, fields)
    settled = order_events(source)
    return Recorded(
        history=settled.history,
        format="jsonl",
        model=source.remarks.model,
        settled=msgspec.structs.replace(settled, remarks=source.remarks),
        read_again=partial(from_events, name, ops, independent=independent),
    )


def is_history_directory(path: str | os.PathLike[str]) -> bool:
    """Return whether a directory holds one history in several files, which ``read`` accepts."""
    return any(Path(path).glob("client-*/operations.json"))


def line_of(
    path: str | os.PathLike[str],
    format_: str,
    op: Op,
    *,
    independent: bool | None = None,
    fields: FieldMap = NO_FIELDS,
) -> int | None:
    """Return the line of an event in its file (see ``plain_file``), or None if it is unknown."""
    source, target = _gather(path, format_, independent, fields), _without_index(op)
    # The file may contain identical events, so try the one at position ``op.index`` first.
    for position in sorted(range(len(source.ops)), key=lambda position: position != op.index):
        event = source.ops[position]
        if event.process == op.process and _without_index(event) == target:
            return source.line_at(position)
    return None


def _without_index(op: Op) -> Op:
    return msgspec.structs.replace(op, index=-1, ext=None)


def _gather(
    path: str | os.PathLike[str],
    format_: str,
    independent: bool | None,
    fields: FieldMap,
    *,
    keep_text: bool = False,
) -> FileEvents:
    """Return the events in file order, with keys split from their values."""
    model = _FORMAT_TABLE[format_][1]
    if independent and model is not None:
        raise RequestError(
            f"{path}: --independent is not supported for the {format_} format. Remove the "
            "option"
        )
    source = _gather_mapped(path, format_, fields, keep_text=keep_text)
    source = _with_plain_functions(_with_times(source))
    is_detected = model is None and independent is None and detect_tuples(source)
    if is_detected:
        source = msgspec.structs.replace(source, notes=(*source.notes, f"{path}: {DETECTED}"))
    if is_detected or independent:
        source = split_tuples(source, recognised=is_detected)
        source = with_extended_keys(source, fields)
    if format_ == OPERATIONS or "call" in fields.sources:  # their reader applies the conditions
        return source
    return with_conditions(source, fields)


def _gather_mapped(
    path: str | os.PathLike[str], format_: str, fields: FieldMap, *, keep_text: bool
) -> FileEvents:
    gather_events = _FORMAT_TABLE[format_][0]
    if format_ == "edn":
        gather_events = partial(gather_edn, keep_text=keep_text)
    elif format_ == "jepsen-log":
        gather_events = partial(gather_jepsen_text, keep_text=keep_text)
    if (
        not fields.renames and format_ == OPERATIONS
    ):  # its reader also applies the other options
        return mapped_files.gather_json(path, fields, has_operations=True)
    outdates_text = bool(fields.mismatches) and keep_text and format_ in JEPSEN
    if not fields.renames and not outdates_text:
        return with_poll_results(gather_events(path))
    if format_ in (PLUME, ETCD_REPORT):
        raise RequestError(
            f"{path}: --field is not supported for the {format_} format. Remove the option"
        )
    is_json = format_ == "jsonl" or (format_ == OPERATIONS and detect_format(path) != "edn")
    if is_json:
        return mapped_files.gather_json(path, fields, has_operations=format_ == OPERATIONS)
    if format_ in ("edn", OPERATIONS) and mapped_files.needs_records(fields):
        return mapped_files.gather_edn_records(path, fields)
    return mapped_files.renamed(with_poll_results(gather_events(path)), fields)


def _with_plain_functions(source: FileEvents) -> FileEvents:
    """Remove the colons from micro-operations such as ``":w"``, if the first events have them."""
    values = (op.value for op in islice(source.ops, _SAMPLED_EVENTS) if op.process != NEMESIS)
    if all(without_colons(value) is value for value in values):
        return source
    ops = [msgspec.structs.replace(op, value=without_colons(op.value)) for op in source.ops]
    return msgspec.structs.replace(source, ops=ops)


def _with_times(source: FileEvents) -> FileEvents:
    """Take the times from an extra field if the events have neither ``time`` nor ``time_ns``."""
    ops = source.ops
    if not ops or ops[0].time_ns != -1 or ops[0].ext is None:
        return source
    name = find_time_field(ops[0].ext)
    if name is None:
        return source
    notes = set_times(ops, name, [(op.ext or {}).get(name) for op in ops])
    remarks = source.remarks
    if ops[0].time_ns != -1:
        remarks = msgspec.structs.replace(remarks, used=(*remarks.used, name))
    return msgspec.structs.replace(source, notes=source.notes + notes, remarks=remarks)
