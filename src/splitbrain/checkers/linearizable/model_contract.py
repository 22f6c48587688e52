"""Check custom models, and report a wrong return value or an exception with its operation.

    event 12: model ticket-counter, TicketCounter (/home/me/my_model.py:4), failed in step for
    take -> 3 in state 2: apply returned 5; expected (state, result), or None if the operation is
    impossible

Without these checks, such a mistake would surface as a ``TypeError`` deep inside a search.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Final, cast

import msgspec

from splitbrain.checkers.linearizable.model import Action, Model, State
from splitbrain.checkers.linearizable.sequential_object import (
    SequentialObject,
    custom_classes,
)
from splitbrain.checkers.result_text import show
from splitbrain.errors import BadOperation, RequestError, describe_origin, mistake_in
from splitbrain.history.history import Frozen, History, freeze
from splitbrain.history.op import Op

_TEXT_MAX: Final = 200
_MARKER_TEST: Final = re.compile(
    r"""\bFrozen\.(TRUE|FALSE|MAP)\b|\b(str|repr)\([\w.\[\]"']+\) *[=!]= *["'](true|false)["']"""
)
"""A model with such a test misreads booleans or maps without raising, so its verdict is wrong."""


def with_contract(model: Any) -> Model:
    """Wrap a custom model so that its return values are checked.  Bundled models are not wrapped.

    Raises:
        TypeError: the argument is not a model.
    """
    if isinstance(model, type):
        raise TypeError(
            f"expected a model instance, but got a class. Pass {model.__name__}() instead"
        )
    missing_methods = [name for name in _RULES if not callable(getattr(model, name, None))]
    if missing_methods:
        raise TypeError(
            f"{describe_origin(model)} is not a model: it is missing "
            f"{', '.join(missing_methods)}. Derive it from splitbrain.SequentialObject"
        )
    if isinstance(model, SequentialObject):
        _reject_reserved_names(model)
    return model if type(model).__module__.startswith("splitbrain.") else _CheckedModel(model)


def _reject_reserved_names(model: SequentialObject) -> None:
    for base in custom_classes(type(model)):
        for name in ("as_value", "has_plain_values"):
            if name in vars(base):
                raise TypeError(
                    f"{describe_origin(model)} defines {name}, which splitbrain uses to convert "
                    "the values of a history. Rename your attribute"
                )


@cache
def _marker_test(model: type) -> str | None:
    """Return the test in a model's source files that only a marker of ``freeze`` can pass."""
    for base in custom_classes(model):
        with suppress(OSError, TypeError):  # the class was not defined in a file
            source = Path(inspect.getfile(base)).read_text("utf-8", errors="replace")
            if found := _MARKER_TEST.search(source):
                return found[0]
    return None


def _is_hashable(value: Any) -> bool:
    try:
        hash(value)
    except TypeError:
        return False
    return True


def _is_split(parts: Any) -> bool:
    return isinstance(parts, Mapping) and all(isinstance(p, History) for p in parts.values())


_RULES: Final[Mapping[str, tuple[Callable[[Any], bool], str]]] = {
    "init": (lambda state: state is not None and _is_hashable(state), "a hashable state"),
    "step": (_is_hashable, "a hashable state, such as a tuple or frozenset"),
    "action": (
        lambda action: action is None or (isinstance(action, tuple) and _is_hashable(action)),
        "a hashable tuple, or None",
    ),
    "split": (_is_split, "a mapping from keys to parts of the history"),
    "describe": (lambda text: isinstance(text, str), "text"),
}
"""For each method of a model, a test of its return value and a description of that value."""


class _Exact(msgspec.Struct, frozen=True, eq=False):
    """A state that contains booleans.  Unlike in Python, true is not equal to 1."""

    state: Any
    frozen: Any

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Exact) and self.frozen == other.frozen

    def __hash__(self) -> int:
        return hash(self.frozen)

    def __str__(self) -> str:
        return show(self.frozen)


def _has_booleans(frozen: Any) -> bool:
    if isinstance(frozen, tuple | frozenset):
        return any(map(_has_booleans, frozen))
    return frozen is Frozen.TRUE or frozen is Frozen.FALSE


def _has_markers(frozen: Any) -> bool:
    if isinstance(frozen, tuple | frozenset):
        return any(map(_has_markers, frozen))
    return isinstance(frozen, Frozen)


