"""Typed declarations of the options that ``--option NAME=VALUE`` accepts.

The component that uses options declares them once, as attributes of an ``Options`` class.  The
attribute gives the name, and its annotation gives the type and the allowed words:

>>> from typing import Literal
>>> class CacheOptions(Options, owner="cache"):
...     max_entries: int = option(100, "Number of entries in the cache.", between=(1, 10_000))
...     eviction: Literal["lru", "random"] = option("lru", "Which entry is evicted first.")
>>> CacheOptions.of({"max-entries": 5})
CacheOptions(max_entries=5, eviction='lru')

The module lists them in its ``OPTIONS`` table, from which the catalog validates and documents them:

>>> OPTIONS = CacheOptions.declarations()
>>> OPTIONS["eviction"].check("eviction", "fifo")
Traceback (most recent call last):
splitbrain.errors.RequestError: option eviction=fifo: one of lru, random is needed
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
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

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError, UnknownName

MOST = 1_000_000.0
"""The upper bound of all numeric options."""

_BOOLEANS: Final = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0"), False),
}


def split_list(value: object) -> tuple[str, ...]:
    """The parts of a comma-separated option.

    >>> split_list("leader, minority"), split_list(3)
    (('leader', 'minority'), ('3',))
    """
    return tuple(word for word in (part.strip() for part in str(value).split(",")) if word)


def milliseconds_by_node(name: str, text: str, nodes: Collection[str]) -> dict[str, float]:
    """Parse the value of an option that assigns milliseconds to nodes.

    >>> milliseconds_by_node("slow-disks", "n1=20,n3=5", ("n1", "n2", "n3"))
    {'n1': 20.0, 'n3': 5.0}
    """
    numbers: dict[str, float] = {}
    for pair in filter(None, text.split(",")):
        node, _, number = pair.partition("=")
        try:
            numbers[node.strip()] = float(number)
        except ValueError:
            raise RequestError(f"option {name}={text}: write it as NODE=MS,NODE=MS") from None
        if node.strip() not in nodes or not 0 <= numbers[node.strip()] <= 60_000:
            raise RequestError(
                f"option {name}: {pair!r} is no node with a number of milliseconds up to 60000"
            )
    return numbers


class Option(msgspec.Struct, frozen=True, kw_only=True):
    """One option and the values that it accepts; without any restriction it accepts every value.

    Attributes:
        words: what it does, in one line.
        default: its value where it is not given; None if there is none, or if ``words`` explain it.
        between: it must be a number from the first to the second of these.
        whole: that number must be an integer.
        one_of: it must be one of these; true and false may be among them.
        some_of: it must be one or more of these, separated by commas.
        alone: the value of ``some_of`` that cannot be combined with others.
        kind: what a value of ``some_of`` is called in the message about an unknown one.
        type: ``bool``, ``int``, ``float``, ``str`` or ``tuple``; None if the value is used as given.
        owner: the component that declares it, under which ``list options`` shows it.
    """

    words: str
    default: Any = None
    between: tuple[float, float] | None = None
    whole: bool = False
    one_of: tuple[str, ...] = ()
    some_of: tuple[str, ...] = ()
    alone: str = ""
    kind: str = "word"
    type: Any = None
    owner: str = ""

    def by_default(self, value: Any) -> Option:
        """The same option with another default."""
        return msgspec.structs.replace(self, default=value)

    def told(self) -> str:
        """The description, with the default in brackets.

        >>> Option(words="keys in use at once", default=6).told()
        'keys in use at once (6)'
        """
        return f"{self.words} ({self.default_text()})" if self.default_text() else self.words

    def default_text(self) -> str:
        """The default as it is written on the command line; empty if there is none."""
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
        """The allowed values, for documentation.

        >>> Option(words="", between=(1, math.inf), whole=True).values_text()
        'integer of at least 1'
        """
        if self.some_of:
            return f"one or more of {', '.join(self.some_of)}"
        if self.one_of:
            *others, last = filter(None, self.one_of)
            return f"{', '.join(others)} or {last}" if others else last
        if self.between is not None:
            return f"{'integer' if self.whole else 'number'} {self._range()}"
        return {str: "text", tuple: "comma-separated list"}.get(self.type, "any value")

    def check(self, name: str, value: Any) -> None:
        """Refuse (RequestError) a value that this option, called ``name``, does not accept."""
        if self.some_of:
            self._check_choices(name, value)
        if self.type is bool:
            self.convert(name, value)
        elif (
            self.one_of
            and (str(value).lower() if isinstance(value, bool) else value) not in self.one_of
        ):
            allowed = ", ".join(self.one_of)
            raise RequestError(f"option {name}={value}: one of {allowed} is needed")
        if self.between is not None:
            least, most = self.between
            number = value if isinstance(value, int | float) else math.nan
            # ``convert`` turns 1e6 into an int, but an option without a type is used as given.
            is_whole = isinstance(value, int) or (self.type is int and number % 1 == 0)
            fits = least <= number <= most and (is_whole or not self.whole)
            if isinstance(value, bool) or not fits:
                noun = "a whole number" if self.whole else "a number"
                raise RequestError(f"option {name}={value}: {noun} {self._range()} is needed")

    def convert(self, name: str, value: Any) -> Any:
        """The value in the option's type.  Ranges are not checked, so that stored runs still open."""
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
            expected = "one of true, false" if self.type is bool else "a number"
            raise RequestError(f"option {name}={value}: {expected} is needed") from None

    def _range(self) -> str:
        least, most = self.between or (0, MOST)
        if most == math.inf:
            return f"of at least {least:.7g}"
        return f"from {least:.7g} to {most:.7g}"

    def _check_choices(self, name: str, value: Any) -> None:
        choices = split_list(value)
        if not choices:
            allowed = ", ".join(self.some_of)
            raise RequestError(f"option {name}={value}: one or more of {allowed} are needed")
        if self.alone in choices and len(choices) > 1:
            raise RequestError(
                f"option {name}={value}: {self.alone} cannot be joined with others"
            )
        for choice in choices:
            if choice not in self.some_of:
                problem = UnknownName(self.kind, choice, self.some_of)
                raise RequestError(f"option {name}={value}: {problem}")


