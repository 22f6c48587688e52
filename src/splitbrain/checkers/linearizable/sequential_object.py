"""The base class of custom models, which describe how an object behaves with a single client.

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

:meth:`SequentialObject.apply` returns the next state and the result.  A call that returned a
different result is impossible in that state.  Objects that can choose among several results, such
as an unordered queue, override :meth:`SequentialObject.step` instead, which receives the observed
result.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cache, cached_property
from typing import Any, Final, NoReturn

from splitbrain.checkers.linearizable.model import NIL, Action, State
from splitbrain.checkers.result_text import excerpt, show, unknown_function
from splitbrain.checkers.scope import splits_by_key
from splitbrain.errors import RequestError
from splitbrain.history.edn_data import KeyedMap, edn_text
from splitbrain.history.failed_cas import is_mismatch
from splitbrain.history.history import Frozen, History, freeze
from splitbrain.history.op import Op


class _Any:
    """A result that matches any other."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "?"

    def __reduce__(self) -> str:
        return "ANY"


ANY: Final = _Any()
"""The result of an indeterminate call.  ``apply`` can also return it to accept any result."""


class SequentialObject:
    """The base class for a model, which defines how an object behaves without concurrency.

    To write a model, subclass ``SequentialObject`` and implement ``apply``.  The checker represents
    each operation as an *action*, which is a hashable tuple of the function name, the argument and
    the result: ``(f, value, result)``.

    Attributes:
        functions: the names of the operations that the object supports.  If it is empty, every
            operation is passed to ``apply``.
        observing: the operations that do not change the state.
        initial: the hashable state before the first operation.
        ordered_by: the name of a completion field, such as ``revision``, in which the server
            reports the order of operations.
        family: the type of object, such as ``queue``, which lets the checker use a faster,
            specialized algorithm.  If it is None, the general search is used.  A custom subclass
            does not inherit this attribute.
    """

    name: str = "object"
    functions: Collection[str] = ()
    observing: Collection[str] = ()
    initial: Any = None
    ordered_by: str | None = None
    family: str | None = None

    def __init__(self, *, initial: Any = None) -> None:
        """Create the model.  ``initial`` overrides the initial state of the class."""
        if initial is not None:
            self.initial = _with_keys_like(initial, self.initial)

    def as_value(self, value: Any) -> Any:
        """Convert a value from a history to the hashable form that this model receives."""
        if value is None or type(value) is int or type(value) is str:
            return value
        return plain_value(value) if self.has_plain_values() else freeze(value)

    def has_plain_values(self) -> bool:
        """Return whether ``apply`` receives booleans and maps as such, not as internal markers."""
        model: type = type(self)
        return _reads_values(model)

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any] | None:
        """Return the next state and the result of an operation, or None if it is impossible.

        Lists arrive as tuples, and maps as immutable dictionaries.
        """
        raise NotImplementedError(
            f"model {self.name} implements neither apply() nor step(). Override one of these methods"
        )

    def init(self) -> State:
        """Return the initial state."""
        state: State = NIL if self.initial is None else self.as_value(self.initial)
        return state

    def step(self, state: State, action: Action) -> State | None:
        """Return the state after an action, or None if the action is impossible."""
        f, value, observed = action
        transition = self.apply(None if state is NIL else state, f, value)
        is_failed_cas = f == "cas" and (observed is False or observed is Frozen.FALSE)
        if transition is None:
            return state if is_failed_cas else None
        if type(transition) is not tuple or len(transition) != 2:
            raise TypeError(
                f"apply returned {transition!r}; expected (state, result), or None if the "
                "operation is impossible"
            )
        new_state, result = transition
        if type(new_state) is dict:
            new_state = self.as_value(new_state)
        state_after: State = NIL if new_state is None else new_state
        if is_failed_cas and result is not False and result is not Frozen.FALSE:
            return state if state_after == state and result is not True else None
        if observed is ANY or result is ANY or _is_result(self, result, observed):
            return state_after
        return None

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call, or None for a failed call or a read with no known result.

        A cas that failed with a mismatch has the result false, unless the model overrides ``step``.
        """
        if self.functions and invoke.f not in self.functions:
            raise unknown_function(invoke, f"model {self.name}", self.functions)
        if completion is not None and completion.type == "fail":
            if invoke.f == "cas" and is_mismatch(completion) and applies_mismatches(self):
                return invoke.f, self.as_value(invoke.value), self.as_value(False)
            return None
        if completion is not None and completion.type == "ok":
            return invoke.f, self.as_value(invoke.value), self.as_value(completion.value)
        return (
            None if invoke.f in self.observing else (invoke.f, self.as_value(invoke.value), ANY)
        )

    @splits_by_key
    def split(self, history: History) -> Mapping[Any, History]:
        """Split the history by key, because each key is a separate object."""
        return history.by_key()

    def describe(self, action: Action) -> str:
        """Describe an action, such as ``enqueue 3`` or ``dequeue -> 3``."""
        f, value, result = freeze(action)
        argument = "" if value is None else f" {show(value)}"
        shows_nothing = result is ANY or (value is not None and result == value)
        return f"{f}{argument}" if shows_nothing else f"{f}{argument} -> {show(result)}"


def _is_result(model: SequentialObject, result: Any, observed: Any) -> bool:
    if not model.has_plain_values():
        return bool(freeze(result) == observed)
    if is_same_result(result, observed):
        return True
    if not isinstance(observed, PlainMap) or observed.keys() - {"value"} != {model.ordered_by}:
        return False
    return is_same_result(result, observed.get("value"))


def applies_mismatches(model: SequentialObject) -> bool:
    """Return whether a model has the standard ``step``, which understands a cas that failed."""
    return type(model).step is SequentialObject.step


def _with_keys_like(value: Any, example: Any) -> Any:
    """Convert map keys to integers wherever the example has them, because JSON keys are strings."""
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
    """The base class of the bundled object models.

    The checker does not call ``for_file`` or ``observes`` on a custom subclass, because a subclass
    may give a meaning to values that its base class would reject.

    Attributes:
        versions_all_calls: whether ``--order`` uses the version of a call even if it returns a
            result.
    """

    versions_all_calls = False

    def for_file(self, history: History) -> BundledObject:
        """Return a model that uses every value in a history file.

        Raises:
            BadOperation: a value would be ignored.
        """
        raise NotImplementedError

    def observes(self, action: Action) -> bool:
        """Return whether a completed call with this action depends on the state."""
        return action[2] is not ANY

    def initial_elements(self) -> tuple[Any, ...]:
        """Return the initial elements of a container."""
        elements = self.initial
        if isinstance(elements, Mapping | str) or not hasattr(elements, "__iter__"):
            raise self.bad_initial("a list of elements")
        return tuple(map(self.as_value, elements))

    def bad_initial(self, expected: str) -> RequestError:
        """Return the error for an initial state of the wrong type."""
        return RequestError(
            f"invalid value {excerpt(self.initial)} for --initial: the {self.name} model "
            f"expects {expected}"
        )


# --- the values that a custom model receives --------------------------------------------------


class PlainMap(dict[Any, Any]):
    """A hashable, immutable dictionary."""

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
        return self[key] if key in self else default

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)  # callers copy a map in order to change it

    def _immutable(self, *_arguments: Any, **_keywords: Any) -> NoReturn:
        raise TypeError(
            "the model tried to modify a read-only map. Make a copy with dict(value), and "
            "modify the copy"
        )

    __setitem__ = __delitem__ = __ior__ = _immutable
    clear = pop = popitem = setdefault = update = _immutable


def plain_value(value: Any) -> Any:
    """Convert lists to tuples, sets to frozensets, and maps to ``PlainMap``.

    >>> value = plain_value({"open": False, "accounts": {0: [1, 2]}})
    >>> value["open"], value["accounts"][0], value["accounts"]["0"]
    (False, (1, 2), (1, 2))

    JSON keys are always strings, so the same history may have the key 0 in memory or in EDN, and
    "0" in a run directory.  Lookups and comparisons accept both, which keeps the verdict
    independent of the format.

    Bundled models use ``freeze`` instead, which represents booleans and maps by markers.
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
    """Return whether a model's result equals the observed one.  Files represent sets as lists."""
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
    """Freeze a value like ``freeze``, but convert all map keys to strings."""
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
    except TypeError:  # an object that the model defines
        return repr(key)


def custom_classes(model: type) -> list[type]:
    """Return the classes in a model's hierarchy that are not part of splitbrain."""
    return [
        base for base in model.__mro__[:-1] if not base.__module__.startswith("splitbrain.")
    ]


@cache
def _reads_values(model: type) -> bool:
    """Return whether a model's values are read by custom code, and not by a family's engine."""
    names = {name for base in custom_classes(model) for name in vars(base)}
    has_family = vars(model).get("family") is not None
    return not has_family and not names.isdisjoint(("apply", "step", "action", "init"))
