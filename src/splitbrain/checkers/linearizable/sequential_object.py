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

import dis
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import cache, cached_property
from types import CodeType, FunctionType
from typing import Any, Final, NoReturn

from splitbrain.checkers.linearizable.model import NIL, Action, State
from splitbrain.checkers.result_text import excerpt, show, unknown_function
from splitbrain.errors import RequestError
from splitbrain.history.edn_data import KeyedMap, edn_text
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
        """Whether this model receives plain values; see ``plain_value``."""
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


# --- the values that a custom model receives --------------------------------------------------


class PlainMap(dict[Any, Any]):
    """A dictionary that is hashable and cannot be changed."""

    @cached_property
    def _comparable(self) -> tuple[Any, ...]:
        return (
            Frozen.MAP,
            *sorted(((_key_text(k), _comparable(v)) for k, v in self.items()), key=repr),
        )

    @cached_property
    def _keys_by_text(self) -> dict[str, Any]:
        return {_key_text(key): key for key in self}

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(self._comparable)

    def __eq__(self, other: object) -> bool:
        return bool(self._comparable == _comparable(other))

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or _key_text(key) in self._keys_by_text

    def __missing__(self, key: Any) -> Any:
        if key not in self:
            raise KeyError(key)
        return self[self._keys_by_text[_key_text(key)]]

    def get(self, key: Any, default: Any = None) -> Any:
        return self[key] if key in self else default  # noqa: SIM401 (this is get)

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)  # a copy is made to be changed

    def _immutable(self, *_arguments: Any, **_keywords: Any) -> NoReturn:
        raise TypeError("a model must not change a map in place; change a copy, dict(value)")

    __setitem__ = __delitem__ = __ior__ = _immutable
    clear = pop = popitem = setdefault = update = _immutable


def plain_value(value: Any) -> Any:
    """The value with tuples for lists, frozensets for sets, and a PlainMap for each map.

    >>> value = plain_value({"open": False, "accounts": {0: [1, 2]}})
    >>> value["open"], value["accounts"][0], value["accounts"]["0"]
    (False, (1, 2), (1, 2))

    JSON has only text keys, so the same history may have the key 0 in memory or in EDN, and "0" in a
    run directory.  Lookups and comparisons accept both, which keeps the verdict independent of the
    format.

    Bundled models use ``freeze`` instead, which represents booleans and maps by markers.  Custom models
    used to receive those values too.  A model whose code refers to the markers still does.  If a model
    raises an exception on one form, ``model_contract`` tries the other.
    """
    if type(value) in (list, tuple):
        return tuple([plain_value(item) for item in value])
    if isinstance(value, Frozen) and value is not Frozen.MAP:
        return value is Frozen.TRUE
    if isinstance(value, Mapping) and not isinstance(value, PlainMap):
        keys = value.original_keys if isinstance(value, KeyedMap) else value
        return PlainMap(
            zip(map(plain_value, keys), map(plain_value, value.values()), strict=True)
        )
    if isinstance(value, set | frozenset):
        return frozenset(map(plain_value, value))
    return value


def is_same_result(result: Any, observed: Any) -> bool:
    """Whether a model's result is the observed one.  A file can only write a set as a list."""
    if isinstance(result, set | frozenset) and isinstance(observed, tuple):
        elements = frozenset(map(_comparable, observed))
        return len(elements) == len(observed) and elements == _comparable(result)
    if isinstance(result, Mapping) and isinstance(observed, PlainMap):
        return len(result) == len(observed) and all(
            key in observed and is_same_result(item, observed[key])
            for key, item in result.items()
        )
    if isinstance(result, list | tuple) and isinstance(observed, tuple):
        return len(result) == len(observed) and all(map(is_same_result, result, observed))
    return bool(_comparable(result) == _comparable(observed))


def _comparable(value: Any) -> Any:
    """As ``freeze``, with all keys of maps as text."""
    if isinstance(value, Mapping):
        return (value if isinstance(value, PlainMap) else PlainMap(value))._comparable
    if isinstance(value, list | tuple):
        return tuple([_comparable(item) for item in value])
    if isinstance(value, set | frozenset):
        return frozenset(map(_comparable, value))
    return freeze(value)


def _key_text(key: Any) -> str:
    try:
        return key if isinstance(key, str) else edn_text(key)
    except TypeError:  # an object of the model's own
        return repr(key)


def custom_classes(model: type) -> list[type]:
    """The classes of a model that are not splitbrain's."""
    return [
        base for base in model.__mro__[:-1] if not base.__module__.startswith("splitbrain.")
    ]


def reads_values(model: type) -> bool:
    """Whether custom code reads a model's values, and no engine of a family does."""
    names = {name for base in custom_classes(model) for name in vars(base)}
    has_family = vars(model).get("family") is not None
    return not has_family and not names.isdisjoint(("apply", "step", "action", "init"))


@cache
def takes_plain_values(model: type) -> bool:
    """Whether custom code reads a model's values, and does not expect markers."""
    members = [member for base in custom_classes(model) for member in vars(base).values()]
    return reads_values(model) and not _refers_to_markers(members, set())


def _refers_to_markers(thing: Any, visited: set[int]) -> bool:
    """Whether a marker is reachable from a constant, or from a custom function by its global names."""
    if thing is Frozen or isinstance(thing, Frozen):
        return True
    if id(thing) in visited:
        return False
    visited.add(id(thing))
    parts: list[Any] = []
    if isinstance(thing, staticmethod | classmethod):
        parts = [thing.__func__]
    elif isinstance(thing, dict):
        parts = [*thing, *thing.values()]
    elif isinstance(thing, list | tuple | set | frozenset):
        parts = [*thing]
    elif isinstance(thing, FunctionType) and not str(thing.__module__).startswith(
        "splitbrain."
    ):
        for code in _nested_code(thing.__code__):
            if "Frozen" in code.co_names or _compares_marker_text(code):
                return True
            parts += [thing.__globals__.get(name) for name in code.co_names]
        with suppress(ValueError):  # a variable of the closure has no value yet
            parts += [cell.cell_contents for cell in thing.__closure__ or ()]
    elif callable(thing) and hasattr(thing, "__wrapped__"):
        parts = [thing.__wrapped__]
    return any(_refers_to_markers(part, visited) for part in parts)


def _compares_marker_text(code: CodeType) -> bool:
    """Whether the code has a test such as ``str(value) == "true"``, which no boolean passes."""
    if {"str", "repr"}.isdisjoint(code.co_names) or "lower" in code.co_names:
        return False
    instructions = list(dis.get_instructions(code))
    return any(
        call.opname == "CALL"
        and text.argval in ("true", "false")
        and test.opname == "COMPARE_OP"
        for call, text, test in zip(
            instructions, instructions[1:], instructions[2:], strict=False
        )
    )


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested_code(constant)
