"""``splitbrain export``: converts a history to another format.

    splitbrain export store/latest --format edn -o history.edn     for Jepsen's tools
    splitbrain export store/latest --format edn --key k3           one key, for Knossos
    splitbrain export history.edn --format jsonl                   for jq, pandas, splitbrain

It accepts the same directories and history files as ``check``. The conversion is lossless, except
that EDN omits the harness's internal operations by default, because Elle and Knossos do not
understand them.

Knossos and Elle expect the client operations of one workload, with a value on every completion.
Knossos copies the value of an ok completion to its invocation, and requires a failed completion to
repeat the invocation's value. It checks a single object without keys, and its models support read,
write and cas.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, count, islice
from pathlib import Path
from typing import Any, Final, TextIO

import msgspec

from splitbrain.checkers.kinds import REPLICAS
from splitbrain.checkers.runs.plays import SEQUENCE_STEP
from splitbrain.checkers.runs.pod_events import POD_EVENT
from splitbrain.checkers.runs.witness_keys import records_lost_witness
from splitbrain.env.nesting import NestedTooDeeply, check_json_depth
from splitbrain.errors import HostError, RequestError, UnknownName
from splitbrain.history import formats
from splitbrain.history.edn import write_lines
from splitbrain.history.edn_ops import MARK
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.field_map import NO_FIELDS, FieldMap
from splitbrain.history.history import freeze
from splitbrain.history.jepsen_store import find_test, latest_test
from splitbrain.history.jsonl import encode_op
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.streaming import Blocks, is_long
from splitbrain.results.runs import is_run, read_spec
from splitbrain.results.stored_sweeps import is_sweep, read_sweep
from splitbrain.results.sweeps import attempt_directory

FORMATS: Final = ("edn", "jsonl")
_BATCH: Final = 4096

HARNESS: Final = frozenset({POD_EVENT, REPLICAS, SEQUENCE_STEP, "dump", "phase", "probes"})
"""The harness's internal operations."""
_READS: Final = frozenset({"read", "get", "txn"})
_KNOSSOS: Final[Mapping[str, str]] = {"get": "read", "put": "write", "delete": "write"}
_KEYS_SHOWN: Final = 8


