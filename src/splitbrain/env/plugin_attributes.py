"""Keeps a plugin working when its base class gains an attribute whose name the plugin uses.

The plugin's attribute *overrides* the inherited one if it is compatible: a value of the
declared type, or a method that takes the same arguments and returns that type. Otherwise the two
are unrelated. The plugin's code then sees its own attribute, and splitbrain sees the inherited one.

Inherited methods and the plugin's methods share ``self``, so only the calling module can determine
which of the two attributes is meant.
"""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache, wraps
from types import CodeType, MethodType, UnionType
from typing import Any, Final, Union, get_args, get_origin, get_type_hints

_MISSING: Final = object()
_UNAMBIGUOUS_PARAMETERS: Final = ("spec", "testbed", "history")


def is_bundled(definition: object) -> bool:
    """Return whether a class or function is part of splitbrain."""
    return str(getattr(definition, "__module__", "")).startswith("splitbrain.")


class BaseAttributes:
    """Describes the attributes of a base class and of its bundled subclasses.

    Each argument is a list of names, separated by spaces. A new attribute needs no entry.

    Args:
        original: the names that no plugin can have used first.
        established: the names for which a mismatch is more likely a mistake, which must not be
            hidden. They are unrelated only if the plugin's methods also use them.
        helpers: the methods that a plugin calls, but overrides only if it calls ``super()``. This
            also applies to all private methods.
        reset: the names whose values a plugin inherits from the base class, not from a subclass.
    """

    def __init__(
        self, *, original: str, established: str = "", helpers: str = "", reset: str = ""
    ) -> None:
        self._original = frozenset(original.split())
        self._established = frozenset(established.split())
        self._helpers = frozenset(helpers.split())
        self._reset = frozenset(reset.split())

    def inherited(self, plugin: type, name: str) -> Any:
        """Return the attribute that the plugin would have if it did not define its own."""
        classes = reversed(plugin.__mro__) if name in self._reset else plugin.__mro__
        return _declared(filter(is_bundled, classes), name)

    def separate(self, plugin: type, instance_names: Iterable[str] = ()) -> None:
        """Separate the attributes of a plugin's class from unrelated ones that it inherits."""
        if is_bundled(plugin):
            return
        classes = [owner for owner in plugin.__mro__[:-1] if not is_bundled(owner)]
        names = {*instance_names, *_accessed(plugin, "STORE_ATTR")}
        for owner in classes:
            names.update(vars(owner), inspect.get_annotations(owner))
        for name in sorted(names):
            if isinstance(vars(plugin).get(name), _SharedName):
                continue
            inherited = self.inherited(plugin, name)
            # A decorator marks the methods that splitbrain finds by their mark, not by their name.
            is_marked = inspect.isfunction(inherited) and vars(inherited)
            if inherited is not _MISSING and not is_marked and self.may_clash(plugin, name):
                setattr(plugin, name, _SharedName(self, plugin, name))

    def may_clash(self, plugin: type, name: str) -> bool:
        """Return whether the plugin's attribute can be unrelated to the inherited one."""
        if name in self._established:
            return uses_attribute(plugin, name)
        return name not in self._original and not name.startswith(("__", "_abc_"))

    def choose(self, plugin: type, base: type, name: str, own: Any, inherited: Any) -> Any:
        """Return the attribute that splitbrain uses, given the plugin's and the inherited one."""
        if not inspect.isroutine(inherited):
            hint = _attribute_hint(base, name) or type(inherited)
            # ("text") is a common mistake for ("text",), which the attribute's reader reports.
            is_mistake = isinstance(own, str) and isinstance(inherited, tuple)
            overrides = not uses_attribute(plugin, name) if is_mistake else _conforms(own, hint)
            return own if overrides or own is inherited else inherited
        if inspect.isroutine(own) and is_bundled(own):
            return own
        if name in self._helpers or name.startswith("_"):
            code = getattr(own, "__code__", None)
            calls_super = code and {"super", name} <= {*code.co_names}
            return own if calls_super else inherited
        if not _takes_same_arguments(own, inherited):
            return inherited
        return own if name in self._established else _with_fallback(own, inherited)


class _SharedName:
    """A descriptor that behaves as the plugin's attribute, except toward splitbrain's code."""

    def __init__(self, attributes: BaseAttributes, plugin: type, name: str) -> None:
        self._attributes = attributes
        self._plugin = plugin
        self._name = name
        self.replaced = _declared([plugin], name)

    def _own(self, owner: type) -> Any:
        return _declared(owner.__mro__[owner.__mro__.index(self._plugin) :], self._name)

    def __get__(self, instance: Any, owner: type) -> Any:
        name = self._name
        declared = self._own(owner)
        if name in getattr(instance, "__dict__", ()) and not inspect.isdatadescriptor(declared):
            own = vars(instance)[name]
        else:
            own = _MISSING
        calling_module = sys._getframe(1).f_globals.get("__name__", "")
        if not calling_module.startswith("splitbrain."):
            return _bound(declared, instance, owner) if own is _MISSING else own
        inherited = _bound(self._attributes.inherited(owner, name), instance, owner)
        if own is _MISSING:
            if isinstance(declared, property) and isinstance(inherited, MethodType):
                return inherited
            own = _bound(declared, instance, owner)
        return self._attributes.choose(owner, owner, name, own, inherited)

    def __set__(self, instance: Any, value: Any) -> None:
        declared = self._own(type(instance))
        if hasattr(declared, "__set__"):
            declared.__set__(instance, value)
        else:
            vars(instance)[self._name] = value

    def __delete__(self, instance: Any) -> None:
        declared = self._own(type(instance))
        if hasattr(declared, "__delete__"):
            declared.__delete__(instance)
        elif vars(instance).pop(self._name, _MISSING) is _MISSING:
            raise AttributeError(self._name)


