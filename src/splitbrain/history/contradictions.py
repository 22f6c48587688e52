"""Finds contradictions in histories of other programs, on which no verdict should rest.

**A completion that does not fit its invocation**, as if another element had been appended:

    {"process":0,"type":"invoke","f":"txn","value":[["append","x",1]]}
    {"process":0,"type":"ok","f":"txn","value":[["append","x",2]]}

The responses of single operations are checked by their model.  An ok cas of a register with the result
``false`` failed: it saw another value than its old one.

**A key or value both as a number and as text**, 1 and "1": equal in some databases, different in
others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from operator import attrgetter
from typing import Any, Final

import msgspec

from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

_MICRO_WRITES: Final = frozenset({"append", "w"})
_TYPE_NAMES: Final = {int: "a number", str: "text"}


class Contradiction(ValueError):
    """An event, ``op``, that contradicts other events."""

    def __init__(self, op: Op, problem: str) -> None:
        super().__init__(f"event {op.index}: {problem}")
        self.op = op
        self.problem = problem


def find_contradictions(history: History, *, transactions: bool) -> tuple[str, ...]:
    """Reject a history that contradicts itself; returns notes, of which there are currently none.

    Args:
        transactions: whether their values are lists of micro-operations.

    Raises:
        Contradiction: a verdict would be meaningless.
    """
    _refuse_mixed_types(history, transactions=transactions)
    for invoke, completion in history.invocations() if transactions else ():
        if completion is None or completion.type != "ok" or completion.value == invoke.value:
            continue
        problem = _mismatch(invoke.value, completion.value)
        if problem is not None:
            raise Contradiction(completion, problem)
    return ()


def with_refused_cas(history: History) -> History:
    """The history, in which each ok cas with the result ``false`` failed."""
    refused = {
        op.index: msgspec.structs.replace(
            op, type="fail", ext={**(op.ext or {}), "mismatch": True}
        )
        for op in history
        if op.value is False and op.f == "cas" and op.type == "ok"
    }
    return with_replaced(history, refused)


def with_replaced(history: History, changed: Mapping[int, Op]) -> History:
    """A history, or a view of one, with some events replaced, by index."""
    if not changed:
        return history
    whole = history.whole.with_ops(changed)
    if len(history) == len(whole):
        return whole
    indexes = {op.index for op in history}
    return whole.filter(lambda op: op.index in indexes)


# --- transactions ---------------------------------------------------------------------------------


def _mismatch(invocation: Any, completion: Any) -> str | None:
    """Why the completion does not fit the invoked transaction; None if it does."""
    if type(invocation) is not list or type(completion) is not list or not invocation:
        return None  # the checker reports what is wrong, or accepts the result
    for micro, result in zip(invocation, completion, strict=False):
        if micro != result and not _completes(micro, result):
            return f"{_excerpt(micro)} was invoked, and {_excerpt(result)} is the answer"
    if len(invocation) == len(completion):
        return None
    if len(invocation) > len(completion):
        return f"{_excerpt(invocation[len(completion)])} was invoked, and the answer lacks it"
    return f"the answer has {_excerpt(completion[len(invocation)])}, which was not invoked"


def _completes(micro: Any, result: Any) -> bool:
    """Whether the second is the first micro-operation, with the result of a read filled in."""
    if type(micro) is not list or type(result) is not list or len(micro) != 3:
        return True  # the checker reports the wrong form
    return micro[:2] == result[:2] and (micro[0] not in _MICRO_WRITES or micro[2] is None)


# --- numbers as text ------------------------------------------------------------------------------


def _refuse_mixed_types(history: History, *, transactions: bool) -> None:
    if _TYPE_NAMES.keys() <= set(map(type, map(attrgetter("key"), history))):
        _refuse_number_as_text(history, "key", lambda op: (op.key,))
    if transactions:
        if _TYPE_NAMES.keys() <= {type(element) for op in history for element in _elements(op)}:
            _refuse_number_as_text(history, "element", _elements)
        return
    types = set(map(type, map(attrgetter("value"), history)))
    if list in types:
        lists = (op.value for op in history if type(op.value) is list)
        types.update(*(map(type, value) for value in lists))
    if _TYPE_NAMES.keys() <= types:
        _refuse_number_as_text(
            history, "value", lambda op: op.value if type(op.value) is list else (op.value,)
        )


def _elements(op: Op) -> Iterable[Any]:
    """The elements that a transaction wrote, and the last one of each list that it read."""
    for micro in op.value if type(op.value) is list else ():
        if type(micro) is list and len(micro) == 3:
            yield from micro[2][-1:] if type(micro[2]) is list else micro[2:]


def _refuse_number_as_text(
    history: History, noun: str, items_of: Callable[[Op], Iterable[Any]]
) -> None:
    """Refuse a number that also occurs as text."""
    types: dict[str, type] = {}
    for op in history:
        for item in items_of(op) if op.process != NEMESIS else ():
            type_ = type(item)
            if type_ in _TYPE_NAMES and types.setdefault(str(item), type_) is not type_:
                raise Contradiction(
                    op,
                    f"{noun} {_excerpt(item)} is {_TYPE_NAMES[type_]}, and one before it is "
                    f"{_TYPE_NAMES[types[str(item)]]}: write all {noun}s in one form",
                )


def _excerpt(value: Any, limit: int = 60) -> str:
    text = msgspec.json.encode(value).decode()
    return text if len(text) <= limit else f"{text[: limit // 2]}...{text[-limit // 2 :]}"
