"""Reads files with one record per operation, as the users of Porcupine write them.

    {"ClientId":0,"Input":{"Op":1,"Key":"x","Value":"a"},"Call":10,"Output":{"Value":""},"Return":25}
    {"client":"c1","op":"get","key":"x","result":"a","start":30,"end":41}

Each record becomes an invocation and a completion. As in Porcupine, only the times order the
operations, and equal times do not order them. A client whose operations overlap, or that continues
after an unknown outcome, therefore becomes several processes, which all keep its name.

The outcome is unknown if the return time is missing, -1, 0 or the largest 64-bit integer, or if the
record has an error that ``error_texts`` does not explain. That is never a false alarm, because such
an operation may have any effect that a successful or a failed one has.
"""

from __future__ import annotations

import heapq
import math
import os
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, count
from typing import Any, Final, cast

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.history.conditions import REPLIES, with_conditions
from splitbrain.history.edn_ops import is_transaction
from splitbrain.history.field_map import CONDITIONS, FieldMap
from splitbrain.history.field_roles import Roles, as_time, rejection
from splitbrain.history.field_sample import FieldSample, flattened
from splitbrain.history.file_events import FileEvents, Remarks
from splitbrain.history.foreign_json import Entry, times_and_unit, without_colons
from splitbrain.history.functions import READS, WITH_ARGUMENT, WITHOUT_VALUE
from splitbrain.history.named_process import named_process
from splitbrain.history.op import Op, OpType
from splitbrain.history.renaming import (
    OUTCOMES,
    PRESENCE_FLAGS,
    FieldFinder,
    Found,
    flags,
    matching_name,
    unit_suffix,
    word_of,
)

_UNIT: Final = "(time|timestamp|ts|at)?(ns|us|ms|s|nanos|micros|millis)?"
_DEFAULTS: Final = {
    "call": [f"(call|start|invoke|invocation|begin)(e?d)?{_UNIT}"],
    "return": [f"(return|end|complete|completion|finish)(e?d)?{_UNIT}", "responsetime"],
    "process": ["clientid", "client", "process"],
    "f": [rf"(input\.)?{name}" for name in ("f", "op", "operation", "optype", "type", "kind")],
    "key": [r"(input\.)?key"],
    "input": [r"input(\.value)?"],
    "output": [r"output(\.value)?", "result"],
    "value": ["value"],
    "error": [r"(output\.)?err(or)?"],
    "outcome": [r"(output\.)?(outcome|status)", "type"],
    "node": ["node"],
}
_NEVER_MIN: Final = (1 << 63) - 1024
"""The largest 64-bit integer, less the error of storing it as a float."""
_UNIX_TIME_MIN_NS: Final = 10**18
"""Times from this one on (the year 2001) are dates, which are made relative to the first call."""
_NUMBER: Final = re.compile(r"[0-9]{1,9}(\.0)?")
_ZERO_TIME: Final = "0001-01-01T00:00:00"
_ACKNOWLEDGED: Final = ("add", "enqueue", "push", "remove", "append", "broadcast")
_TEXTS_MAX: Final = 5
_KV_INPUT: Final = ("get", "put", "append")
"""The numbering of Porcupine's example and of MIT's 6.5840."""
_KV_FUNCTIONS: Final = frozenset({*_KV_INPUT, "read", "write", "cas", "delete"})


class Operation(msgspec.Struct, kw_only=True, gc=False):
    """An invocation and its completion. ``end`` is None if the operation never returned."""

    line: int | None = None
    client: Any
    call: Any
    end: Any
    type: str = "ok"
    f: Any
    key: Any = None
    argument: Any = None
    result: Any = None
    node: str | None = None
    error: str | None = None
    request_ext: dict[str, Any] | None = None
    ext: dict[str, Any] | None = None
    lacks_argument: bool = False


