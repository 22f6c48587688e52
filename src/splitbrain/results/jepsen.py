"""Converts a history of splitbrain to what Knossos and Elle expect.

Both take client operations of one workload, and each completion with its value: Knossos gives an
invocation the value of its ok completion, and requires a failed one to repeat the invocation's value.
Knossos checks a single object, without keys; its models know read, write and cas.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from splitbrain.checkers.replicas import REPLICAS
from splitbrain.env.nesting import NestedTooDeeply, check_json_depth
from splitbrain.errors import RequestError
from splitbrain.history.edn_ops import MARK
from splitbrain.history.history import History, freeze
from splitbrain.history.op import NEMESIS, Op

HARNESS: Final = frozenset({REPLICAS, "dump", "phase", "probes"})
"""The harness's own operations."""
_READS: Final = frozenset({"read", "get", "txn"})
_KNOSSOS: Final[Mapping[str, str]] = {"get": "read", "put": "write", "delete": "write"}
_KEYS_SHOWN: Final = 8


def for_jepsen(history: History) -> list[Op]:
    """The operations without the harness's own, each completion with key and value."""
    return [_with_invocation_value(op, history) for op in history if op.f not in HARNESS]


def _with_invocation_value(op: Op, history: History) -> Op:
    invocation_index = history.invocation(op.index)
    if op.process == NEMESIS or invocation_index is None:
        return op
    invocation = history.at(invocation_index)
    value = op.value
    if op.type == "fail" or (value is None and op.f not in _READS):
        value = invocation.value
    if value is op.value and op.key is not None:
        return op
    return msgspec.structs.replace(op, key=invocation.key, value=value)


def of_key(history: History, key: str, *, plain: bool) -> list[Op]:
    """The operations of one key, with what the nemesis did.

    Args:
        history: a whole history.
        key: as JSON, or the text that it is.
        plain: as Knossos takes them: without the key, and by the names that its models know.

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


def _find_key(history: History, key: str) -> Any:
    keys = {
        freeze(op.key): None for op in history if op.key is not None and op.process != NEMESIS
    }
    try:
        check_json_depth(key)
    except NestedTooDeeply as error:
        raise RequestError(f"--key: {error}") from None
    with contextlib.suppress(ValueError):
        if (parsed := freeze(json.loads(key))) in keys:
            return parsed
    if key in keys:
        return key
    some_keys = ", ".join(str(key) for key in list(keys)[:_KEYS_SHOWN])
    ellipsis = " ..." if len(keys) > _KEYS_SHOWN else ""
    known_keys = f"keys are {some_keys}{ellipsis}" if keys else "no operation has a key"
    raise RequestError(f"--key {key}: no operation has it; {known_keys}")


def _without_key(op: Op) -> Op:
    ext = {name: value for name, value in (op.ext or {}).items() if name != MARK}
    return msgspec.structs.replace(op, key=None, f=_KNOSSOS.get(op.f, op.f), ext=ext or None)
