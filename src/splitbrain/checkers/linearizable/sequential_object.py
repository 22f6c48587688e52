"""The base class of custom models: a program of how the object behaves with a single client.

    >>> class TicketCounter(SequentialObject):
    ...     name = "ticket-counter"
    ...     functions = ("take", "read")
    ...     initial = 0
    ...
    ...     def apply(self, state, f, value):
    ...         return (state + 1, state + 1) if f == "take" else (state, state)
    >>> counter = TicketCounter()
    >>> counter.step(counter.init(), ("take", None, 1)), counter.step(7, ("take", None, 7))
    (1, None)

:meth:`SequentialObject.apply` gives the next state and the result; a call that returned another one is
impossible there.  Objects that may choose among several results, such as an unordered queue, override
:meth:`SequentialObject.step` instead, which is told the result that was seen.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

from splitbrain.checkers.linearizable.model import NIL, Action, State
from splitbrain.checkers.linearizable.plain_values import (
    PlainMap,
    is_same_result,
    plain_value,
    takes_plain_values,
)
from splitbrain.checkers.linearizable.responses import excerpt
from splitbrain.checkers.result_text import show, unknown_function
from splitbrain.errors import RequestError
from splitbrain.history.history import Frozen, History, freeze
from splitbrain.history.op import Op


class _Any:
    """Any result will do."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "?"

    def __reduce__(self) -> str:
        return "ANY"


ANY: Final = _Any()
"""The result of a call whose outcome is unknown; from ``apply``: a result that says nothing."""


class SequentialObject:
    """A model of an object; actions are ``(f, value, result)``, all of them hashable.

    Attributes:
        name: of the model.
        functions: the operations that it has; empty: ``apply`` decides.
        observing: those of them that change nothing.
        initial: the state before any operation; hashable.
        ordered_by: the field of completions by which servers tell the order, such as ``revision``.
        family: which fast algorithms know its actions; None: the general search decides.  Models of
            plug-ins do not inherit it.
    """

    name: str = "object"
    functions: Collection[str] = ()
    observing: Collection[str] = ()
    initial: Any = None
    ordered_by: str | None = None
    family: str | None = None
    _swaps_values = False

    def __init__(self, *, initial: Any = None) -> None:
        """``initial``: another first state than that of the class."""
        if initial is not None:
            self.initial = _with_keys_like(initial, self.initial)

    def as_value(self, value: Any) -> Any:
        """A value of a history in the hashable form in which this model receives it."""
        if value is None or type(value) is int or type(value) is str:
            return value
        return plain_value(value) if self.has_plain_values() else freeze(value)

    def has_plain_values(self) -> bool:
        """Whether this model receives plain values; see ``plain_values``."""
        model: type = type(self)
        return takes_plain_values(model) != self._swaps_values

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any] | None:
        """The next state and the result of an operation; None: it cannot happen in this state.

        Lists arrive as tuples, and maps as dictionaries that cannot be changed.
        """
        raise NotImplementedError(f"model {self.name}: override apply, or step")

    def init(self) -> State:
        """The initial state."""
        state: State = NIL if self.initial is None else self.as_value(self.initial)
        return state

    def step(self, state: State, action: Action) -> State | None:
        """The state after an action, or None if it is impossible."""
        f, value, observed = action
        transition = self.apply(None if state is NIL else state, f, value)
        is_failed_cas = f == "cas" and (observed is False or observed is Frozen.FALSE)
        if transition is None:
            return state if is_failed_cas else None
        if type(transition) is not tuple or len(transition) != 2:
            raise TypeError(
                f"apply returned {transition!r}, not (state, result), nor None for what cannot happen"
            )
        new_state, result = transition
        if type(new_state) is dict:
            new_state = self.as_value(new_state)
        state_after: State = NIL if new_state is None else new_state
        if is_failed_cas and result is not False and result is not Frozen.FALSE:
            return state if state_after == state and result is not True else None
        if observed is ANY or result is ANY or self._is_result(result, observed):
            return state_after
        return None

    def _is_result(self, result: Any, observed: Any) -> bool:
        if not self.has_plain_values():
            return bool(freeze(result) == observed)
        if is_same_result(result, observed):
            return True
        if not isinstance(observed, PlainMap) or observed.keys() - {"value"} != {
            self.ordered_by
        }:
            return False
        return is_same_result(result, observed.get("value"))

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """What a call did; None if it failed, or its outcome is unknown and it would change nothing."""
        if self.functions and invoke.f not in self.functions:
            raise unknown_function(invoke, f"model {self.name}", self.functions)
        if completion is not None and completion.type == "fail":
            return None
        if completion is not None and completion.type == "ok":
            return invoke.f, self.as_value(invoke.value), self.as_value(completion.value)
        return (
            None if invoke.f in self.observing else (invoke.f, self.as_value(invoke.value), ANY)
        )

    def split(self, history: History) -> Mapping[Any, History]:
        """Each key is an object of its own."""
        return history.by_key()

    def describe(self, action: Action) -> str:
        """``enqueue 3``, ``dequeue -> 3``."""
        f, value, result = freeze(action)
        argument = "" if value is None else f" {show(value)}"
        shows_nothing = result is ANY or (value is not None and result == value)
        return f"{f}{argument}" if shows_nothing else f"{f}{argument} -> {show(result)}"


def _with_keys_like(value: Any, example: Any) -> Any:
    """The value with numbers as keys where the example has them, because JSON has only text keys."""
    if not isinstance(value, Mapping) or not isinstance(example, Mapping) or not example:
        return value
    is_numeric = all(type(key) is int for key in example)
    some_item = next(iter(example.values()))
    converted = {}
    for key, item in value.items():
        is_number = is_numeric and isinstance(key, str) and key.removeprefix("-").isdecimal()
        name = int(key) if is_number else key
        converted[name] = _with_keys_like(item, example.get(name, some_item))
    return converted


class BundledObject(SequentialObject):
    """The checker does not call ``for_file`` or ``observes`` of a custom subclass.

    A subclass may give a meaning to values that its base class would reject.

    Attributes:
        versions_all_calls: for ``--order``, the version of a call counts even if it returns a result.
    """

    versions_all_calls = False

    def for_file(self, history: History) -> BundledObject:
        """The model that uses every value of a history file.

        Raises:
            BadOperation: a value would be ignored.
        """
        raise NotImplementedError

    def observes(self, action: Action) -> bool:
        """Whether a completed call with this action depends on the state."""
        return action[2] is not ANY

    def initial_elements(self) -> tuple[Any, ...]:
        """The initial state of a container."""
        elements = self.initial
        if isinstance(elements, Mapping | str) or not hasattr(elements, "__iter__"):
            raise self.bad_initial("a list of elements")
        return tuple(map(self.as_value, elements))

    def bad_initial(self, expected: str) -> RequestError:
        """The error for an initial state of the wrong type."""
        return RequestError(
            f"the first state of {self.name} (--initial) is {expected}, not {excerpt(self.initial)}"
        )
