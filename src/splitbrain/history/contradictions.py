"""Finds inconsistencies in histories from other programs that would make a verdict meaningless.

**A completion that does not match its invocation**, for example with a different element:

    {"process":0,"type":"invoke","f":"txn","value":[["append","x",1]]}
    {"process":0,"type":"ok","f":"txn","value":[["append","x",2]]}

The results of non-transactional operations are validated by their model. A cas on a register that
completes as ok with the result ``false`` is treated as failed, because it did not find the expected
value.

**A key or value that occurs both as a number and as a string**, such as 1 and "1". These are equal
in some databases and different in others. Jepsen records results exactly, so in its formats, a
result of another type is an error of the system, which the model reports.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from operator import attrgetter
from typing import Any, Final

import msgspec

from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

_MICRO_WRITES: Final = frozenset({"append", "w"})
_TYPE_NAMES: Final = {int: "a number", str: "a string"}


class Contradiction(ValueError):
    """An event, ``op``, contradicts other events."""

    def __init__(self, op: Op, problem: str) -> None:
        super().__init__(f"event {op.index}: {problem}")
        self.op = op
        self.problem = problem


def find_contradictions(
    history: History, *, transactions: bool, exact_results: bool = False
) -> tuple[str, ...]:
    """Reject a history that contradicts itself. Return notes about results of another type.

    Args:
        transactions: whether the values are lists of micro-operations.
        exact_results: whether results have the types that the system returned.

    Raises:
        Contradiction: the history is inconsistent.
    """
    if transactions and _are_plain_transactions(history):
        return ()
    if _TYPE_NAMES.keys() <= set(map(type, map(attrgetter("key"), history))):
        _reject_number_as_text(history, "key", lambda op: (op.key,))
    notes: tuple[str, ...] = ()
    try:
        _reject_mixed_types(history, transactions=transactions)
    except Contradiction as error:
        if not exact_results:
            raise
        _reject_mixed_types(
            history.filter(lambda op: op.type == "invoke"), transactions=transactions
        )
        note = (
            f"some results mix numbers and strings, first in event {error.op.index}; as in "
            'Jepsen, 1 and "1" are different values'
        )
        notes = (note,)
    if not transactions:
        return notes
    for invoke, completion in history.invocations():
        if completion is None or completion.type != "ok" or completion.value == invoke.value:
            continue
        problem = _mismatch(invoke.value, completion.value)
        if problem is not None:
            raise Contradiction(completion, problem)
    return notes


def with_failed_cas(history: History) -> History:
    """Return the history with each ok cas whose result is ``false`` turned into a failure."""
    failed = {
        op.index: msgspec.structs.replace(
            op, type="fail", ext={**(op.ext or {}), "mismatch": True}
        )
        for op in history
        if op.value is False and op.f == "cas" and op.type == "ok"
    }
    return with_replaced(history, failed)


def with_replaced(history: History, changed: Mapping[int, Op]) -> History:
    """Return a copy of a history or view, with the events at the given indexes replaced."""
    if not changed:
        return history
    whole = history.whole.with_ops(changed)
    if len(history) == len(whole):
        return whole
    indexes = {op.index for op in history}
    return whole.filter(lambda op: op.index in indexes)


# --- transactions ---------------------------------------------------------------------------------


def _are_plain_transactions(history: History) -> bool:
    """Recognize the usual history in one pass: it has no strings, and completions fill in reads."""
    try:
        for invoke, end in history.invocations():
            requests, end = invoke.value, end or invoke
            if len(requests) != len(end.value) or not invoke.key is end.key is None:
                return False
            for position, (f, key, value) in enumerate(end.value):
                asked_f, asked_key, asked = requests[position]
                if f != asked_f or key != asked_key or (asked is not None and asked != value):
                    return False
                if type(value[-1] if type(value) is list and value else value) is str:
                    return False
    except (TypeError, ValueError, LookupError):
        return False
    return True


def _mismatch(invocation: Any, completion: Any) -> str | None:
    """Describe how a completion differs from the invoked transaction, or return None."""
    if type(invocation) is not list or type(completion) is not list or not invocation:
        return None  # leave the validation to the checker
    for micro, result in zip(invocation, completion, strict=False):
        if micro != result and not _completes(micro, result):
            return (
                f"the invocation has {_excerpt(micro)}, but the completion has "
                f"{_excerpt(result)}"
            )
    if len(invocation) == len(completion):
        return None
    if len(invocation) > len(completion):
        return (
            f"the invocation has {_excerpt(invocation[len(completion)])}, which is missing "
            "from the completion"
        )
    return (
        f"the completion has {_excerpt(completion[len(invocation)])}, which is missing from "
        "the invocation"
    )


def _completes(micro: Any, result: Any) -> bool:
    """Return whether ``result`` is the same micro-operation, with a read's value filled in."""
    if type(micro) is not list or type(result) is not list or len(micro) != 3:
        return True  # the checker reports malformed micro-operations
    return micro[:2] == result[:2] and (micro[0] not in _MICRO_WRITES or micro[2] is None)


# --- numbers as strings ---------------------------------------------------------------------------


def _reject_mixed_types(history: History, *, transactions: bool) -> None:
    if transactions:
        if _TYPE_NAMES.keys() <= {type(element) for op in history for element in _elements(op)}:
            _reject_number_as_text(history, "element", _elements)
        return
    types = set(map(type, map(attrgetter("value"), history)))
    if list in types:
        types |= {type(item) for op in history if type(op.value) is list for item in op.value}
    if _TYPE_NAMES.keys() <= types:
        _reject_number_as_text(
            history, "value", lambda op: op.value if type(op.value) is list else (op.value,)
        )


def _elements(op: Op) -> Iterable[Any]:
    """Yield the elements that a transaction wrote, and the last element of each list it read."""
    if type(op.value) is not list:
        return
    for micro in op.value:
        if type(micro) is list and len(micro) == 3:
            yield from micro[2][-1:] if type(micro[2]) is list else micro[2:]


def _reject_number_as_text(
    history: History, noun: str, items_of: Callable[[Op], Iterable[Any]]
) -> None:
    """Reject a number that also occurs as a string."""
    types: dict[str, type] = {}
    for op in history:
        if op.process == NEMESIS:
            continue
        for item in items_of(op):
            type_ = type(item)
            if type_ in _TYPE_NAMES and types.setdefault(str(item), type_) is not type_:
                raise Contradiction(
                    op,
                    f"{noun} {_excerpt(item)} is {_TYPE_NAMES[type_]} here, but "
                    f"{_TYPE_NAMES[types[str(item)]]} in an earlier event. Use the same type "
                    f"for all {noun}s",
                )


def _excerpt(value: Any, limit: int = 60) -> str:
    text = msgspec.json.encode(value).decode()
    return text if len(text) <= limit else f"{text[: limit // 2]}...{text[-limit // 2 :]}"
