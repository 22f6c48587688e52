"""Applies the ``--field`` options that need whole operations, with keys split from their values."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.history.failed_cas import with_mismatches
from splitbrain.history.field_map import FieldMap
from splitbrain.history.field_sample import flattened
from splitbrain.history.file_events import FileEvents
from splitbrain.history.functions import READS
from splitbrain.history.op import NEMESIS

VERSIONED_KV: Final = "versioned-kv"
WRONG_VERSION: Final = "ErrVersion"
NO_KEY: Final = "ErrNoKey"
MAYBE: Final = "ErrMaybe"
REPLIES: Final = (WRONG_VERSION, NO_KEY, MAYBE)
_WRITES: Final = ("put", "write")
_PLACEHOLDER: Final = "of the writes expect {!r}, as all reads do, and count as unconditional"


def with_conditions(source: FileEvents, fields: FieldMap) -> FileEvents:
    """Move the conditions that the options name into the values of the operations."""
    if "expected" in fields.sources:
        source = _with_expected_values(source, fields.sources["expected"])
    source = with_mismatches(source, fields)
    if "version" in fields.sources:
        source = _with_versions(source, fields)
    return source


def with_extended_keys(source: FileEvents, fields: FieldMap) -> FileEvents:
    """Apply ``key=key+FIELD`` to the keys that came from ``[key value]`` pairs."""
    paths = fields.key_extensions
    if not paths:
        return source
    ops = [*source.ops]
    for positions, values in _operations(source, paths):
        key = [ops[positions[0]].key, *values[: len(paths)]]
        for position in positions:
            ops[position] = replace(ops[position], key=key)
    remarks = replace(source.remarks, used=(*source.remarks.used, *paths))
    return replace(source, ops=ops, remarks=remarks)


def _operations(
    source: FileEvents, paths: Sequence[str]
) -> Iterator[tuple[list[int], list[Any]]]:
    """Yield the positions of each operation's events, and the values of these fields in them."""
    operations: list[list[int]] = []
    latest: dict[int, list[int]] = {}
    for position, op in enumerate(source.ops):
        if op.type == "invoke":
            latest[op.process] = [position]
            operations.append(latest[op.process])
        elif op.process in latest:
            latest.pop(op.process).append(position)
        elif op.process != NEMESIS:
            raise source.malformed(position, "this completion must follow its invocation")
    for positions in operations:
        records = [flattened(source.ops[position].ext or {}) for position in positions]
        yield (
            positions,
            [record[path] for record in records for path in paths if path in record],
        )


def _with_expected_values(source: FileEvents, paths: Sequence[str]) -> FileEvents:
    ops = [*source.ops]
    skipped = Counter(source.remarks.skipped)
    operations = [*_operations(source, paths)]
    # Reads have no condition, so a value that they all have is the placeholder for none.
    in_reads = [values[:1] for (first, *_), values in operations if ops[first].f in READS]
    placeholders = [""]
    if in_reads and in_reads.count(in_reads[0]) == len(in_reads):
        placeholders += in_reads[0]
    for positions, values in operations:
        invoke = ops[positions[0]]
        if invoke.f in READS or not values:
            continue
        if values[0] in placeholders:
            if values[0] != "":
                skipped[_PLACEHOLDER.format(values[0])] += 1
        elif invoke.f in (*_WRITES, "delete"):
            for position in positions:
                is_declined = position != positions[0] and ops[position].value is False
                value = False if is_declined else [values[0], invoke.value]
                ops[position] = replace(ops[position], f="cas", value=value)
        elif invoke.f == "append" and any(values):
            problem = "a conditional append is not supported. Record it as a cas"
            raise source.malformed(positions[0], problem)
    remarks = replace(source.remarks, used=(*source.remarks.used, *paths), skipped=skipped)
    return replace(source, ops=ops, remarks=remarks)


def _version(value: Any) -> Any:
    """Convert 3.0 or "3" to an integer. The model rejects any other form."""
    digits = str(value).removesuffix(".0")
    return int(digits) if digits.isdecimal() and len(digits) <= 20 else value


def _with_versions(source: FileEvents, fields: FieldMap) -> FileEvents:
    paths, stated = fields.sources["version"], fields.words.get("error", {})
    absent = source.remarks.options.get("initial")
    ops = [*source.ops]
    for (first, *rest), values in _operations(source, paths):
        versions = [*map(_version, values)]
        invoke = ops[first]
        if invoke.f in _WRITES:
            version = versions[0] if versions else None
            ops[first] = replace(invoke, value={"value": invoke.value, "version": version})
        for position in rest:
            end = ops[position]
            if invoke.f in _WRITES and end.error in REPLIES and end.error not in stated:
                ops[position] = replace(end, type="ok", value=end.error, error=None)
            elif invoke.f in _WRITES and end.value in (None, invoke.value):
                ops[position] = replace(end, value=ops[first].value)
            elif invoke.f not in _WRITES and end.type == "ok":
                version = versions[-1] if any(versions[-1:]) else None  # Go writes 0 for none
                is_absent = version is None and end.value in (None, absent)
                value = None if is_absent else {"value": end.value, "version": version}
                ops[position] = replace(end, value=value)
    used = (*source.remarks.used, *paths)
    remarks = replace(source.remarks, model=VERSIONED_KV, options={}, used=used)
    return replace(source, ops=ops, remarks=remarks)
