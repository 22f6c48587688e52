"""Client operations at fixed times: from a file, from a run, or from a test in Python.

A file has one operation per line.  ``worker`` 0 and ``key`` and ``value`` null may be left out:

    {"time_ns":2000000000,"worker":0,"f":"write","key":3,"value":7}
    {"time_ns":4500000000,"worker":1,"f":"read","key":3}

A run's ``history.jsonl`` can be given for the operations that its clients invoked in the main phase,
its ``spec.json`` for its own scripted operations.  In Python an operation may also be a row of these
columns, with the time in seconds:

    (2.0, 0, "write", 3, 7), (4.5, 1, "read", 3)

An operation that the workload cannot carry out is refused with its line before anything starts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.bands import phase_marks
from splitbrain.contracts.spec import ScriptedOperation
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
from splitbrain.results.runs import read_spec

_COLUMNS = ("time", "worker", "f", "key", "value", "index")
_SAMPLE_SIZE = 500
"""The number of random operations of the workload that show its keys and values."""

NumberedOperation = tuple[ScriptedOperation, int | None]
"""An operation with its line or number; None: it comes from a run."""


def operations_of(history: History, concurrency: int) -> tuple[ScriptedOperation, ...]:
    """The invocations of the main phase; a run adds those of its final phase by itself."""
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


def find_operations(
    source: str | Path | Sequence[Any], workload: Workload
) -> tuple[ScriptedOperation, ...]:
    """The operations of a file, or of a test in Python.

    Raises:
        MalformedFile: no such file, or a line is no operation of this workload.
        RequestError: a row in Python is no operation of this workload.
    """
    if isinstance(source, str | Path):
        path = Path(source)
        numbered_operations = _read(path)
        if not numbered_operations:
            raise MalformedFile(path, None, "holds no operation")
    else:
        path = None
        numbered_operations = [
            (_operation_of_row(row, number), number)
            for number, row in enumerate(source, start=1)
        ]
    examples = _examples(workload)
    for operation, place in numbered_operations:
        problem = _problem(operation, workload, examples)
        if problem and path is not None:
            raise MalformedFile(path, place, problem)
        if problem:
            raise RequestError(f"operation {place}: {problem}")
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
    """An operation from a JSON object; raises ValueError."""
    if isinstance(value, Mapping):
        unknown_fields = sorted(set(value) - set(ScriptedOperation.__struct_fields__))
        if unknown_fields:
            raise ValueError(f"unknown field {unknown_fields[0]!r}")
    operation = msgspec.convert(value, ScriptedOperation)
    if operation.time_ns < 0 or operation.worker < 0:
        raise ValueError("time_ns and worker are not negative")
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
            f"operation {number}: {row!r} is no operation, whose columns are {columns}: {error}"
        ) from error


# --- can this workload carry it out? ------------------------------------------------------------------


def _examples(workload: Workload) -> Mapping[str, Sequence[tuple[Any, Any]]]:
    """Keys and values of each function, from random operations of the workload."""
    examples: dict[str, list[tuple[Any, Any]]] = {}
    for op in invocations(clients(workload.generator), max_ops=_SAMPLE_SIZE, concurrency=5):
        examples.setdefault(op.f, []).append((op.key, op.value))
    return examples


def _problem(
    operation: ScriptedOperation,
    workload: Workload,
    examples: Mapping[str, Sequence[tuple[Any, Any]]],
) -> str | None:
    """Why the workload cannot carry out an operation."""
    functions = tuple(dict.fromkeys((*workload.functions, *examples)))
    if operation.f not in functions:
        return str(UnknownName(f"operation of {workload.name}", operation.f, functions))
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
