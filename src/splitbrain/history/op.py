"""One event of a history, which is the invocation or the completion of an operation.

The four event types are the same as in Jepsen. ``invoke`` begins an operation. ``ok`` means that it
took effect, and ``fail`` means that it definitely did not. ``info`` means that the outcome is
unknown, so the operation is concurrent with everything that follows.

A *process* is a logical single-threaded client. After an ``info``, a worker continues as a new
process, whose number is the old one plus the concurrency. The nemesis is process -1, and all of its
events have type ``info``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

import msgspec

from splitbrain.masking import mask

OpType = Literal["invoke", "ok", "fail", "info"]

NEMESIS = -1
"""The process number of the nemesis."""


class Op(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """One event in a history: the invocation or the completion of an operation.

    Python's cycle-detecting garbage collector does not track ``Op`` objects (``gc=False``). A
    history can contain millions of them, so tracking would be slow, and it is unnecessary because
    their JSON data cannot contain reference cycles.

    Attributes:
        index: the position in the history, starting at 0 with no gaps.
        time_ns: the monotonic time since the start of the test, in nanoseconds.
        process: the logical client, or NEMESIS.
        type: invoke, ok, fail or info.
        f: the function, such as ``read``, ``write``, ``cas`` or ``start-partition``.
        key: the object that the operation accesses, or None.
        value: the argument of an invocation or the result of a completion. It must be
            JSON-compatible.
        node: the node to which the worker's client is bound, or None.
        error: the reason why a completion is not ok, as a short code optionally followed by ``:
            detail``.
        ext: extra system-specific data, such as ``start_ts`` or ``observed``.
    """

    index: int = -1
    time_ns: int = -1
    process: int
    type: OpType
    f: str
    key: Any = None
    value: Any = None
    node: str | None = None
    error: str | None = None
    ext: Mapping[str, Any] | None = None


def masked_op(op: Op) -> Op:
    """Return an event as it is stored. A client's data stays, because the verdict depends on it."""
    if op.process != NEMESIS and op.error is None:
        return op
    value = mask(op.value) if op.process == NEMESIS else op.value
    return msgspec.structs.replace(op, value=value, error=mask(op.error))


_ENCODE = msgspec.json.Encoder().encode


def unwritable(name: str, value: Any) -> str | None:
    """Return an error message if ``value`` cannot be written as JSON, or None if it can.

    >>> unwritable("value", {"a": [1, None, "x"]}) is None
    True
    >>> unwritable("value", object())
    'value cannot be written as JSON (Encoding objects of type object is unsupported)'
    """
    try:
        _ENCODE(value)
    except (TypeError, ValueError, OverflowError, RecursionError) as exc:
        return f"{name} cannot be written as JSON ({exc})"
    return None
