"""What the value of a request or a response may be, where a model has no use for it.

A response to a change may be nil, true, ``"ok"``, or a copy of the request; false means that the change
was refused.  The request of a read may be empty, or hold the result, as in Knossos's histories.  Any
other value would be ignored, so a history file that has one is rejected.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from splitbrain.checkers.result_text import show
from splitbrain.errors import BadOperation
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

_TEXT_MAX: Final = 80


def is_echo(invoke: Op, completion: Op) -> bool:
    """Whether the response repeats the request; true is not 1."""
    request, response = invoke.value, completion.value
    if type(request) in (int, str):
        return type(response) is not bool and bool(request == response)
    return bool(request == response and freeze(request) == freeze(response))


def is_refusal(invoke: Op, completion: Op | None) -> bool:
    """Whether a change was answered by false, and so had no effect."""
    return (
        completion is not None
        and completion.value is False
        and completion.type == "ok"
        and invoke.value is not False
    )


def is_acknowledgement(invoke: Op, completion: Op) -> bool:
    """Whether the response says no more than whether the change took effect."""
    response = completion.value
    return (
        response is None
        or type(response) is bool
        or is_echo(invoke, completion)
        or (isinstance(response, str) and response.lower() in ("ok", f"{invoke.f}_ok"))
    )


def succeeded(history: History) -> Iterator[tuple[Op, Op]]:
    """The ok operations."""
    for invoke, completion in history.invocations():
        if completion is not None and completion.type == "ok":
            yield invoke, completion


def require_acknowledgement(invoke: Op, completion: Op, model: str) -> None:
    """Raise BadOperation if the response to a change has an unexpected value."""
    if not is_acknowledgement(invoke, completion):
        raise unusable(
            completion,
            model,
            f"it must be nil, true, false (refused) or the value of the request, "
            f"{excerpt(invoke.value)}; put a revision in a separate field, and name it with --order",
        )


def require_no_argument(invoke: Op, completion: Op, model: str) -> None:
    """Raise BadOperation if the request of an operation without an argument has one."""
    if invoke.value and not is_echo(invoke, completion):
        raise unusable(
            invoke, model, f'{invoke.f} takes no argument; name an object in the field "key"'
        )


def require_same_keys(history: History) -> None:
    """Raise BadOperation if a response has another key than its request."""
    for invoke, completion in succeeded(history):
        if completion.key is not None and completion.key != invoke.key:
            raise BadOperation(
                completion,
                f'field "key" of this {invoke.f} response is {excerpt(completion.key)}, but that of '
                f"its request is {excerpt(invoke.key)}; give both the same key",
            )


def unusable(op: Op, model: str, remedy: str, entry: str | None = None) -> BadOperation:
    """The error for the value of an event, or for one entry of a value that is a map."""
    side = "request" if op.type == "invoke" else "response"
    field, value = "value", op.value
    if entry is not None:
        is_inside = isinstance(value, Mapping) and entry in value
        field, value = entry, (value if is_inside else op.ext or {})[entry]
    return BadOperation(
        op,
        f'field "{field}" of this {op.f} {side} is {excerpt(value)}, which model {model} cannot '
        f"use: {remedy}",
    )


def excerpt(value: Any) -> str:
    """A value of a history as short text."""
    text = show(freeze(value))
    return text if len(text) <= _TEXT_MAX else f"{text[:_TEXT_MAX]}..."