def is_operation_record(record: Any) -> bool:
    """Return whether a record has a call time, and is not one event of an operation."""
    if not isinstance(record, dict) or matching_name([*record], _DEFAULTS["call"]) is None:
        return False
    if word_of(record.get("type")).lower() == "invoke":
        return False
    f = word_of(record.get(matching_name([*record], _DEFAULTS["f"]))).lower()
    if f in _KV_FUNCTIONS and "f" not in record and "invoke" not in record.values():
        return True
    return matching_name([*record], [*_DEFAULTS["return"], "input", "op"]) is not None


def gather_operations(
    entries: Iterable[Entry], path: str | os.PathLike[str], fields: FieldMap
) -> FileEvents:
    """Convert the records of a file to events.

    Raises:
        MalformedFile: a record is not an operation.
    """
    finder = FieldFinder(fields, _DEFAULTS, nested=("input", "output"), numbered=_KV_INPUT)
    operations: list[Operation] = []
    first: Mapping[str, Any] = {}
    for line, record in _with_omitted_flags(entries, fields, finder):
        try:
            operations.append(_operation(record, line, finder))
        except ValueError as error:
            raise _malformed(path, line, len(operations), str(error)) from None
        if not first:
            first = record
    _require_return_times(operations, fields, path)
    _reject_outcomes_as_results(operations, finder, path)
    notes = _convert_times(operations, finder.name_of(first, "call") or "call", path)
    assumed = _name_functions(operations, path)
    _require_arguments(operations, finder, fields, path)
    is_kv = {operation.f for operation in operations} <= _KV_FUNCTIONS
    is_go = "." in (finder.name_of(first, "f") or "")  # a member such as Input.Op
    skipped = _unchecked_deletes(operations)
    assumed += _convert_absent_updates(operations, is_kv=is_kv)
    zero = _zero_value(operations, is_go=is_go) if is_kv else None
    if is_go:
        _drop_zero_results(operations)
    for operation in operations:
        if operation.type == "absent":
            operation.type = "ok"
            operation.result = zero
    if zero is not None:
        assumed += (f"an absent key reads as {msgspec.json.encode(zero).decode()}, as in Go",)
        for operation in operations:
            if operation.f == "delete":
                operation.f = "write"
                operation.argument = zero
    if versions := _version_fields(first, operations, fields):
        fields = fields.joined(FieldMap(sources={"version": versions}))
        assumed += (f"a put requires the version in {versions[0]}, as in MIT's 6.5840",)
    remarks = Remarks(
        model="kv" if is_kv else None,
        options={} if zero is None else {"initial": zero},
        roles=finder.roles,
        skipped=skipped,
        clients=frozenset(op.client for op in operations if op.client is not None),
    )
    source = msgspec.structs.replace(events_of(operations, path), notes=notes, remarks=remarks)
    source = with_conditions(source, fields)
    assumed += _unknown_errors(source.ops)
    return msgspec.structs.replace(
        source, remarks=msgspec.structs.replace(source.remarks, assumed=assumed)
    )


def _version_fields(
    first: Mapping[str, Any], operations: Sequence[Operation], fields: FieldMap
) -> tuple[str, ...]:
    """Return the fields with the versions, if the records have the form of MIT's 6.5840."""
    names = {name.lower(): name for name in flattened(first)}
    if not names.keys() >= {"input.version", "output.version", "output.err"}:
        return ()
    versions = names["input.version"], names["output.version"]
    is_settled = versions[0] in fields.ignored or fields.sources.keys() & CONDITIONS
    is_other_model = any(op.f not in ("get", "put", "read", "write") for op in operations)
    return () if is_settled or is_other_model else versions


def _with_omitted_flags(
    entries: Iterable[Entry], fields: FieldMap, finder: FieldFinder
) -> Iterable[Entry]:
    """Make one function's flag false where it is omitted, if it is only ever true, as in Go."""
    for text in (*fields.sources.get("outcome", ()), *fields.sources.get("output", ())):
        f, _, path = text.rpartition(":")
        if not f or (f != "cas" and text not in fields.sources.get("outcome", ())):
            continue
        entries = [*entries]
        *parents, name = path.split(".")
        maps = [record for _, record in entries if isinstance(record, dict)]
        maps = [record for record in maps if finder.function_of(record) == f]
        for parent in parents:
            maps = [item[parent] for item in maps if isinstance(item.get(parent), dict)]
        if {word_of(item[name]) for item in maps if name in item} == {"true"}:
            for item in maps:
                item.setdefault(name, False)
    return entries


