"""Generate histories whose verdict is known by construction, for tests and benchmarks.

Processes operate on an atomic object in memory.  Each operation begins, takes effect and ends in
that order, while the steps of different processes are interleaved at random, so every such history
is linearizable.  Some operations have an unknown outcome, and take effect before their end, long
after it, or never.  Others fail without effect.

    >>> from splitbrain.env.random import Random
    >>> history = synthetic(Random(1).stream("demo"), HistoryProfile(calls=3, processes=2))
    >>> sum(op.type == "invoke" for op in history)
    3
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.sequential_object import ANY, SequentialObject
from splitbrain.env.random import Stream
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

REVISION: Final = "revision"


class HistoryProfile(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a synthetic history.

    Attributes:
        calls: the number of operations.
        processes: the number of concurrent processes.
        keys: the number of independent keys.
        functions: the functions of the kv model to call.  Repeat one to make it more frequent.
        values: the number of distinct values to write, or 0 to write a new one each time.
        crash: the fraction of operations whose outcome stays unknown.
        refuse: the fraction of operations that fail.
        observe: whether a failed cas returns the value that it saw.
        revisions: whether responses carry, in ``ext``, the number of updates so far across all
            keys.
        step_ns: the time between events.
    """

    calls: int = 100
    processes: int = 5
    keys: int = 1
    functions: tuple[str, ...] = ("read", "write")
    values: int = 0
    crash: float = 0.0
    refuse: float = 0.0
    observe: bool = False
    revisions: bool = False
    step_ns: int = 1_000_000


class _Running(msgspec.Struct):
    """An operation between its invocation and its completion."""

    invoke: Op
    fate: str
    completion: Op | None = None


def synthetic(stream: Stream, shape: HistoryProfile) -> History:
    model = make_model("kv")
    states: dict[Any, Any] = {}
    ops: list[Op] = []
    running: dict[int, _Running] = {}
    late_operations: list[_Running] = []
    process_of = list(range(shape.processes))
    begun_count = 0

    def emit(op: Op) -> Op:
        op = msgspec.structs.replace(op, index=len(ops), time_ns=len(ops) * shape.step_ns)
        ops.append(op)
        return op

    while begun_count < shape.calls or running:
        if late_operations and stream.random() < 0.05:
            late = late_operations.pop(stream.randrange(len(late_operations)))
            _take_effect(late, model, states, shape)
        worker = stream.randrange(shape.processes)
        process = process_of[worker]
        operation = running.get(process)
        if operation is None:
            if begun_count < shape.calls:
                begun_count += 1
                invoke = emit(_invocation(stream, shape, process, begun_count))
                running[process] = _Running(invoke, _fate(stream, shape))
        elif operation.completion is None:
            operation.completion = _take_effect(operation, model, states, shape)
        else:
            emit(operation.completion)
            del running[process]
            if operation.completion.type == "info":
                process_of[worker] += shape.processes
            if operation.fate == "crash-late":
                operation.fate = "crash-after"
                late_operations.append(operation)
    return History(ops)


NextOperation = Callable[[int, int], tuple[str, Any]]
"""Returns the function and argument of an operation, given its number and its client."""


def synthetic_object(
    stream: Stream,
    model: SequentialObject,
    next_operation: NextOperation,
    shape: HistoryProfile,
) -> History:
    """Generate a linearizable history of any object.  It ends when the last operation has begun.

    Only the fields calls, processes, crash and step_ns of ``shape`` are used.  An operation that is
    impossible in the current state waits until it becomes possible.
    """
    state, begun_count = model.init(), 0
    ops: list[Op] = []
    running: dict[int, Op] = {}
    process_of = list(range(shape.processes))
    while begun_count < shape.calls:
        client = stream.randrange(shape.processes)
        op = running.get(client)
        if op is None:
            f, value = next_operation(begun_count, client)
            op = Op(process=process_of[client], type="invoke", f=f, value=value)
            begun_count += 1
        elif op.type == "invoke":
            is_crashed = stream.random() < shape.crash
            if not is_crashed or stream.random() < 0.5:
                transition = model.apply(state, op.f, freeze(op.value))
                if transition is None:
                    continue
                state, result = transition
                value = sorted(result) if isinstance(result, frozenset) else result
                value = op.value if result is ANY else value
                running[client] = msgspec.structs.replace(op, type="ok", value=value)
            if not is_crashed:
                continue
            op = msgspec.structs.replace(op, type="info", error="timeout")
            process_of[client] += shape.processes
        if op.type == "invoke":
            running[client] = op
        else:
            del running[client]
        ops.append(
            msgspec.structs.replace(op, index=len(ops), time_ns=len(ops) * shape.step_ns)
        )
    return History(ops)


