"""Typed declarations of the options that ``--option NAME=VALUE`` accepts.

A component declares its options once, as attributes of an ``Options`` class. The attribute's name
becomes the option's name, and its annotation defines the type and the allowed values:

>>> from typing import Literal
>>> class CacheOptions(Options, owner="cache"):
...     max_entries: int = option(100, "Number of entries in the cache.", between=(1, 10_000))
...     eviction: Literal["lru", "random"] = option("lru", "Which entry is evicted first.")
>>> CacheOptions.of({"max-entries": 5})
CacheOptions(max_entries=5, eviction='lru')

The module lists them in its ``OPTIONS`` table, which the catalog uses to validate and document
them:

>>> OPTIONS = CacheOptions.declarations()
>>> OPTIONS["eviction"].check("eviction", "fifo")
Traceback (most recent call last):
splitbrain.errors.RequestError: invalid value fifo for option eviction: expected lru or random
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import cache
from types import NoneType, UnionType
from typing import (
    Any,
    ClassVar,
    Final,
    Literal,
    Self,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

from splitbrain.contracts.option_values import invalid_value
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import UnknownName

NUMBER_MAX = 1_000_000.0
"""The default upper bound of numeric options."""

INTERNAL_NAMES: Final = frozenset(
    {"check-client-replies", "sequence-variant", "tried-crash-points"}
)
"""The options that splitbrain's own commands set. They are accepted, but not listed."""

_BOOLEANS: Final = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0"), False),
}


def split_list(value: object) -> tuple[str, ...]:
    """Split a comma-separated option value into its non-empty parts.

    >>> split_list("leader, minority"), split_list(3)
    (('leader', 'minority'), ('3',))
    """
    return tuple(item for item in (part.strip() for part in str(value).split(",")) if item)


class Option(msgspec.Struct, frozen=True, kw_only=True):
    """The declaration of one option. Without restrictions, it accepts any value.

    Attributes:
        words: a one-line description; read it as ``description``.
        default: the default value. None if there is no default, or if the description explains it.
        between: the inclusive range of a numeric option.
        whole: whether the number must be an integer; read it as ``is_integer``.
        one_of: the allowed values, which may include true and false.
        some_of: the allowed items of a comma-separated list.
        alone: the item of ``some_of`` that cannot be combined with others; read it as
            ``exclusive``.
        kind: the noun for an item of ``some_of`` in the error message about an unknown item.
        type: ``bool``, ``int``, ``float``, ``str`` or ``tuple``. None leaves the value unconverted.
        owner: the component that declares the option. ``list options`` groups by it.
    """

    words: str
    default: Any = None
    between: tuple[float, float] | None = None
    whole: bool = False
    one_of: tuple[str, ...] = ()
    some_of: tuple[str, ...] = ()
    alone: str = ""
    kind: str = "value"
    type: Any = None
    owner: str = ""

    def by_default(self, value: Any) -> Option:
        """Return a copy with a different default."""
        return msgspec.structs.replace(self, default=value)

    @property
    def description(self) -> str:
        """What the option does, in one line."""
        return self.words

    @property
    def is_integer(self) -> bool:
        """Whether the value must be an integer."""
        return self.whole

    @property
    def exclusive(self) -> str:
        """The item of ``some_of`` that cannot be combined with others, or ""."""
        return self.alone

    def describe(self) -> str:
        """Return the description, followed by the default in parentheses.

        >>> Option(words="Number of keys.", default=6).describe()
        'Number of keys. (6)'
        """
        default = self.default_text()
        return f"{self.description} ({default})" if default else self.description

    def default_text(self) -> str:
        """Return the default as it is written on the command line, or "" if there is none."""
        match self.default:
            case None:
                return ""
            case bool():
                return str(self.default).lower()
            case float():
                return f"{self.default:g}"
            case tuple():
                return ",".join(self.default)
        return str(self.default)

    def values_text(self) -> str:
        """Describe the allowed values, for documentation.

        >>> Option(words="", between=(1, math.inf), whole=True).values_text()
        'integer of at least 1'
        """
        if self.some_of:
            return f"one or more of {', '.join(self.some_of)}"
        if self.one_of:
            *others, last = filter(None, self.one_of)
            return f"{', '.join(others)} or {last}" if others else last
        if self.between is not None:
            return f"{'integer' if self.is_integer else 'number'} {self._range()}"
        return {str: "text", tuple: "comma-separated list"}.get(self.type, "any value")

    def check(self, name: str, value: Any) -> None:
        """Raise RequestError if ``value`` is not allowed. ``name`` is used in the message."""
        if self.some_of:
            self._check_choices(name, value)
        if self.type is bool:
            self.convert(name, value)
        elif (
            self.one_of
            and (str(value).lower() if isinstance(value, bool) else value) not in self.one_of
        ):
            raise invalid_value(name, value, f"expected {self.values_text()}")
        if self.between is not None:
            least, most = self.between
            number = value if isinstance(value, int | float) else math.nan
            # ``convert`` turns 1e6 into an int, but only if the option has a type.
            is_integer = isinstance(value, int) or (self.type is int and number % 1 == 0)
            fits = least <= number <= most and (is_integer or not self.is_integer)
            if isinstance(value, bool) or not fits:
                noun = "an integer" if self.is_integer else "a number"
                raise invalid_value(name, value, f"expected {noun} {self._range()}")

    def convert(self, name: str, value: Any) -> Any:
        """Convert a value to the option's type. Ranges are not checked, so that old runs still load."""
        if value is None or self.type is None:
            return value
        if self.type is tuple:
            return value if isinstance(value, tuple) else split_list(value)
        text = str(value).lower() if isinstance(value, bool) else str(value)
        try:
            if self.type is bool:
                return _BOOLEANS[text.lower()]
            return text if self.type is str else self.type(value)
        except (KeyError, ValueError, OverflowError):
            expected = "true or false" if self.type is bool else "a number"
            raise invalid_value(name, value, f"expected {expected}") from None

    def _range(self) -> str:
        least, most = self.between or (0, NUMBER_MAX)
        if most == math.inf:
            return f"of at least {least:.7g}"
        return f"from {least:.7g} to {most:.7g}"

    def _check_choices(self, name: str, value: Any) -> None:
        choices = split_list(value)
        if not choices:
            raise invalid_value(name, value, f"expected {self.values_text()}")
        if self.exclusive in choices and len(choices) > 1:
            raise invalid_value(
                name, value, f"{self.exclusive} cannot be combined with other values"
            )
        for choice in choices:
            if choice not in self.some_of:
                problem = UnknownName(self.kind, choice, self.some_of)
                raise invalid_value(name, value, str(problem))


