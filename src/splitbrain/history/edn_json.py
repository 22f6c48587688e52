"""Converts many EDN values at once, by translating them to JSON.

``plain_values`` returns exactly what ``edn_data.plain`` returns for a parsed value, or ``UNPARSED``.
It never reports an error, so that every message comes from the general parser.

The translation is sound because the JSON decoder validates it. Strings are set aside, keywords get
quotes, and each space becomes a comma. The only other tokens that JSON accepts are numbers, ``true``
and ``false``, which mean the same in EDN, and ``null``, which is excluded beforehand. Tags, ratios,
other symbols and unusual spacing produce invalid JSON. Maps, sets and lists become JSON objects that
name their kind, and ``_collection`` checks and converts those.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, Final

import msgspec

from splitbrain.env.nesting import check_json_depth
from splitbrain.history.edn_data import LONG_LIMIT, KeyedMap, set_order

UNPARSED: Final = object()
"""The result for a text that needs the general parser."""

NAME: Final = r"[A-Za-z0-9_$*+!?<>=./-]+"
_STRING: Final = r'"[^"\\\x00-\x1f\x7f]*(?:\\["\\nrtbf][^"\\\x00-\x1f\x7f]*)*"'
_CHARACTERS: Final = r"A-Za-z0-9_$*+!?<>=./:#\[\]() -"


def _value_pattern(brace_depth: int, comma: str = "") -> str:
    run = f"[{comma}{_CHARACTERS}]*"
    special = _STRING
    if brace_depth:
        special += rf"|\{{{_value_pattern(brace_depth - 1, ',')}\}}"
    return f"{run}(?:(?:{special}){run})*"


VALUE: Final = _value_pattern(4)
"""Matches the texts that ``plain_values`` may be given. Commas occur only in strings and braces."""

_STRINGS: Final = re.compile(f"({_STRING})")
_KEYWORDS: Final = re.compile(f":({NAME})")
_BEFORE_SYMBOL: Final = re.compile(
    r"(?<![^ \n\[{(])(?=[A-Za-z_<])(?!(?:nil|true|false)(?![^ \n\]}),]))"
)
_SEPARATOR: Final = "\0"
"""A string between the values, which shows that each text was one value. No text can contain it."""
_COMMON_KEYWORDS: Final = tuple((f":{name} ", f'"{name}" ') for name in ("r", "w", "append"))
"""Replacing the functions of micro-operations as plain text is much faster than by a pattern."""
_COLLECTIONS: Final = (
    (", ", " "),
    ("{", '{"map":['),
    ('#{"map"', '{"set"'),
    ("}", "]}"),
    ("(", '{"list":['),
    (")", '],"end":0}'),
)
_DEPTH_MAX: Final = 190
_DIGITS_MAX: Final = 1000
"""Both limits are below those of the general parser."""
_AS_ZEROS: Final = bytes.maketrans(b"123456789.eE+-", b"0" * 14)


def plain_values(
    texts: Sequence[str], preferred: Any = Any, *, symbols: bool = False
) -> list[Any]:
    """Convert texts that match ``VALUE``.

    Args:
        preferred: a type for msgspec. The result for a text is of this type, its plain value, or
            ``UNPARSED``.
        symbols: whether to convert symbols, as in stack traces. The search for them is slow.

    >>> first, second, third = plain_values(['[:a "b c" nil]', "1/2", "{0 #{2 1}}"])
    >>> first, second is UNPARSED, third
    (['a', 'b c', None], True, {'0': [1, 2]})
    """
    try:
        return _decode(texts, preferred, symbols)
    except (ValueError, msgspec.DecodeError, RecursionError):
        if len(texts) <= 1:
            return [UNPARSED] * len(texts)
    middle = len(texts) // 2
    halves = texts[:middle], texts[middle:]
    return [item for half in halves for item in plain_values(half, preferred, symbols=symbols)]


def _decode(texts: Sequence[str], preferred: Any, symbols: bool) -> list[Any]:
    template, strings = _set_aside(_STRINGS, "\n".join(texts), '"', "%%s")
    if symbols:
        template = _BEFORE_SYMBOL.sub(":", template)  # a keyword has the same plain value
    for keyword, quoted in _COMMON_KEYWORDS:
        template = template.replace(keyword, quoted)
    template, keywords = _set_aside(_KEYWORDS, template, ":", '"%s"')
    if "null" in template:
        raise ValueError("null is a symbol in EDN")
    decode = _decoder(preferred)
    if "{" in template or "(" in template or ")" in template:
        decode = _decode_collections
        for old, new in _COLLECTIONS:
            template = template.replace(old, new)
    template = template.replace(" ", ",").replace("nil", "null").replace("\n", r',"\u0000",')
    text = template
    if keywords or strings:
        text %= keywords  # this also turns the placeholders of strings from %%s into %s
    if strings:
        text %= strings
    items = decode(f"[{text}]")
    values, separators = items[::2], items[1::2]
    gaps = len(texts) - 1
    if len(items) != len(texts) + gaps or separators.count(_SEPARATOR) != gaps:
        raise ValueError("a text is not exactly one value")
    _check_limits(texts)
    return values


def _set_aside(
    pattern: re.Pattern[str], text: str, start: str, placeholder: str
) -> tuple[str, tuple[str, ...]]:
    """Replace the matches, which begin with ``start``, and also return their groups."""
    if start not in text:
        return text, ()
    parts = pattern.split(text)
    between, groups = parts[::2], parts[1::2]
    return placeholder.join(between), tuple(groups)


def _check_limits(texts: Sequence[str]) -> None:
    """Reject the nesting and the numbers that the general parser might reject."""
    if max(map(len, texts), default=0) <= 2 * _DEPTH_MAX:
        return
    long_texts = " ".join([text for text in texts if len(text) > 2 * _DEPTH_MAX]).encode()
    check_json_depth(long_texts.replace(b"(", b"[").replace(b")", b"]"), _DEPTH_MAX)
    if b"0" * _DIGITS_MAX in long_texts.translate(_AS_ZEROS):
        raise ValueError("a number is too long")


@cache
def _decoder(preferred: Any) -> Callable[[str], list[Any]]:
    return msgspec.json.Decoder(list if preferred is Any else list[preferred | str]).decode


def _collection(entries: dict[str, list[Any]]) -> Any:
    kind = tuple(entries)
    if kind == ("map",):
        return _map(entries["map"])
    if kind == ("set",):
        return _set(entries["set"])
    if kind == ("list", "end"):
        return entries["list"]
    raise ValueError("the brackets do not match")


def _map(items: list[Any]) -> dict[str, Any]:
    keys, values = items[::2], items[1::2]
    key_types = set(map(type, keys))
    if key_types <= {str}:
        result = dict(zip(keys, values, strict=True))
    elif key_types == {int} and min(keys) >= -LONG_LIMIT and max(keys) < LONG_LIMIT:
        result = keyed = KeyedMap(zip(map(str, keys), values, strict=True))
        keyed.original_keys = keys
    else:
        raise ValueError("the keys are neither all names nor all integers")
    if len(result) != len(keys):
        raise ValueError("a key may occur twice")
    return result


def _set(items: list[Any]) -> list[Any]:
    if set(map(type, items)) == {int}:
        items.sort()
        if items[0] > -LONG_LIMIT and items[-1] < LONG_LIMIT and len(set(items)) == len(items):
            return items
    if len(set(map(repr, items))) != len(items):
        raise ValueError("an element may occur twice")
    return sorted(items, key=set_order)


def _finite(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError(f"{text} is not a finite number")
    return number


_decode_collections: Final = json.JSONDecoder(
    object_hook=_collection, parse_float=_finite, parse_constant=_finite
).decode
