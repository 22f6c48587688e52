"""Reads files as plain records, if ``--field`` renames their fields or each is a whole operation."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.history.edn_data import EdnError, Reader, plain
from splitbrain.history.error_texts import meaning_of
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.field_map import CONDITIONS, FieldMap
from splitbrain.history.file_events import FileEvents, ProcessNames
from splitbrain.history.foreign_json import Entry, entries, gather_entries, op_of_record
from splitbrain.history.functions import READS, WITH_ARGUMENT
from splitbrain.history.jsonl import reject_too_deep, torn_length, torn_line_notes
from splitbrain.history.op import Op
from splitbrain.history.operation_records import gather_operations, is_operation_record
from splitbrain.history.renaming import FieldFinder, record_of, renamed_event
from splitbrain.history.text import read_text, read_utf8

_REQUIRED: Final = frozenset({"process", "type", "f", "call"})
"""A reader rejects a record without these fields, so they must be mapped before it sees it."""
_OBJECTS_MAX: Final = 20


def first_record(head: str) -> Any:
    """Return the first JSON object in the start of a file that is not a wrapper of a list."""
    decode = json.JSONDecoder().raw_decode
    start = -1
    for _ in range(_OBJECTS_MAX):
        start = head.find("{", start + 1)
        if start < 0:
            break
        with suppress(ValueError, RecursionError):
            record = decode(head, start)[0]
            if is_operation_record(record) or record.keys() & {"process", "f"}:
                return record
    return None


def needs_records(fields: FieldMap) -> bool:
    return "type" in fields.words or not _REQUIRED.isdisjoint(fields.sources)


def gather_json(
    path: str | os.PathLike[str], fields: FieldMap, *, has_operations: bool
) -> FileEvents:
    """Read a JSON file whose records are events, or else whole operations."""
    data = read_utf8(path)
    reject_too_deep(data, path)
    torn_bytes = torn_length(data)
    wrapper = dict[str, Any]()
    records = entries(data[: len(data) - torn_bytes], path, wrapper)
    source = _gather(records, path, fields, has_operations=has_operations)
    return msgspec.structs.replace(
        source,
        notes=torn_line_notes(path, data.count(b"\n") + 1, torn_bytes) + source.notes,
        remarks=msgspec.structs.replace(source.remarks, wrapper=wrapper),
    )


def gather_edn_records(path: str | os.PathLike[str], fields: FieldMap) -> FileEvents:
    reader = Reader.of(read_text(path))
    try:
        records: list[Entry] = [(reader.line, plain(value)) for value in reader.values()]
    except EdnError as error:
        raise MalformedFile(path, error.line, error.problem) from error
    if len(records) == 1 and isinstance(records[0][1], list):
        records = [(None, record) for record in records[0][1]]
    return _gather(records, path, fields, has_operations=False)


def _gather(
    records: Iterable[Entry],
    path: str | os.PathLike[str],
    fields: FieldMap,
    *,
    has_operations: bool,
) -> FileEvents:
    if has_operations or "call" in fields.sources:
        return gather_operations(records, path, fields)
    return gather_entries(records, path, fields)


def renamed(source: FileEvents, fields: FieldMap) -> FileEvents:
    """Apply a map to events that a reader has accepted without it."""
    finder = FieldFinder(fields)
    records = []
    for position, op in enumerate(source.ops):
        record = record_of(op)
        if source.indexes is not None:
            record["index"] = source.indexes[position]
        if "time" in fields.sources:
            record.pop("time_ns", None)
        if (
            op.type == "invoke"
            and op.f in WITH_ARGUMENT
            and "value" not in renamed_event(record, finder)
        ):
            raise source.malformed(position, f"this {op.f} has no value. Add the field value")
        records.append((source.line_at(position), record))
    mapped = gather_entries(records, source.path, fields)
    notes = (*source.notes, *mapped.notes)
    return msgspec.structs.replace(mapped, notes=notes, remarks=source.remarks)


def renamed_blocks(blocks: Iterable[FileEvents], fields: FieldMap) -> Iterator[FileEvents]:
    """Apply a map to the blocks of a long file.

    Raises:
        Unsplittable: the map affects the order or the pairing of events.
    """
    if needs_records(fields) or fields.sources.keys() & {"time", "index", *CONDITIONS}:
        raise Unsplittable("--field changes how its events are ordered or paired")
    if fields.derives_types:
        return _with_certain_errors(_renamed_blocks(blocks, fields), fields)
    return _renamed_blocks(blocks, fields)


def _with_certain_errors(
    blocks: Iterable[FileEvents], fields: FieldMap
) -> Iterator[FileEvents]:
    """Reject the errors whose readings only a check of the whole file compares."""
    stated = fields.error_meanings
    for block in blocks:
        for op in block.ops:
            matters = op.type == "fail" or (op.type == "info" and op.f in READS)
            if matters and op.error is not None and meaning_of(op.error, stated) is None:
                raise Unsplittable(f'no --field option explains the error "{op.error:.80}"')
        yield block


def _renamed_blocks(blocks: Iterable[FileEvents], fields: FieldMap) -> Iterator[FileEvents]:
    finder = FieldFinder(fields)
    for block in blocks:
        has_keys = any(op.key is not None for op in block.ops)
        if fields.key_extensions and not has_keys:
            raise Unsplittable("--field extends the keys of [key value] pairs")
        yield _renamed_block(block, finder)


def _renamed_block(block: FileEvents, finder: FieldFinder) -> FileEvents:
    ops: list[Op] = []
    for op in block.ops:
        try:
            record = renamed_event(record_of(op), finder)
            ops.append(op_of_record(record, ProcessNames()))
        except ValueError as error:
            raise Unsplittable(str(error)) from error
        if op.type == "invoke" and op.f in WITH_ARGUMENT and "value" not in record:
            raise Unsplittable(f"a {op.f} has no value")
    return msgspec.structs.replace(block, ops=ops)