def _require_return_times(
    operations: Sequence[Operation], fields: FieldMap, path: str | os.PathLike[str]
) -> None:
    """Reject a function that never returned without an error, if a field could be its return time."""
    returned = {str(op.f) for op in operations if op.end is not None and op.type != "fail"}
    for position, op in enumerate(operations):
        if op.end is not None or op.error is not None or str(op.f) in returned:
            continue
        call = as_time(op.call) or 0
        times = {
            name: time
            for name, value in flattened(op.ext or {}).items()
            if name not in fields.ignored and (time := as_time(value)) is not None
        }
        later = sorted((name for name in times if times[name] >= call), key=times.__getitem__)
        if returned:  # a field that also accompanies return times is something else
            other = next(other for other in operations if other.end is not None)
            later = [name for name in later if name not in flattened(other.ext or {})]
        advice = [f'If it is in "{name}", add {flags(f"return={name}")}' for name in later[:3]]
        if advice or (times and not returned):
            ignore = flags(f"ignore={','.join(later or times)}")
            problem = ". ".join(advice) or "Add the field return, which is not a duration"
            problem = f"the return time is missing. {problem}. If there is none, add {ignore}"
            raise _malformed(path, op.line, position, problem)


def _reject_outcomes_as_results(
    operations: Sequence[Operation], finder: FieldFinder, path: str | os.PathLike[str]
) -> None:
    """Reject a field that holds the results by default, if reads only return words such as ok."""
    reads = (op for op in operations if str(op.f) in READS and op.result)
    read = next(reads, None)
    if read is None or "output" not in finder.roles:
        return
    if not all(word_of(op.result).lower() in OUTCOMES for op in chain([read], reads)):
        return
    word = word_of(read.result)
    if not word.isdecimal() and all(word not in word_of(op.argument) for op in operations):
        name = finder.roles["output"]
        problem = (
            f'the field "{name}" of this {read.f} is {word}. If that is its outcome, add '
            f"{flags(f'outcome={name}')}. If it is the value, add {flags(f'output={name}')}"
        )
        raise _malformed(path, read.line, operations.index(read), problem)


def _require_arguments(
    operations: Sequence[Operation],
    finder: FieldFinder,
    fields: FieldMap,
    path: str | os.PathLike[str],
) -> None:
    lacking = [op for op in operations if op.lacks_argument]
    if not lacking:
        return
    sample = FieldSample(fields.ignored)
    sample.add(events_of(operations, path).ops)
    roles = Roles(sample.calls(), finder.roles, has_events=False)
    readings = [*roles.arguments(dict.fromkeys(op.f for op in lacking))]
    problem = f"the value of this {lacking[0].f} is missing. Add the field input"
    if readings:  # ignoring the fields would not supply the value
        problem = rejection([msgspec.structs.replace(r, paths=()) for r in readings])
    raise _malformed(path, lacking[0].line, operations.index(lacking[0]), problem)


def _unchecked_deletes(operations: Sequence[Operation]) -> dict[str, int]:
    """Count the deletes that found their key, if the file distinguishes them from the others."""
    types = Counter(op.type for op in operations if op.f == "delete")
    if not (types["absent"] and types["ok"]):
        return {}
    return {"of the deletes reported that their key existed, which is not checked": types["ok"]}


def _convert_absent_updates(operations: Sequence[Operation], *, is_kv: bool) -> tuple[str, ...]:
    """Turn each delete or cas that found no key into a read, since it changed nothing."""
    updates = [op for op in operations if op.type == "absent" and op.f in ("delete", "cas")]
    if not updates:
        return ()
    if not is_kv:  # the model may have no read of one key
        for op in updates:
            op.type = "ok" if op.f == "delete" else "fail"
        return ()
    read = "get" if any(op.f in ("get", "put") for op in operations) else "read"
    for op in updates:
        op.f = read
        op.argument = None
        op.result = None
    return (
        f"each delete or cas that found no key ({len(updates):,}) is a read of an absent key",
    )


