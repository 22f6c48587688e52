"""Scripted client operations, which come from a file, from an earlier run, or from Python.

A file has one operation per line. ``worker`` defaults to 0, and ``key`` and ``value`` default to
null:

    {"time_ns":2000000000,"worker":0,"f":"write","key":3,"value":7}
    {"time_ns":4500000000,"worker":1,"f":"read","key":3}

A run's ``history.jsonl`` provides the operations that its clients invoked in the main phase, and a
run's ``spec.json`` provides its scripted operations. In Python, an operation can also be a row of
the same columns, with the time in seconds:

    (2.0, 0, "write", 3, 7), (4.5, 1, "read", 3)

An operation that the workload does not support is rejected, with its line, before anything starts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.bands import phase_marks
from splitbrain.contracts.spec import ScriptedOperation, TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.nesting import limit_depth, reject_deep_nesting
from splitbrain.errors import MalformedFile, RequestError, UnknownName
from splitbrain.harness.generator.simulate import invocations
from splitbrain.harness.generator.threads import clients
from splitbrain.history.foreign_json import entries
from splitbrain.history.history import History
from splitbrain.history.jsonl import read_history
from splitbrain.history.op import NEMESIS
from splitbrain.history.text import read_utf8
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.results.runs import read_spec

_COLUMNS = ("time", "worker", "f", "key", "value", "index")
_SAMPLE_SIZE = 500
"""The number of random operations to sample in order to learn a workload's key and value types."""

NumberedOperation = tuple[ScriptedOperation, int | None]
"""An operation with its line or row number, or with None if it comes from a run."""


def operations_of(history: History, concurrency: int) -> tuple[ScriptedOperation, ...]:
    """Return the invocations of the main phase. A run generates its own final phase."""
    end_ns = phase_marks(history).get("heal")
    return tuple(
        ScriptedOperation(
            time_ns=op.time_ns,
            worker=op.process % concurrency,
            f=op.f,
            key=op.key,
            value=op.value,
            index=op.index,
        )
        for op in history
        if op.type == "invoke"
        and op.process != NEMESIS
        and (end_ns is None or op.time_ns < end_ns)
    )


def with_recorded_operations(spec: TestSpec, history: History) -> TestSpec:
    """Return a spec that repeats a run's operations, without its random faults or its sequences."""
    unused = SequenceOptions.declarations() if spec.sequences else ()
    return msgspec.structs.replace(
        spec,
        nemesis=(),
        nemesis_interval_s=None,
        sequences=(),
        options={name: value for name, value in spec.options.items() if name not in unused},
        operations=operations_of(history, spec.concurrency),
    )


def find_operations(
    source: str | Path | Sequence[Any], workload: Workload
) -> tuple[ScriptedOperation, ...]:
    """Read and validate the operations in a file or in a list of rows.

    Raises:
        MalformedFile: the file does not exist, or a line is not an operation of this workload.
        RequestError: a row is not an operation of this workload.
    """
    if isinstance(source, str | Path):
        path = Path(source)
        numbered_operations = _read(path)
        if not numbered_operations:
            raise MalformedFile(path, None, "the file contains no operations")
    else:
        path = None
        numbered_operations = [
            (_operation_of_row(row, number), number)
            for number, row in enumerate(source, start=1)
        ]
    examples = _examples(workload)
    for operation, position in numbered_operations:
        problem = _problem(operation, workload, examples)
        if problem and path is not None:
            raise MalformedFile(path, position, problem)
        if problem:
            raise RequestError(f"operation {position}: {problem}")
    return tuple(operation for operation, _ in numbered_operations)


def _read(path: Path) -> list[NumberedOperation]:
    if path.name == "spec.json":
        return [(operation, None) for operation in read_spec(path).operations]
    with reject_deep_nesting(path):
        values = list(limit_depth(entries(read_utf8(path), path), path))
    if values and isinstance(values[0][1], Mapping) and "type" in values[0][1]:
        history, _ = read_history(path)
        spec_path = path.with_name("spec.json")
        processes = len({op.process for op in history if op.process != NEMESIS})
        concurrency = read_spec(spec_path).concurrency if spec_path.is_file() else processes
        return [(operation, None) for operation in operations_of(history, max(concurrency, 1))]
    numbered_operations = []
    for line, value in values:
        try:
            numbered_operations.append((_operation_of_fields(value), line))
        except ValueError as error:
            raise MalformedFile(path, line, f"not an operation: {error}") from error
    return numbered_operations


def _operation_of_fields(value: Any) -> ScriptedOperation:
    """Convert a JSON object to an operation, or raise ValueError."""
    if isinstance(value, Mapping):
        unknown_fields = sorted(set(value) - set(ScriptedOperation.__struct_fields__))
        if unknown_fields:
            raise ValueError(f"unknown field {unknown_fields[0]!r}")
    operation = msgspec.convert(value, ScriptedOperation)
    if operation.time_ns < 0 or operation.worker < 0:
        raise ValueError("the fields 'time_ns' and 'worker' must not be negative")
    return operation


def _operation_of_row(row: Any, number: int) -> ScriptedOperation:
    if isinstance(row, ScriptedOperation):
        return row
    try:
        if isinstance(row, Mapping):
            return _operation_of_fields(row)
        seconds, worker, f, *rest = row
        fields = dict(zip(_COLUMNS[3:], rest, strict=False))
        if len(rest) > len(fields):
            raise ValueError("too many columns")
        return _operation_of_fields(
            {"time_ns": round(seconds * 1e9), "worker": worker, "f": f, **fields}
        )
    except (TypeError, ValueError) as error:
        columns = ", ".join(_COLUMNS)
        raise RequestError(
            f"row {number} of the operations list, {row!r}, is invalid: {error}. A row has "
            f"the form ({columns})"
        ) from error


# --- validating operations against a workload ---------------------------------------------------


def _examples(workload: Workload) -> Mapping[str, Sequence[tuple[Any, Any]]]:
    """Sample the workload's generator, and return example keys and values for each function."""
    examples: dict[str, list[tuple[Any, Any]]] = {}
    for op in invocations(clients(workload.generator), max_ops=_SAMPLE_SIZE, concurrency=5):
        examples.setdefault(op.f, []).append((op.key, op.value))
    return examples


def _problem(
    operation: ScriptedOperation,
    workload: Workload,
    examples: Mapping[str, Sequence[tuple[Any, Any]]],
) -> str | None:
    """Return the reason why the workload cannot perform an operation, or None if it can."""
    functions = tuple(dict.fromkeys((*workload.functions, *examples)))
    if operation.f not in functions:
        return str(UnknownName(f"{workload.name} operation", operation.f, functions))
    for index, name in enumerate(("key", "value")):
        samples = [example[index] for example in examples.get(operation.f, ())]
        value = getattr(operation, name)
        if samples and _json_type(value) not in map(_json_type, samples):
            example = msgspec.json.encode(samples[0]).decode()
            value_text = msgspec.json.encode(value).decode()
            return f"{operation.f} takes a {name} such as {example}, not {value_text}"
    return None


def _json_type(value: Any) -> str:
    if value is None or isinstance(value, str):
        return type(value).__name__
    if isinstance(value, int | float):
        return "number"
    return "object" if isinstance(value, Mapping) else "list"
