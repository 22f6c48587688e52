"""The values that a custom model receives: those of the history, made hashable.

    >>> value = plain_value({"open": False, "accounts": {0: [1, 2]}})
    >>> value["open"], value["accounts"][0], value["accounts"]["0"]
    (False, (1, 2), (1, 2))

JSON has only text keys, so the same history may have the key 0 in memory or in EDN, and "0" in a run
directory.  Lookups and comparisons accept both, which keeps the verdict independent of the format.

Bundled models use ``freeze`` instead, which represents booleans and maps by markers.  Custom models
used to receive those values too.  A model whose code refers to the markers still does.  If a model
raises an exception on one form, ``model_contract`` tries the other.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache, cached_property
from types import CodeType, FunctionType
from typing import Any, NoReturn

from splitbrain.history.edn_data import KeyedMap, edn_text
from splitbrain.history.history import Frozen, freeze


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
    """The value with tuples for lists, frozensets for sets, and a PlainMap for each map."""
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