class Exported(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of an export.

    Attributes:
        events: the number of invocations and completions written.
        notes: messages for the user about omitted data, such as a truncated last line.
    """

    events: int
    notes: tuple[str, ...] = ()


def export(
    path: Path,
    to: Path | TextIO,
    *,
    format: str,  # noqa: A002  # named after --format
    source: str = "auto",
    independent: bool | None = None,
    fields: FieldMap = NO_FIELDS,
    key: str | None = None,
    whole: bool = False,
) -> Exported:
    """Export the history of a run directory or file.

    Args:
        path: the run directory or history file.
        to: an open stream, or a file, which is replaced only after everything has been written.
        format: one of ``FORMATS``.
        source: the format of a history file, as in ``check --format``.
        independent: whether the file's values are ``[key value]`` pairs. None detects this from its
            reads.
        fields: the values of ``--field``.
        key: export only the operations on this key, given as JSON or plain text. In EDN, their
            values are written without the key.
        whole: include the harness's internal operations in EDN.

    Raises:
        RequestError: the path or key does not exist, the file is malformed, or the format is
            unknown.
        HostError: ``to`` cannot be written.
    """
    if format not in FORMATS:
        raise UnknownName("format", format, FORMATS)
    file, source = _source(path, source)
    if (
        is_run(file.parent)
        and path.is_dir()
        and is_long(file)
        and not (independent or fields.renames)
    ):
        return _export_long_run(file, to, format, key, whole=whole)
    recorded = formats.read(file, source, independent=independent, fields=fields)
    ops: Sequence[Op] = recorded.history
    notes = (*recorded.notes, *recorded.settled.remarks.export_notes())
    if key is not None:
        ops = of_key(recorded.history, key, plain=format == "edn")
        note = f"only key {key} was exported"
        if format == "edn":
            note += ", with values that do not include the key"
        notes += (note,)
    elif format == "edn":
        is_run_format = recorded.format == "jsonl" and not whole
        ops = list(for_jepsen(recorded.history)) if is_run_format else ops
        notes += _edn_notes(ops, len(recorded.history) - len(ops))
    _save(to, ops, format)
    return Exported(events=len(ops), notes=notes)


def _export_long_run(
    file: Path, to: Path | TextIO, format_: str, key: str | None, *, whole: bool
) -> Exported:
    """Export a run's history while reading it."""
    blocks, written = Blocks(file), count()
    ops: Iterable[Op] = chain.from_iterable(blocks)
    notes: tuple[str, ...] = ()
    try:
        if key is not None:
            names = _meanings(key)
            own = [
                op for op in for_jepsen(ops) if op.process == NEMESIS or freeze(op.key) in names
            ]
            if all(op.process == NEMESIS for op in own):
                raise RequestError(f"--key {key}: the history has no such key")
            ops, notes = (
                of_key(own, key, plain=format_ == "edn"),
                (f"only key {key} was exported",),
            )
        elif format_ == "edn" and not whole:
            ops = for_jepsen(ops)
            notes = ("omitted splitbrain's internal events; use --all to include them",)
        _save(to, (op for op, _ in zip(ops, written, strict=False)), format_)
    except Unsplittable as reason:
        raise RequestError(f"{file}: cannot export this history, because {reason}") from reason
    return Exported(events=next(written), notes=blocks.notes + notes)


def _save(to: Path | TextIO, ops: Iterable[Op], format_: str) -> None:
    if isinstance(to, Path):
        _replace(to, ops, format_)
    else:
        _write(to, ops, format_)


def _edn_notes(ops: Iterable[Op], left_out: int) -> tuple[str, ...]:
    """Notes for the user about keys, values and omitted events."""
    keys = {freeze(op.key) for op in ops if op.key is not None and op.process != NEMESIS}
    notes = []
    if keys:
        count = "1 key" if len(keys) == 1 else f"{len(keys)} keys"
        notes.append(
            f"the history has {count}, so values are [key value] pairs, as in "
            "jepsen.independent. For Knossos, export a single key with --key KEY"
        )
    else:
        notes.append("no operation has a key, so values are not [key value] pairs")
    if left_out:
        notes.append(
            f"omitted {left_out} internal events of splitbrain; use --all to include them"
        )
    return tuple(notes)


def _source(path: Path, source: str) -> tuple[Path, str]:
    """The history file and its format."""
    if not path.exists():
        raise RequestError(f"{path}: no such file or directory")
    if not path.is_dir() or formats.is_history_directory(path):
        return path, source
    path = path if is_run(path) else latest_test(path)
    if is_sweep(path):
        raise RequestError(
            f"{path} is a sweep, which has one history for each attempt; specify an attempt, "
            f"such as {attempt_directory(path, read_sweep(path).failure or 1)}"
        )
    if not is_run(path):
        return find_test(path).history, source
    read_spec(path / "spec.json")  # rejects runs written by a newer version
    return path / "history.jsonl", "jsonl"


def _write(stream: TextIO, ops: Iterable[Op], format_: str) -> None:
    if format_ == "edn":
        write_lines(stream, ops)
        return
    remaining_ops = iter(ops)
    while batch := list(islice(remaining_ops, _BATCH)):
        stream.write("".join([f"{encode_op(op).decode()}\n" for op in batch]))


def _replace(path: Path, ops: Iterable[Op], format_: str) -> None:
    temporary_path = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        with temporary_path.open("w", encoding="utf-8", newline="") as file:
            _write(file, ops, format_)
        temporary_path.replace(path)
    except OSError as error:
        raise HostError(f"cannot write {path}: {error.strerror}") from error
    finally:
        with contextlib.suppress(OSError):
            temporary_path.unlink()


# --- conversion for Knossos and Elle --------------------------------------------------------------


def for_jepsen(history: Iterable[Op]) -> Iterator[Op]:
    """Drop internal operations other than evidence, and give each completion a key and a value."""
    invocations: dict[int, Op] = {}
    for op in history:
        if op.type == "invoke":
            invocations[op.process] = op
        elif op.process in invocations:
            op = _with_invocation_value(op, invocations.pop(op.process))
        if op.f not in HARNESS or records_lost_witness(op):
            yield op


def _with_invocation_value(op: Op, invocation: Op) -> Op:
    value = op.value
    if op.type == "fail" or (value is None and op.f not in _READS):
        value = invocation.value
    if value is op.value and op.key is not None:
        return op
    return msgspec.structs.replace(op, key=invocation.key, value=value)


def of_key(history: Sequence[Op], key: str, *, plain: bool) -> list[Op]:
    """Return the operations on one key, together with the nemesis operations.

    Args:
        history: the complete history.
        key: the key, as JSON or plain text.
        plain: convert the operations for Knossos, by removing the key and using the function names
            of its models.

    Raises:
        RequestError: no operation has that key.
    """
    wanted_key = _find_key(history, key)
    ops = []
    for op in for_jepsen(history):
        if op.process == NEMESIS:
            ops.append(op)
        elif freeze(op.key) == wanted_key:
            ops.append(_without_key(op) if plain else op)
    return ops


def _meanings(key: str) -> list[Any]:
    """Return the keys that the value of ``--key`` can stand for, the likeliest first."""
    try:
        check_json_depth(key)
    except NestedTooDeeply as error:
        raise RequestError(f"--key: {error}") from None
    with contextlib.suppress(ValueError):
        return [freeze(json.loads(key)), key]
    return [key]


def _find_key(history: Sequence[Op], key: str) -> Any:
    keys = {
        freeze(op.key): None for op in history if op.key is not None and op.process != NEMESIS
    }
    for meaning in _meanings(key):
        if meaning in keys:
            return meaning
    some_keys = ", ".join(str(key) for key in list(keys)[:_KEYS_SHOWN])
    ellipsis = " ..." if len(keys) > _KEYS_SHOWN else ""
    known_keys = (
        f"the keys are {some_keys}{ellipsis}" if keys else "its operations have no keys"
    )
    raise RequestError(f"--key {key}: the history has no such key; {known_keys}")


def _without_key(op: Op) -> Op:
    ext = {name: value for name, value in (op.ext or {}).items() if name != MARK}
    return msgspec.structs.replace(op, key=None, f=_KNOSSOS.get(op.f, op.f), ext=ext or None)