def option(
    default: Any,
    help: str,  # noqa: A002 - as in argparse and click
    *,
    between: tuple[float, float] | None = None,
    one_of: tuple[str, ...] = (),
    some_of: tuple[str, ...] = (),
    alone: str = "",
    kind: str = "value",
) -> Any:
    """Declare an option, as an attribute of an ``Options`` subclass.

    Args:
        default: the default value. Use None, and annotate ``TYPE | None``, if the default is
            computed or if it matters whether the option was given.
        help: the option's help text, as a complete sentence. ``splitbrain list options`` adds the
            default and the allowed range.
        between: the smallest and largest allowed number. The default is 0 to 1,000,000.
        one_of: the allowed values of a ``str``, if they cannot be written as a ``Literal``.
        some_of: the allowed items of a ``tuple[str, ...]``, which users separate with commas.
        alone: the item of ``some_of`` that cannot be combined with others.
        kind: the noun for an item of ``some_of`` in error messages, such as "shape".
    """
    return _Attribute(
        Option(
            words=help,
            default=default,
            between=between,
            one_of=one_of,
            some_of=some_of,
            alone=alone,
            kind=kind,
        )
    )


class _Attribute:
    """The descriptor behind an option attribute. The value is converted on first access."""

    def __init__(self, declared: Option) -> None:
        self.declared = declared

    def __set_name__(self, owner: type, attribute: str) -> None:
        self.attribute = attribute
        self.name = attribute.replace("_", "-")
        self.is_builtin = owner.__module__.startswith("splitbrain.")

    def __get__(self, options: Options | None, owner: type[Options]) -> Any:
        if options is None:
            return self
        declared = owner._declarations()[self.name]
        value = declared.convert(self.name, options._values.get(self.name, declared.default))
        vars(options)[self.attribute] = value
        return value


