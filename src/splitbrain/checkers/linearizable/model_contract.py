"""Models of plug-ins: a wrong return value or an exception is reported with its operation.

    event 12: model ticket-counter, TicketCounter (/home/me/my_model.py:4), broke its contract in step,
    asked for take -> 3 in state 2: apply returned 5, not (state, result), nor None for what cannot
    happen

Without this, either would end as a ``TypeError`` somewhere in a search.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, TypeVar, cast

import msgspec

from splitbrain.checkers.linearizable.model import Action, Model, State
from splitbrain.checkers.linearizable.sequential_object import (
    SequentialObject,
    custom_classes,
    reads_values,
)
from splitbrain.checkers.result_text import show
from splitbrain.errors import BadOperation, RequestError, describe_origin, mistake_in
from splitbrain.history.history import Frozen, History, freeze
from splitbrain.history.op import Op

_TEXT_MAX: Final = 200

T = TypeVar("T")


def with_contract(model: Any) -> Model:
    """The model, with its return values checked unless it is one of splitbrain's.

    Raises:
        TypeError: it is no model.
    """
    if isinstance(model, type):
        raise TypeError(f"a model is an object, not a class: write {model.__name__}()")
    missing_methods = [name for name in _RULES if not callable(getattr(model, name, None))]
    if missing_methods:
        raise TypeError(
            f"{describe_origin(model)} is no model, as it lacks {', '.join(missing_methods)}; derive it from "
            "splitbrain.SequentialObject"
        )
    return model if type(model).__module__.startswith("splitbrain.") else _CheckedModel(model)


def run_with_values(model: Model, run: Callable[[Model], T]) -> T:
    """``run(model)``, repeated with the other form of values if a custom model raises an exception.

    A model that was written for the markers of ``freeze`` reads a map as ``dict(value[1:])``, for
    example.  If the second run fails too, the first error is raised.
    """
    try:
        return run(model)
    except RequestError as error:
        if not isinstance(model, _CheckedModel) or not model.may_need_other_values:
            raise
        inner = copy.copy(model.inner)
        vars(inner)["_swaps_values"] = True
        try:
            return run(_CheckedModel(inner))
        except RequestError:
            raise error from None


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
"""What each method returns."""


class _Exact(msgspec.Struct, frozen=True, eq=False):
    """A state with booleans in it.  Unlike in Python, true and 1 differ."""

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


class _CheckedModel:
    """Calls ``inner``, and checks what it returns.

    Engines cache by actions and states.  Those of a model with plain values are therefore converted,
    so that a write of true is not mistaken for a write of 1.
    """

    def __init__(self, inner: Any) -> None:
        self.inner = inner
        self.name = str(getattr(inner, "name", type(inner).__name__))
        # Inherited, it would promise that the class behaves like the one from which it is derived.
        self.family: str | None = vars(type(inner)).get("family")
        self.observing: Collection[str] = getattr(inner, "observing", ())
        self.ordered_by: str | None = getattr(inner, "ordered_by", None)
        self._invocations: dict[Action, Op] = {}
        """The first invocation of each action."""
        self._is_plain = isinstance(inner, SequentialObject) and inner.has_plain_values()
        self.may_need_other_values = False
        """Whether the model has raised an exception that the form of its values may explain."""
        self._plain_actions: dict[Action, Action] = {}
        self._has_boolean_requests = False
        has_own_actions = any("action" in vars(base) for base in custom_classes(type(inner)))
        if hasattr(inner, "left_over") and not has_own_actions:  # derived from a queue
            self.drained, self.left_over = self._drained, inner.left_over

    def init(self) -> State:
        return self._exact(self._call("init", None, lambda: ""))

    def step(self, state: State, action: Action) -> State | None:
        def situation() -> str:
            return f", asked for {self.describe(action)} in state {_short(show(state))}"

        invoke = self._invocations.get(action)
        before = state.state if isinstance(state, _Exact) else state
        plain_action = self._plain_actions.get(action, action)
        new_state = self._call("step", invoke, situation, before, plain_action)
        if action[0] in self.observing and new_state not in (None, before):
            problem = (
                f"{action[0]} is observing, and changed the state to {_short(show(new_state))}"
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
            return f", asked for {invoke.f} {_short(show(invoke.value))}"

        action: Action | None = self._call("action", invoke, situation, invoke, completion)
        return None if action is None else self._registered(action, invoke)

    def _drained(self, invoke: Op, completion: Op) -> list[Action]:
        return [
            self._registered(step, invoke) for step in self.inner.drained(invoke, completion)
        ]

    def _registered(self, action: Action, invoke: Op) -> Action:
        if self._is_plain:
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
        return str(
            self._call("describe", invoke, lambda: f", asked for {action}", plain_action)
        )

    def _call(
        self, method: str, invoke: Op | None, situation: Callable[[], str], *arguments: Any
    ) -> Any:
        is_valid, expected = _RULES[method]
        try:
            result = getattr(self.inner, method)(*arguments)
            if is_valid(result):
                return result
            problem = f"it returned {_short(repr(result))}, not {expected}"
        except RequestError:  # it says what is wrong with the history
            raise
        except Exception as error:  # noqa: BLE001 (whatever a plug-in raises)
            problem = mistake_in(error) or str(error)
            is_object = isinstance(self.inner, SequentialObject)
            self.may_need_other_values = is_object and reads_values(type(self.inner))
        raise self._error(method, invoke, situation, problem)

    def _error(
        self, method: str, invoke: Op | None, situation: Callable[[], str], problem: str
    ) -> RequestError:
        text = (
            f"model {self.name}, {describe_origin(self.inner)}, broke its contract in {method}{situation()}: "
            f"{problem}"
        )
        return RequestError(text) if invoke is None else BadOperation(invoke, text)


def _short(text: str) -> str:
    return text if len(text) <= _TEXT_MAX else f"{text[:_TEXT_MAX]}..."
