"""One event of a history: the invocation or the completion of an operation.

The four types are Jepsen's.  ``invoke`` begins an operation; ``ok`` means that it took effect,
``fail`` that it certainly did not, ``info`` that the outcome is unknown: the operation is then
concurrent with everything after it.  A *process* is a logical single-threaded client; the nemesis is
process -1, and all its events are ``info``.  After an ``info`` a worker continues as a new process,
with the concurrency added to its number.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

import msgspec

OpType = Literal["invoke", "ok", "fail", "info"]

NEMESIS = -1
"""The process number of the nemesis."""


class Op(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """One event.

    The garbage collector ignores events (``gc=False``): there are millions, and data from JSON has no
    cycles.

    Attributes:
        index: position in the history, from 0, dense.
        time_ns: monotonic nanoseconds since the test began.
        process: logical client, or NEMESIS.
        type: invoke, ok, fail or info.
        f: the function, such as ``read``, ``write``, ``cas``, ``start-partition``.
        key: the object of the operation, or None.
        value: the argument of an invocation, or the result of a completion (JSON-able).
        node: the node to which the worker's client is bound, or None.
        error: why a completion is not ok: a short code, optionally followed by ``: detail``.
        ext: extra data of a system, such as ``start_ts`` or ``observed``.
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


_ENCODE = msgspec.json.Encoder().encode


def unwritable(name: str, value: Any) -> str | None:
    """Why ``value``, called ``name``, cannot be written; None if it can.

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