class Options:
    """Base class of a component's options.  Instances are immutable and hold typed values.

    A subclass inherits the options of its base classes. To change the default of an inherited
    option, assign the new default directly, without calling ``option``:

    >>> class PoolOptions(Options, owner="pool"):
    ...     size: int = option(4, "Number of connections.")
    >>> class LargePoolOptions(PoolOptions):
    ...     size = 64
    >>> LargePoolOptions.of({}), LargePoolOptions.given({})
    (LargePoolOptions(size=64), LargePoolOptions(size=None))
    """

    _owner: ClassVar[str] = ""
    _values: Mapping[str, Any]

    def __init_subclass__(cls, *, owner: str = "") -> None:
        cls._owner = owner or cls._owner
        for attribute, value in list(vars(cls).items()):
            inherited = getattr(super(cls, cls), attribute, None)
            if isinstance(value, _Attribute):
                value.declared = msgspec.structs.replace(value.declared, owner=cls._owner)
            elif isinstance(inherited, _Attribute):
                replacement = _Attribute(inherited.declared.by_default(value))
                replacement.__set_name__(cls, attribute)
                replacement.name, replacement.is_builtin = inherited.name, inherited.is_builtin
                setattr(cls, attribute, replacement)

    def __init__(self, **values: Any) -> None:
        """Create an instance from values keyed by attribute name. Other options get their defaults."""
        vars(self)["_values"] = self.named(**values)

    @classmethod
    def of(cls, source: TestSpec | Mapping[str, Any], /, **defaults: Any) -> Self:
        """Read the options from a spec or a mapping. Keyword arguments override declared defaults."""
        options = cls.__new__(cls)
        named_defaults = cls.named(**defaults) if defaults else {}
        vars(options)["_values"] = {**named_defaults, **cls._given_values(source)}
        return options

    @classmethod
    def given(cls, source: TestSpec | Mapping[str, Any], /) -> Self:
        """Read the options as ``of`` does, but use None for every option that was not given."""
        return cls.of({**dict.fromkeys(cls._declarations()), **cls._given_values(source)})

    @classmethod
    def _given_values(cls, source: TestSpec | Mapping[str, Any]) -> Mapping[str, Any]:
        return source.options if isinstance(source, TestSpec) else source

    @classmethod
    def _qualify(cls, namespace: str) -> None:
        """Move options into the namespace of the first system that declares them.

        Built-in options that name an owner keep the plain names under which runs store them.
        """
        for descriptor in cls._attributes().values():
            keeps_name = descriptor.is_builtin and descriptor.declared.owner
            if not keeps_name and "." not in descriptor.name:
                descriptor.name = f"{namespace}.{descriptor.name}"
                descriptor.declared = msgspec.structs.replace(
                    descriptor.declared, owner=namespace
                )
        cls._declarations.cache_clear()

    @classmethod
    @cache
    def _attributes(cls) -> Mapping[str, _Attribute]:
        return {
            attribute: descriptor
            for base in reversed(cls.__mro__)
            for attribute, descriptor in vars(base).items()
            if isinstance(descriptor, _Attribute)
        }

    @classmethod
    def declarations(cls) -> dict[str, Option]:
        """Return the declarations by option name, for a module's ``OPTIONS`` table."""
        return dict(cls._declarations())

    @classmethod
    def named(cls, **values: Any) -> dict[str, Any]:
        """Convert attribute names to option names, for the ``options`` of a new spec."""
        known = cls._attributes()
        named = {
            known[name].name if name in known else name.replace("_", "-"): value
            for name, value in values.items()
        }
        if unknown := named.keys() - cls._declarations().keys():
            raise TypeError(f"{cls.__name__} has no option {min(unknown)!r}")
        return named

    @classmethod
    @cache
    def _declarations(cls) -> Mapping[str, Option]:
        annotations = get_type_hints(cls)
        return {
            descriptor.name: _with_type(descriptor.declared, annotations[attribute])
            for attribute, descriptor in cls._attributes().items()
        }

    def __setattr__(self, name: str, value: Any) -> None:
        raise AttributeError(f"{type(self).__name__} is immutable")

    def __repr__(self) -> str:
        values = ", ".join(f"{name}={getattr(self, name)!r}" for name in self._attributes())
        return f"{type(self).__name__}({values})"


def _with_type(declared: Option, annotation: Any) -> Option:
    """Complete a declaration from its annotation. A union of types is left unconverted."""
    if get_origin(annotation) in (Union, UnionType):
        first, *others = (each for each in get_args(annotation) if each is not NoneType)
        annotation = None if others else first
    changes: dict[str, Any] = {"type": get_origin(annotation) or annotation}
    if changes["type"] is Literal:
        changes |= {"type": str, "one_of": get_args(annotation)}
    elif changes["type"] is tuple and get_origin(item := get_args(annotation)[0]) is Literal:
        changes["some_of"] = get_args(item)
    elif annotation is bool:
        changes["one_of"] = ("true", "false")
    elif annotation in (int, float):
        changes |= {"whole": annotation is int, "between": declared.between or (0, NUMBER_MAX)}
    elif changes["type"] not in (str, tuple, None):
        raise TypeError(
            f"unsupported option type {annotation}: use bool, int, float, str, a Literal or "
            "a tuple"
        )
    return msgspec.structs.replace(declared, **changes)