def option(
    default: Any,
    help: str,  # noqa: A002 - as in argparse and click
    *,
    between: tuple[float, float] | None = None,
    one_of: tuple[str, ...] = (),
    some_of: tuple[str, ...] = (),
    alone: str = "",
    kind: str = "word",
) -> Any:
    """Declare an attribute of an ``Options`` class.

    Args:
        default: the value if the option is not given.  Use None, and annotate ``TYPE | None``, if the
            default is computed or if it matters whether the option was given.
        help: a sentence that makes sense on its own.  The default and the range are added to it.
        between: the smallest and the largest allowed number; by default 0 and ``MOST``.
        one_of: the allowed words of a ``str``, if they cannot be written as a ``Literal``.
        some_of: the allowed words of a ``tuple[str, ...]``, which is given with commas.
        alone: the word of ``some_of`` that cannot be combined with others.
        kind: what error messages call a word of ``some_of``, such as "shape".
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
    """An option as an attribute.

    The value is converted when it is first read.  Until then it may have any type, because a plugin
    may have declared an option of the same name.
    """

    def __init__(self, declared: Option) -> None:
        self.declared = declared

    def __set_name__(self, owner: type, attribute: str) -> None:
        self.attribute = attribute
        self.name = attribute.replace("_", "-")

    def __get__(self, options: Options | None, owner: type[Options]) -> Any:
        if options is None:
            return self
        declared = owner._declarations()[self.name]
        value = declared.convert(self.name, options._values.get(self.name, declared.default))
        vars(options)[self.attribute] = value
        return value


class Options:
    """Base class of a component's options.  Instances are immutable and hold typed values.

    A subclass inherits the options of its bases, which keep their owners.  It changes the default
    of an inherited option by assigning a plain value:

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
                setattr(cls, attribute, replacement)

    def __init__(self, **values: Any) -> None:
        """Take values by attribute name; the other options get their defaults."""
        vars(self)["_values"] = self.named(**values)

    @classmethod
    def of(cls, source: TestSpec | Mapping[str, Any], /, **defaults: Any) -> Self:
        """The values in a spec or in its ``options``.  Keyword arguments replace declared defaults."""
        given = source.options if isinstance(source, TestSpec) else source
        options = cls.__new__(cls)
        vars(options)["_values"] = {**cls.named(**defaults), **given}
        return options

    @classmethod
    def given(cls, source: TestSpec | Mapping[str, Any], /) -> Self:
        """Like ``of``, but every option that is not given is None."""
        given = source.options if isinstance(source, TestSpec) else source
        return cls.of({**dict.fromkeys(cls._declarations()), **given})

    @classmethod
    def declarations(cls) -> dict[str, Option]:
        """The options by their names on the command line, for a module's ``OPTIONS`` table."""
        return dict(cls._declarations())

    @classmethod
    def named(cls, **values: Any) -> dict[str, Any]:
        """Values by their names on the command line, for the ``options`` of a new spec."""
        named = {attribute.replace("_", "-"): value for attribute, value in values.items()}
        if unknown := named.keys() - cls._declarations().keys():
            raise TypeError(f"{cls.__name__} has no option {min(unknown)!r}")
        return named

    @classmethod
    @cache
    def _declarations(cls) -> Mapping[str, Option]:
        annotations = get_type_hints(cls)
        return {
            each.name: _with_type(each.declared, annotations[attribute])
            for base in reversed(cls.__mro__)
            for attribute, each in vars(base).items()
            if isinstance(each, _Attribute)
        }

    def __setattr__(self, name: str, value: Any) -> None:
        raise AttributeError(f"{type(self).__name__} is immutable")

    def __repr__(self) -> str:
        attributes = (name.replace("-", "_") for name in self._declarations())
        values = ", ".join(f"{name}={getattr(self, name)!r}" for name in attributes)
        return f"{type(self).__name__}({values})"


def _with_type(declared: Option, annotation: Any) -> Option:
    """Complete a declaration from its annotation.  A value with several types is used as given."""
    if get_origin(annotation) in (Union, UnionType):
        first, *others = (each for each in get_args(annotation) if each is not NoneType)
        annotation = None if others else first
    changes: dict[str, Any] = {"type": get_origin(annotation) or annotation}
    if changes["type"] is Literal:
        changes |= {"type": str, "one_of": get_args(annotation)}
    elif changes["type"] is tuple and get_origin(word := get_args(annotation)[0]) is Literal:
        changes["some_of"] = get_args(word)
    elif annotation is bool:
        changes["one_of"] = ("true", "false")
    elif annotation in (int, float):
        changes |= {"whole": annotation is int, "between": declared.between or (0, MOST)}
    elif changes["type"] not in (str, tuple, None):
        raise TypeError(f"an option cannot have the type {annotation}")
    return msgspec.structs.replace(declared, **changes)