def _drop_zero_results(operations: Sequence[Operation]) -> None:
    """Drop the results of the updates that only ever return Go's zero value."""
    for f in _ACKNOWLEDGED:
        with_result = [op for op in operations if op.f == f and op.result is not None]
        if all(type(op.result) is int and op.result == 0 for op in with_result):
            for op in with_result:
                op.result = None


def _unknown_errors(ops: Sequence[Op]) -> tuple[str, ...]:
    counts = Counter(op.error for op in ops if op.type == "info" and op.error is not None)
    if not counts:
        return ()
    listed = ", ".join(f'"{text:.60}" ({n:,})' for text, n in counts.most_common(_TEXTS_MAX))
    if len(counts) > _TEXTS_MAX:
        listed += f" and {len(counts) - _TEXTS_MAX:,} more"
    return (f"the operations with these errors may or may not have taken effect: {listed}",)


def _malformed(
    path: str | os.PathLike[str], line: int | None, position: int, problem: str
) -> MalformedFile:
    prefix = "" if line is not None else f"operation {position + 1}: "
    return MalformedFile(path, line, prefix + problem)


def _operation(record: Any, line: int | None, finder: FieldFinder) -> Operation:
    if not isinstance(record, dict):
        raise ValueError(
            "the entry is not an object with the call and return times of an operation"
        )
    standard, others = finder.split(record)
    if "call" not in standard:
        raise ValueError(_missing("call time", "call", others))
    f = finder.function(standard, {})
    if isinstance(f, str | float) and _NUMBER.fullmatch(str(f)):
        f = int(float(f))
    arguments = standard.get("input") or standard.get("value") or [None]
    argument = without_colons(arguments[0])
    results = standard.get("output") or standard.get("value") or [None]
    result = without_colons(results[-1])
    if f is None and not is_transaction(argument):
        raise ValueError(_missing("function", "f", others))
    if f is None:
        f = "txn"
    if isinstance(f, str):
        argument, result = _without_zero_values(f, argument, result, standard)
    end = standard.get("return", [None])[0]
    if _is_never(end, standard["call"][0]):
        end = None
    is_get = f == 0 and not argument  # ``_name_functions`` rejects any other function 0
    needs_key = f == "cas" or (f == "delete" and argument is None)
    named_f = "get" if is_get else f
    type_, error = finder.completion(standard, named_f, result, needs_key=needs_key)
    if needs_key and error is None and finder.flags_absence(record, standard, f):
        type_ = "absent"
    if others and not result and _found_nothing(named_f, others):
        result = None
    if type_ == "fail" and f != "cas" and not others.get("observed"):
        others.pop("observed", None)  # a register would take this zero value for a read
    request = {
        name: others.pop(name) for name in [*others] if name.lower().startswith("input.")
    }
    return Operation(
        line=line,
        client=word_of(standard["process"][0]) if "process" in standard else None,
        call=standard["call"][0],
        end=end,
        type="info" if end is None and type_ in ("ok", "absent") else type_,
        f=f,
        key=standard.get("key", [None])[0],
        argument=argument,
        result=result,
        node=word_of(standard["node"][0]) if "node" in standard else None,
        error=None if end is None and error in REPLIES else error,
        request_ext=request or None,
        ext=others or None,
        lacks_argument=argument is None
        and str(f) in WITH_ARGUMENT
        and not standard.keys() & {"input", "value"},
    )


def _found_nothing(f: Any, others: Mapping[str, Any]) -> bool:
    """Return whether a flag says that the zero value of a read is not a result."""
    if not isinstance(f, str) or f not in READS:
        return False
    names = (*PRESENCE_FLAGS, "ok") if f in ("dequeue", "pop") else PRESENCE_FLAGS
    return any(
        value is False and name.lower().removeprefix("output.") in names
        for name, value in others.items()
    )


