"""Support for ``jepsen.independent`` histories, in which each value is a ``[key value]`` tuple.

``jepsen.independent`` runs a single-register test on many keys, and pairs each value with its key.
In a file, such a tuple looks like any other two-element vector. The invocations of reads
distinguish the two cases: a read of key 3 is invoked with ``[3 nil]``, and a read of a single
register with nil. The same applies to other operations without an argument, such as dequeue and
acquire.

    {:f :read, :type :invoke, :value [3 nil]}    {:f :cas, :type :invoke, :value [3 [1 2]]}

Checking such a history as a single register would give a meaningless verdict. A history that mixes
both forms is rejected.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import repeat
from operator import attrgetter
from typing import Any, Final

import msgspec

from splitbrain.history.edn_ops import (
    MARK,
    is_pair,
    lines_of_ops,
    move_key,
    reindexed,
    split_key,
    value_text,
)
from splitbrain.history.file_events import FileEvents
from splitbrain.history.op import NEMESIS, Op

DETECTED: Final = (
    "each value is treated as a [key value] pair, because the invocations of reads in this file "
    "contain a key. Use --no-independent to turn this off"
)

_READS: Final = frozenset({"read", "get"})
_KEYED_FUNCTIONS: Final = _READS | {"write", "put", "cas", "append", "delete", "add", "txn"}
"""Functions for which either all values or none must be tuples."""
_WITHOUT_ARGUMENT: Final = _READS | {"dequeue", "pop", "drain", "acquire", "release"}
_KEYED_REQUESTS: Final = (
    _KEYED_FUNCTIONS | _WITHOUT_ARGUMENT | {"enqueue", "push", "remove", "contains"}
)
"""Functions for which either all invocations or none must be tuples. Results may omit the key."""


def split_tuples(source: FileEvents, *, recognised: bool = False) -> FileEvents:
    """Split the keys from the values, modifying the events, which only the reader has seen.

    Args:
        recognised: whether the tuples were detected automatically rather than declared by the user.

    Raises:
        MalformedFile: the value of a client operation is not ``[key value]``.
    """
    keeps_text = source.renumber is reindexed  # only EDN can keep the original text
    ops = source.ops if isinstance(source.ops, list) else list(source.ops)
    lines = lines_of_ops(ops) if keeps_text else repeat(None, len(ops))
    for position, (op, line) in enumerate(zip(ops, lines, strict=True)):
        ext = op.ext or ()
        if op.process == NEMESIS or op.key is not None or "independent" in ext:
            continue
        if keeps_text and (split := split_key(op, line)):
            ops[position] = split
        elif not keeps_text and is_pair(op) and (MARK not in ext or split_key(op)):
            move_key(op)  # only the text shows whether the value is a set, which is not a pair
        elif (
            op.f not in (_KEYED_REQUESTS if op.type == "invoke" else _KEYED_FUNCTIONS)
            or op.type in ("fail", "info")
            or (op.type == "ok" and op.value is None)
        ):
            continue  # a completion inherits the key of its invocation
        else:
            remedy = (
                "although reads elsewhere in the file are invoked with such pairs"
                if recognised
                else "although --independent requires such pairs"
            )
            raise source.malformed(
                position,
                f"the value of this {op.f} operation is not a [key value] pair, {remedy}. Add "
                "the key to every value, or use --no-independent",
            )
    return msgspec.structs.replace(source, ops=ops)


def detect_tuples(source: FileEvents) -> bool:
    """Detect from the invocations whether the values are tuples.

    Raises:
        MalformedFile: some values are tuples and some are not.
    """
    ops = source.ops
    has_keys = next((op.key is not None for op in ops if op.process != NEMESIS), True)
    if has_keys or list not in map(type, map(attrgetter("value"), ops)):
        return False
    first = next(filter(_is_keyless_invocation, ops), None)
    if first is not None and first.f == "txn":  # a transaction's value is never ambiguous
        return _is_tuple(first.f, first.value) is True
    vectors = (
        i for i, op in enumerate(ops) if type(op.value) is list and _is_keyless_invocation(op)
    )
    tuple_position = next((i for i in vectors if _is_tuple(ops[i].f, ops[i].value)), None)
    if tuple_position is None and not _repeats_keys(ops):
        return False
    plain_positions = (
        i
        for i, op in enumerate(ops)
        if op.type == "invoke"
        and _is_tuple(op.f, op.value) is False
        and _is_keyless_invocation(op)
    )
    plain_position = next(plain_positions, None)
    if plain_position is None or tuple_position is None:
        return plain_position is None
    keyed, plain = ops[tuple_position], ops[plain_position]
    raise source.malformed(
        max(tuple_position, plain_position),
        f"the history mixes values that are [key value] pairs ({keyed.f} "
        f"{value_text(keyed.value)}) with values that are not ({plain.f} "
        f"{value_text(plain.value)}). Add the key to every value, or use --no-independent to "
        "stop treating values as pairs",
    )


def may_be_tuples(ops: Iterable[Op]) -> bool:
    """Return whether every invocation could be ``[key value]``, as ``--independent`` requires."""
    invocations = (op for op in ops if op.type == "invoke" and op.process != NEMESIS)
    verdicts = (
        op.key is None
        and type(op.value) is list
        and len(op.value) == 2
        and _is_tuple(op.f, op.value) is not False
        for op in invocations
    )
    return next(verdicts, False) and all(verdicts)


def _is_keyless_invocation(op: Op) -> bool:
    """Return whether an event is a client invocation without a key field."""
    return op.type == "invoke" and op.process != NEMESIS and op.key is None


def _repeats_keys(ops: Sequence[Op]) -> bool:
    """Return whether the first read's invocation and completion start with the same key.

    This detects tuples in files that copy the result of a read into its invocation.
    """
    invocations: dict[int, Op] = {}
    for op in ops:
        if op.type == "invoke" and op.f in _READS and type(op.value) is list:
            invocations[op.process] = op
        elif op.type == "ok" and op.process in invocations:
            first = invocations[op.process].value
            return type(op.value) is list and len(op.value) == 2 and op.value[0] == first[0]
    return False


def _is_tuple(f: str, value: Any) -> bool | None:
    """Return whether the value of an invocation is ``[key value]``, or None if it is ambiguous."""
    if f not in _KEYED_REQUESTS:
        return None
    if type(value) is not list or not 2 <= len(value) <= 3 or value[0] is None:
        return False
    key, inner = value[0], value[1]
    if f in _WITHOUT_ARGUMENT:
        return True if len(value) == 2 and inner is None else None
    if f == "cas":
        is_flat = len(value) == 3
        is_nested = type(inner) is list and len(inner) == 2 and not isinstance(key, list)
        return is_flat or is_nested
    if f == "txn":
        return not isinstance(key, list) and (inner is None or isinstance(inner, list))
    return None if len(value) == 2 else False