def _container_operations(put: str, take: str) -> Callable[[Stream], NextOperation]:
    def make(stream: Stream) -> NextOperation:
        return lambda number, client: stream.choice([(put, number), (take, None)])

    return make


def _set_operations(stream: Stream) -> NextOperation:
    """Add each element once, and possibly remove it."""

    def next_operation(number: int, client: int) -> tuple[str, Any]:
        if number % 5 == 0:
            return "add", number // 5
        return stream.choice(("remove", "contains", "contains")), stream.randrange(
            number // 5 + 1
        )

    return next_operation


def _lock_operations(stream: Stream) -> NextOperation:
    """Let each client alternately acquire and release the lock under its own name."""
    is_holder: dict[int, bool] = {}

    def next_operation(number: int, client: int) -> tuple[str, Any]:
        is_holder[client] = not is_holder.get(client, False)
        return "acquire" if is_holder[client] else "release", f"c{client}"

    return next_operation


DISTINCT: Final[Mapping[str, Callable[[Stream], NextOperation]]] = {
    "fifo-queue": _container_operations("enqueue", "dequeue"),
    "unordered-queue": _container_operations("enqueue", "dequeue"),
    "stack": _container_operations("push", "pop"),
    "sequential-set": _set_operations,
    "lock": _lock_operations,
    "mutex": _lock_operations,
}
"""Operation generators, by model, that never insert an element twice."""


def broken(stream: Stream, history: History) -> History:
    """Return the history with the result of one successful read replaced by another value.

    The new history is often not linearizable, but it can be.
    """
    reads = [op.index for op in history if op.type == "ok" and op.f == "read"]
    values = sorted({op.value for op in history if op.f == "write"}, key=repr)
    if not reads or not values:
        return history
    broken_read = stream.choice(reads)
    value = stream.choice([*values, None, 999_999])
    return History(
        msgspec.structs.replace(op, value=value) if op.index == broken_read else op
        for op in history
    )


def _invocation(stream: Stream, shape: HistoryProfile, process: int, new_value: int) -> Op:
    f = stream.choice(shape.functions)
    key = f"k{stream.randrange(shape.keys)}"

    def value() -> int:
        return stream.randrange(shape.values) if shape.values else new_value

    argument: Any = None
    if f == "write":
        argument = value()
    elif f == "cas":
        argument = [stream.randrange(shape.values or max(1, new_value)), value()]
    elif f == "append":
        argument = f"{value()},"
    return Op(process=process, type="invoke", f=f, key=key, value=argument)


def _fate(stream: Stream, shape: HistoryProfile) -> str:
    draw = stream.random()
    if draw < shape.crash:
        return stream.choice(("crash-before", "crash-after", "crash-late"))
    return "refused" if draw < shape.crash + shape.refuse else "done"


def _take_effect(
    operation: _Running, model: Any, states: dict[Any, Any], shape: HistoryProfile
) -> Op:
    """Apply the operation to the object if its fate allows, and return its eventual completion."""
    invoke, replace = operation.invoke, msgspec.structs.replace
    unknown: Op = replace(invoke, type="info", error="timeout")
    if operation.fate in ("crash-before", "crash-late"):
        return unknown
    if operation.fate == "refused":
        return replace(invoke, type="fail", error="no-leader")
    state = states.get(invoke.key, model.init())
    value = None if state == model.init() else state
    completion: Op = replace(
        invoke, type="ok", value=value if invoke.f == "read" else invoke.value
    )
    if invoke.f != "read":
        after = model.step(state, model.action(invoke, None))
        if after is None:
            ext = {"observed": value} if shape.observe else None
            completion = replace(invoke, type="fail", error="cas-mismatch", ext=ext)
        else:
            states[invoke.key] = after
            states[REVISION] = states.get(REVISION, 0) + 1
    if shape.revisions:
        ext = {**(completion.ext or {}), REVISION: states.get(REVISION, 0)}
        completion = replace(completion, ext=ext)
    return unknown if operation.fate == "crash-after" else completion