def declarations(owner: type) -> dict[str, Any]:
    """Return the attributes of a class as its body declared them."""
    values = {name: _declared([owner], name) for name in vars(owner)}
    return {name: value for name, value in values.items() if value is not _MISSING}


def _declared(classes: Iterable[type], name: str) -> Any:
    for owner in classes:
        value = vars(owner).get(name, _MISSING)
        if isinstance(value, _SharedName):
            value = value.replaced
        if value is not _MISSING:
            return value
    return _MISSING


def _bound(value: Any, instance: Any, owner: type) -> Any:
    return value.__get__(instance, owner) if hasattr(type(value), "__get__") else value


def uses_attribute(plugin: type, name: str) -> bool:
    return name in _accessed(plugin, "")


@cache
def _accessed(plugin: type, opname: str) -> frozenset[str]:
    """Return the attributes of ``self`` that the plugin accesses, with any or this instruction."""

    def names(code: CodeType) -> Iterator[str]:
        follows_self = False
        for step in dis.get_instructions(code):
            if isinstance(step.argval, CodeType):
                yield from names(step.argval)
            elif follows_self and step.opcode in dis.hasname and opname in ("", step.opname):
                yield step.argval
            if step.opname != "EXTENDED_ARG":  # Python 3.13 loads two variables in one step
                loaded = step.argval[-1:] if isinstance(step.argval, tuple) else (step.argval,)
                follows_self = loaded == ("self",)

    accessed: set[str] = set()
    for owner in plugin.__mro__:
        if not is_bundled(owner):
            for method in filter(inspect.isfunction, declarations(owner).values()):
                accessed.update(names(method.__code__))
    return frozenset(accessed)


def _takes_same_arguments(own: Any, inherited: Callable[..., Any]) -> bool:
    if inspect.iscoroutinefunction(own) and not inspect.iscoroutinefunction(inherited):
        return False
    parameters = inspect.signature(inherited).parameters.values()
    names = [
        parameter.name
        for parameter in parameters
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD
    ]
    required = [
        parameter.name for parameter in parameters if parameter.default is parameter.empty
    ]
    for arguments in (names, required):
        try:
            given = inspect.signature(own).bind(*arguments).arguments
        except (TypeError, ValueError):
            continue
        return all(given.get(name, name) == name for name in _UNAMBIGUOUS_PARAMETERS)
    return False


def _with_fallback(own: Callable[..., Any], inherited: Callable[..., Any]) -> Any:
    """Wrap the plugin's method so that a result of another type is replaced by the inherited one."""

    @wraps(own)
    def call(*arguments: Any, **keywords: Any) -> Any:
        result = own(*arguments, **keywords)
        if inspect.iscoroutinefunction(inherited):
            overrides = inspect.isawaitable(result)
        else:
            function = getattr(inherited, "__func__", inherited)
            overrides = _conforms(result, _hints(function).get("return", Any))
        return result if overrides else inherited(*arguments, **keywords)

    return own if inspect.iscoroutinefunction(own) else call


@cache
def _hints(definition: Any) -> dict[str, Any]:
    try:
        return get_type_hints(definition)
    except NameError:  # a type is imported only for type checking
        return {}


def _attribute_hint(base: type, name: str) -> Any:
    classes = filter(is_bundled, reversed(base.__mro__))
    return next((_hints(owner)[name] for owner in classes if name in _hints(owner)), None)


def _conforms(value: Any, hint: Any) -> bool:
    """Return whether a value can stand for a type. All kinds of collection are interchangeable."""
    kind = get_origin(hint) or hint
    arguments = get_args(hint)
    if kind in (Union, UnionType):
        return any(_conforms(value, alternative) for alternative in arguments)
    if kind is Any or not isinstance(kind, type) or getattr(kind, "_is_protocol", False):
        return True
    if issubclass(kind, Mapping):
        keys = arguments[0] if arguments else Any
        return isinstance(value, Mapping) and all(_conforms(key, keys) for key in value)
    if issubclass(kind, Collection) and kind not in (str, bytes):
        if not isinstance(value, Collection) or isinstance(value, str):
            return isinstance(value, Iterator | str)
        items = arguments[0] if arguments else Any
        return not isinstance(value, Mapping) and all(_conforms(item, items) for item in value)
    if kind in (bool, float):
        return isinstance(value, int | float)
    return isinstance(value, kind)