class _CheckedModel:
    """Calls the model ``inner`` and checks what it returns.

    The engines cache by action and state.  The actions and states of a model with plain values are
    therefore converted, so that a write of true is not mistaken for a write of 1.
    """

    def __init__(self, inner: Any) -> None:
        self.inner = inner
        self.name = str(getattr(inner, "name", type(inner).__name__))
        # The family is not inherited, because a subclass need not behave like its base class.
        self.family: str | None = vars(type(inner)).get("family")
        self.observing: Collection[str] = getattr(inner, "observing", ())
        self.ordered_by: str | None = getattr(inner, "ordered_by", None)
        self._invocations: dict[Action, Op] = {}
        """The first invocation of each action."""
        self._is_plain = isinstance(inner, SequentialObject) and inner.has_plain_values()
        kind: type = type(inner)
        self._marker_test = _marker_test(kind) if self._is_plain else None
        self._plain_actions: dict[Action, Action] = {}
        self._has_boolean_requests = False
        has_own_actions = any("action" in vars(base) for base in custom_classes(type(inner)))
        if hasattr(inner, "left_over") and not has_own_actions:  # derived from a queue
            self.drained, self.left_over = self._drained, inner.left_over

    def init(self) -> State:
        state = self._call("init", None, lambda: "")
        self._reject_marker_test(state, "init", None)
        return self._exact(state)

    def _reject_marker_test(self, value: Any, method: str, invoke: Op | None) -> None:
        if self._marker_test is not None and _has_markers(freeze(value)):
            problem = (
                f"its file contains {self._marker_test}, but a model receives booleans as True "
                "and False, and maps as dictionaries. Test the value itself, as in 'value is True'"
            )
            raise self._error(method, invoke, lambda: "", problem)

    def step(self, state: State, action: Action) -> State | None:
        def situation() -> str:
            return f" for {self.describe(action)} in state {_short(show(state))}"

        invoke = self._invocations.get(action)
        before = state.state if isinstance(state, _Exact) else state
        plain_action = self._plain_actions.get(action, action)
        new_state = self._call("step", invoke, situation, before, plain_action)
        if action[0] in self.observing and new_state not in (None, before):
            problem = (
                f"{action[0]} is listed in observing, but it changed the state to "
                f"{_short(show(new_state))}"
            )
            raise self._error("step", invoke, situation, problem)
        return self._exact(new_state)

    def _exact(self, state: State) -> State:
        if not self._has_boolean_requests:
            return state
        frozen = freeze(state)
        return _Exact(state, frozen) if _has_booleans(frozen) else state

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        def situation() -> str:
            return f" for {invoke.f} {_short(show(invoke.value))}"

        action: Action | None = self._call("action", invoke, situation, invoke, completion)
        return None if action is None else self._registered(action, invoke)

    def _drained(self, invoke: Op, completion: Op) -> list[Action]:
        return [
            self._registered(step, invoke) for step in self.inner.drained(invoke, completion)
        ]

    def _registered(self, action: Action, invoke: Op) -> Action:
        if self._is_plain:
            self._reject_marker_test(action, "apply", invoke)
            plain_action, action = action, freeze(action)
            self._plain_actions.setdefault(action, plain_action)
            self._has_boolean_requests |= _has_booleans(action[1:2])
        self._invocations.setdefault(action, invoke)
        return action

    def split(self, history: History) -> Mapping[Any, History]:
        return cast(Mapping[Any, History], self._call("split", None, lambda: "", history))

    def describe(self, action: Action) -> str:
        invoke = self._invocations.get(action)
        plain_action = self._plain_actions.get(action, action)
        return str(self._call("describe", invoke, lambda: f" for {action}", plain_action))

    def _call(
        self, method: str, invoke: Op | None, situation: Callable[[], str], *arguments: Any
    ) -> Any:
        is_valid, expected = _RULES[method]
        try:
            result = getattr(self.inner, method)(*arguments)
            if is_valid(result):
                return result
            problem = f"it returned {_short(repr(result))}, not {expected}"
        except RequestError:  # the error is about the history, not the model
            raise
        except Exception as error:  # noqa: BLE001 (any exception from a plugin)
            problem = mistake_in(error) or str(error)
        raise self._error(method, invoke, situation, problem)

    def _error(
        self, method: str, invoke: Op | None, situation: Callable[[], str], problem: str
    ) -> RequestError:
        text = (
            f"model {self.name}, {describe_origin(self.inner)}, failed in "
            f"{method}{situation()}: {problem}"
        )
        return RequestError(text) if invoke is None else BadOperation(invoke, text)


def _short(text: str) -> str:
    return text if len(text) <= _TEXT_MAX else f"{text[:_TEXT_MAX]}..."