def _missing(what: str, target: str, others: Mapping[str, Any]) -> str:
    names = [*others]
    remedy = f"--field {target}={names[0] if len(names) == 1 else 'FIELD'}"
    if not names:
        return f"the {what} is missing. Add the field {target}"
    return (
        f"the {what} is missing. If it is in another field ({', '.join(names[:8])}), specify "
        f"that with {remedy}"
    )


def _without_zero_values(
    f: str, argument: Any, result: Any, standard: Found
) -> tuple[Any, Any]:
    """Drop the empty values that Go writes for the members that a function does not use."""
    if f in READS and (not argument or "input" not in standard):
        return None, result
    if f in WITHOUT_VALUE and not argument:
        argument = None
    if f in WITHOUT_VALUE | WITH_ARGUMENT and result in ("", {}):
        return argument, None
    needs_no_result = f in ("write", "put", "delete") or (f == "cas" and "outcome" in standard)
    if needs_no_result and type(result) is int and result == 0:
        return argument, None
    return argument, result


def _is_never(end: Any, call: Any) -> bool:
    if type(end) not in (int, float):
        return end in (None, "") or (isinstance(end, str) and end.startswith(_ZERO_TIME))
    return bool(end == -1 or end >= _NEVER_MIN or (end == 0 and call != 0))


def _convert_times(
    operations: Sequence[Operation], name: str, path: str | os.PathLike[str]
) -> tuple[str, ...]:
    """Convert the times to nanoseconds in place, and return a note about their unit."""
    if not operations:
        return ()
    ends = [op.call if op.end is None else op.end for op in operations]
    try:
        times, unit = times_and_unit(
            f"time{unit_suffix(name)}", [op.call for op in operations] + ends
        )
    except ValueError:
        for position, op in enumerate(operations):
            try:
                times_and_unit(name, [operations[0].call, op.call, ends[position]])
            except ValueError:
                problem = (
                    f"invalid times {op.call!r} and {op.end!r}: expected two numbers that are "
                    "not negative, or two dates, in the same form in every record"
                )
                raise _malformed(path, op.line, position, problem) from None
        raise
    start_ns = min(times) if min(times) >= _UNIX_TIME_MIN_NS else 0
    for position, op in enumerate(operations):
        call_ns, end_ns = times[position], times[len(operations) + position]
        if end_ns < call_ns:
            problem = (
                f"the return time {op.end} is before the call time {op.call}. Record both with "
                "one monotonic clock, or use -1 for an operation that never returned"
            )
            raise _malformed(path, op.line, position, problem)
        op.call = call_ns - start_ns
        if op.end is not None:
            op.end = end_ns - start_ns
    return () if unit is None else (f'times are read from field "{name}", {unit}',)


def _name_functions(
    operations: Sequence[Operation], path: str | os.PathLike[str]
) -> tuple[str, ...]:
    """Name numbered functions as in ``KvInput``, if every record agrees with that numbering."""
    numbered = [(n, op) for n, op in enumerate(operations) if not isinstance(op.f, str)]
    if not numbered:
        return ()
    with_argument = {word_of(op.f) for _, op in numbered if op.argument}
    for position, op in numbered:
        is_known = type(op.f) is int and 0 <= op.f < len(_KV_INPUT) and op.key is not None
        is_get = op.f == 0 and not op.argument
        is_update = op.f != 0 and word_of(op.f) in with_argument and not op.result
        if not is_known or not (is_get or (is_update and isinstance(op.argument, str))):
            problem = (
                f"the meaning of the function {word_of(op.f)[:40]} is unknown. Name each function "
                f"with an option such as --field f:read={word_of(op.f)[:40]}"
            )
            raise _malformed(path, op.line, position, problem)
    for _, op in numbered:
        op.f = _KV_INPUT[op.f]
        if op.f == "get":
            op.argument = None
        else:
            op.result = None
    return ("function 0 is get, 1 is put and 2 is append, as in Porcupine's key-value model",)


def _zero_value(operations: Sequence[Operation], *, is_go: bool) -> Any:
    """Return the value that reads return for an absent key, if it is not nil."""
    results = [op.result for op in operations if op.f in READS and op.type == "ok"]
    if None in results:
        return None
    results += [op.result for op in operations if op.type == "absent"]
    if "" in results:
        return ""
    reads_zero = any(type(result) is int and result == 0 for result in results)
    if reads_zero and (is_go or not any(map(_writes_zero, operations))):
        return 0
    return _zero_found_by_cas(operations) if is_go else None


def _writes_zero(op: Operation) -> bool:
    if op.f == "cas" and isinstance(op.argument, list):
        return op.argument[1:] == [0]
    return bool(op.argument == 0)


def expects_zero(argument: Any) -> bool:
    """Return whether the argument of a cas expects one of Go's zero values."""
    is_pair = isinstance(argument, list) and len(argument) == 2
    return is_pair and type(argument[0]) in (int, str) and not argument[0]


def _zero_found_by_cas(operations: Sequence[Operation]) -> Any:
    """Return a zero value that a successful cas found, although no operation writes it."""
    swaps = [op for op in operations if op.f == "cas" and isinstance(op.argument, list)]
    for op in swaps:
        if op.type == "ok" and op.result is not False and expects_zero(op.argument):
            written = [other.argument for other in operations]
            written += [value for swap in swaps for value in swap.argument[1:]]
            return None if op.argument[0] in written else op.argument[0]
    return None


def events_of(operations: Sequence[Operation], path: str | os.PathLike[str]) -> FileEvents:
    """Return the events in time order, with invocations first among those of equal time."""
    last_ns = max((op.call if op.end is None else op.end for op in operations), default=0)
    times = [op.call for op in operations]
    times += [last_ns if op.end is None else op.end for op in operations]
    order = sorted(range(len(times)), key=times.__getitem__)
    total = len(operations)
    processes = _processes(operations, [position for position in order if position < total])
    events = []
    for index, position in enumerate(order):
        op = operations[position % total]
        is_call = position < total
        events.append(
            Op(
                index=index,
                time_ns=times[position],
                process=processes[position % total],
                type="invoke" if is_call else cast(OpType, op.type),
                f=op.f,
                key=op.key,
                value=op.result if op.type == "ok" and not is_call else op.argument,
                node=op.node,
                error=None if is_call else op.error,
                ext=op.request_ext if is_call else op.ext,
            )
        )
    lines = [operations[position % total].line for position in order]
    return FileEvents(path=path, ops=events, line_at=lines.__getitem__)


def _is_process_number(client: str | None) -> bool:
    """Return whether a name is a number of at most nine digits, without leading zeros."""
    return client is not None and re.fullmatch("0|[1-9][0-9]{0,8}", client) is not None


def _processes(operations: Sequence[Operation], by_call: Sequence[int]) -> list[int]:
    """Return the process of each operation. A numbered client starts as the process of its number."""
    clients = {op.client for op in operations}
    firsts = {client: int(client) for client in clients if _is_process_number(client)}
    unused = count(max(firsts.values(), default=-1) + 1)
    busy_until: dict[Any, list[tuple[float, int]]] = defaultdict(list)
    processes = [0] * len(operations)
    for position in by_call:
        op = operations[position]
        heap = busy_until[op.client]  # the client's processes, with the first to be idle on top
        if op.client is None:
            process = next(unused)
        elif heap and heap[0][0] < op.call:
            process = heapq.heappop(heap)[1]
        elif not heap and op.client in firsts:
            process = firsts[op.client]
        else:
            number = next(unused)
            process = named_process(number, op.client, firsts.setdefault(op.client, number))
        is_open = op.type == "info" or op.end is None
        heapq.heappush(heap, (math.inf if is_open else op.end, process))
        processes[position] = process
    return processes
