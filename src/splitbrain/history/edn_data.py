r"""Losslessly parses and prints EDN, Clojure's data notation.

EDN has more types than JSON: keywords, symbols, sets, lists, maps with keys of any type,
characters, ratios, ``N`` and ``M`` numbers, and tagged literals. The parser returns Python values
that preserve these distinctions. ``edn_text`` converts them back to EDN, and ``plain`` to
JSON-compatible values:

    >>> (value,) = Reader.of(r"#{:a \x 1/2}").values()
    >>> print(edn_text(value), plain(value))
    #{:a \x 1/2} ['1/2', 'a', 'x']

| EDN | parsed to | plain |
|---|---|---|
| nil, true, 1, 1.5, "s" | None, True, 1, 1.5, "s" | unchanged |
| :k, sym, \c, 1/2, 7N, 1.5M, ##NaN | Keyword, Atom | a string, or a number if that is exact |
| [1 2], (1 2), #{1 2} | list, EdnList, EdnSet | a list, sorted in the case of a set |
| {:a 1} | EdnMap (ordered pairs) | a dict; keys other than names become their EDN text |
| #tag v | Tagged | the plain value of v |
"""

from __future__ import annotations

import io
import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from typing import Any, Final, Protocol

import msgspec


class EdnError(ValueError):
    """The text is not valid EDN. ``line`` starts at 1."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}")
        self.line = line
        self.problem = problem


class Keyword(str):
    """The keyword ``:name``, which compares equal to the string ``name``."""

    __slots__ = ()


class Atom(msgspec.Struct, frozen=True):
    """A symbol, character, ratio, ``N`` or ``M`` number, NaN or infinity.

    Attributes:
        text: the canonical EDN text.
        plain: the closest JSON-compatible value. Unequal atoms of the same type have different
            plain values.
    """

    text: str
    plain: str | int | float


class EdnList(list[Any]):
    """An EDN list, such as ``(1 2)``."""

    __slots__ = ()


class EdnSet(list[Any]):
    """An EDN set, such as ``#{1 2}``, with the elements in the order in which they were written."""

    __slots__ = ()


class EdnMap(msgspec.Struct, frozen=True):
    """An EDN map, such as ``{:a 1}``, stored as pairs because keys may be of any type."""

    pairs: tuple[tuple[Any, Any], ...]


class KeyedMap(dict[str, Any]):
    """The plain value of a map that has non-string keys, such as ``{0 10}``.

    Attributes:
        original_keys: the plain value of each key, in entry order.
    """

    __slots__ = ("original_keys",)
    original_keys: list[Any]


class Tagged(msgspec.Struct, frozen=True):
    """A tagged literal, ``#tag value``."""

    tag: str
    value: Any


# --- atoms --------------------------------------------------------------------------------------

_LITERALS: Final[Mapping[str, Any]] = {
    "nil": None,
    "true": True,
    "false": False,
    "##NaN": Atom("##NaN", "NaN"),
    "##Inf": Atom("##Inf", "Infinity"),
    "##-Inf": Atom("##-Inf", "-Infinity"),
}
_INTEGER: Final = re.compile(
    r"([+-]?)(?:0[xX](?P<hex>[0-9A-Fa-f]+)|0(?P<octal>[0-7]+)"
    r"|(?P<radix>[1-9]\d?)[rR](?P<digits>[0-9A-Za-z]+)|(?P<plain>0|[1-9]\d*))(N?)",
    re.ASCII,
)
"""As in Clojure, 0x12, 017 and 2r101 are integers, but 08 is not."""
_INVALID_OCTAL: Final = re.compile(r"[+-]?0\d+N?", re.ASCII)
_FLOAT: Final = re.compile(r"[+-]?\d+(\.\d*)?([eE][+-]?\d+)?(M?)", re.ASCII)
_RATIO: Final = re.compile(r"[+-]?\d+/\d+", re.ASCII)
_NUMBER_START: Final = re.compile(r"[+-]?\d", re.ASCII)
LONG_LIMIT: Final = 1 << 63
_DIGITS_MAX: Final = 4000
"""Slightly below Python's limit on the number of digits that it converts to an integer."""


def atom(text: str) -> Any:
    """Parse a token that is not a string, character, tag or bracket.

    Raises:
        ValueError: the token is invalid.
    """
    if text in _LITERALS:
        return _LITERALS[text]
    if text[0] == ":":
        if text in (":", "::") or text.startswith("::"):
            raise ValueError(f"invalid keyword {text[:40]}")
        return Keyword(text[1:])
    if _NUMBER_START.match(text):
        return _number(text)
    if text[0] in "#^@`~'" or text.endswith(":"):
        raise ValueError(f"invalid EDN token {text[:40]}")
    return Atom(text, text)


def _number(text: str) -> Any:
    if len(text) > _DIGITS_MAX:
        raise ValueError(
            f"a number has {len(text)} digits, but at most {_DIGITS_MAX} are supported"
        )
    if match := _INTEGER.fullmatch(text):
        number = _integer(match)
        is_long = -LONG_LIMIT <= number < LONG_LIMIT
        return (
            Atom(f"{number}N", number) if text[-1] == "N" and match[7] and is_long else number
        )
    if _INVALID_OCTAL.fullmatch(text):
        raise ValueError(
            f"invalid number {text[:40]}: a leading 0 must be followed by octal digits"
        )
    if match := _FLOAT.fullmatch(text):
        if match[3]:
            return _decimal(text[:-1])
        if math.isinf(float(text)):
            raise ValueError(
                f"the number {text[:40]} is too large for a 64-bit float. Add the suffix M to "
                "write it as an arbitrary-precision decimal"
            )
        return float(text)
    if _RATIO.fullmatch(text) and int(text.partition("/")[2]):
        from fractions import Fraction  # rarely needed

        ratio = Fraction(text)
        canonical = str(ratio)
        return ratio.numerator if ratio.denominator == 1 else Atom(canonical, canonical)
    raise ValueError(f"invalid number {text[:40]}")


def _integer(match: re.Match[str]) -> int:
    bases = {"hex": 16, "octal": 8, "digits": int(match["radix"] or 0), "plain": 10}
    base, digits = next((base, match[name]) for name, base in bases.items() if match[name])
    try:
        return int(match[1] + digits, base)
    except ValueError:
        raise ValueError(f"invalid number {match[0][:40]}") from None


def _decimal(text: str) -> Atom:
    """Parse a decimal, whose plain value is a float only if that is exact.

    This keeps 1.1M and 1.1000000000000000001M distinct.
    """
    as_float = float(text)
    is_exact = math.isfinite(as_float) and Decimal(repr(as_float)) == Decimal(text)
    return Atom(f"{text}M", as_float if is_exact else f"{text}M")


_CHARACTERS: Final = {
    "newline": "\n", "space": " ", "tab": "\t", "return": "\r", "backspace": "\b", "formfeed": "\f",
}  # fmt: skip
_CHARACTER_NAMES: Final = {character: name for name, character in _CHARACTERS.items()}
_CODE: Final = re.compile(r"u[0-9A-Fa-f]{4}")


def character(name: str) -> Atom:
    r"""Return the character that is written as a backslash followed by ``name``.

    Raises:
        ValueError: the name is not a valid character.
    """
    if len(name) == 1:
        letter = name
    elif name in _CHARACTERS:
        letter = _CHARACTERS[name]
    elif _CODE.fullmatch(name):
        letter = chr(int(name[1:], 16))
    else:
        raise ValueError(f"invalid character \\{name[:40]}")
    if "\ud800" <= letter <= "\udfff":
        raise ValueError(
            f"invalid character \\{name}: it is half of a UTF-16 surrogate pair, and not a "
            "complete Unicode character"
        )
    name = _CHARACTER_NAMES.get(
        letter, letter if letter.isprintable() else f"u{ord(letter):04x}"
    )
    return Atom(f"\\{name}", letter)


# --- strings ------------------------------------------------------------------------------------

_ESCAPES: Final = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f", "\\": "\\", '"': '"'}
_ESCAPE: Final = re.compile(r"\\(u[0-9A-Fa-f]{4}|[0-7]{1,3}|.)", re.DOTALL)
_SPECIAL: Final = re.compile(r'["\\\x00-\x1f\x7f]')
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


def unquoted(text: str) -> str:
    r"""Decode the body of a string literal, with the escapes of Clojure and Java.

    Raises:
        ValueError: the string contains an unknown escape or an unpaired surrogate.
    """
    if "\\" not in text:
        return text
    text = _ESCAPE.sub(_unescape, text)
    if _SURROGATE.search(text):
        try:
            text = text.encode("utf-16", "surrogatepass").decode("utf-16")
        except UnicodeDecodeError:
            raise ValueError(
                "a string contains a \\u escape for half of a UTF-16 surrogate pair, without "
                "the other half"
            ) from None
    return text


def _unescape(match: re.Match[str]) -> str:
    escape = match.group(1)
    if len(escape) == 5:
        return chr(int(escape[1:], 16))
    if escape[0] in "01234567":
        return chr(int(escape, 8))
    if escape not in _ESCAPES:
        raise ValueError(f"a string contains the unknown escape \\{escape}")
    return _ESCAPES[escape]


def quoted(text: str) -> str:
    r"""Format a string as EDN.

    >>> print(quoted('a "b"\n\x00'))
    "a \"b\"\n\u0000"
    """
    return f'"{_SPECIAL.sub(_escape_char, text)}"' if _SPECIAL.search(text) else f'"{text}"'


_ESCAPED: Final = {char: f"\\{letter}" for letter, char in _ESCAPES.items()}


def _escape_char(match: re.Match[str]) -> str:
    char = match.group()
    return _ESCAPED.get(char) or f"\\u{ord(char):04x}"


# --- reading ------------------------------------------------------------------------------------

Token = tuple[str, str]
"""The kind and the text of a token."""

_TOKEN: Final = re.compile(
    r"""
      (?P<skip>    (?:[\s,\ufeff]+|(?:;|//|```|\#[ \t!])[^\n]*)+ )
    | (?P<string>  "[^"\\]*(?:\\.[^"\\]*)*" )
    | (?P<open>    \#\{|[\[({] )
    | (?P<close>   [\])}] )
    | (?P<discard> \#_ )
    | (?P<tag>     \#[^\W\d_][^\s,;"()\[\]{}\\]* )
    | (?P<object>  \#<[^\n>]*(?:>[^\s,)\]}][^\n>]*)*> )
    | (?P<char>    \\.[^\s,;"()\[\]{}\\]* )
    | (?P<atom>    [^\s,;"()\[\]{}\\]+ )
    """,
    re.VERBOSE | re.DOTALL,
)
_CLOSERS: Final = {"[": "]", "(": ")", "{": "}", "#{": "}"}
_DEPTH_MAX: Final = 200
_BLOCK: Final = 1 << 20
BLANK: Final = re.compile(r"[\s,]*(?:;[^\n]*\n)?")
"""Matches whitespace, which may end with a complete comment."""


class Source(Protocol):
    def read(self, size: int = -1, /) -> str: ...


class Reader:
    """Reads the tokens and values of a text, and tracks line numbers.

        >>> list(Reader.of('1 [:a #_ left-out "b"]').values())
        [1, ['a', 'b']]

    Args:
        source: the text. It is read in blocks, so a file does not have to fit in memory.
        block: the least number of characters to request at a time.

    Attributes:
        line: the line on which the last token began, starting at 1.
        next_line: the line on which the unread text begins.
    """

    def __init__(self, source: Source, block: int = _BLOCK) -> None:
        self._source = source
        self._block = block
        self._text = ""
        self._position = 0
        self._at_end = False
        self.next_line = 1
        self.line = 1

    @classmethod
    def of(cls, text: str) -> Reader:
        return cls(io.StringIO(text))

    def _read_more(self) -> bool:
        """Read a block at least as long as the unread text, so that long strings take linear time."""
        if self._at_end:
            return False
        unread = self._text[self._position :]
        block = self._source.read(max(self._block, len(unread)))
        self._at_end = not block
        self._text, self._position = unread + block, 0
        return not self._at_end

    def drop_blank(self) -> bool:
        """Drop the buffered text if it is blank, and return whether it was.

        Until it requests the next token, the caller may then take whole values from the source. It
        must add their lines to ``next_line``.
        """
        if not BLANK.fullmatch(self._text, self._position):
            return False
        self.next_line += self._text.count("\n", self._position)
        self._position = len(self._text)
        return True

    def _may_continue(self, match: re.Match[str]) -> bool:
        """Return whether more text could change a token. A printed object may contain anything."""
        if match.end() == len(self._text):
            return True
        is_object = self._text.startswith("#<", self._position)
        return is_object and self._text.find("\n", match.end()) < 0

    def rest(self) -> str:
        """Return the unread text."""
        return self._text[self._position :] + self._source.read()

    def _token(self) -> Token | None:
        while True:
            match = _TOKEN.match(self._text, self._position)
            if (match is None or self._may_continue(match)) and self._read_more():
                continue
            self.line = self.next_line
            if match is None:
                break
            self._position = match.end()
            text, kind = match.group(), str(match.lastgroup)
            if kind in ("skip", "string"):
                self.next_line += text.count("\n")
            if kind != "skip":
                return kind, text
        if self._position < len(self._text):
            char = self._text[self._position]
            problem = "unterminated string" if char == '"' else f"unexpected {char}"
            raise EdnError(self.line, problem)
        return None

    def significant(self, depth: int = 0) -> Token | None:
        """Return the next token, skipping any ``#_ value``, or None at the end of the text."""
        token = self._token()
        while token is not None and token[0] == "discard":
            self._value_after("#_", depth + 1)
            token = self._token()
        return token

    def values(self) -> Iterator[Any]:
        """Yield all values in the text.

        Raises:
            EdnError: the text is malformed. The error includes the line number.
        """
        while (token := self.significant()) is not None:
            yield self.value(token)

    def value(self, token: Token, depth: int = 1) -> Any:
        kind, text = token
        if depth > _DEPTH_MAX:
            raise EdnError(self.line, f"values are nested more than {_DEPTH_MAX} levels deep")
        if kind == "open":
            return self._collection(text, depth)
        if kind == "close":
            raise EdnError(self.line, f"unexpected {text}")
        if kind == "tag":
            return Tagged(text[1:], self._value_after(text, depth))
        line = self.line
        try:
            if kind == "string":
                return unquoted(text[1:-1])
            if kind == "object":  # printed by old versions of Clojure
                return Atom(text, text)
            return character(text[1:]) if kind == "char" else atom(text)
        except ValueError as error:
            raise EdnError(line, str(error)) from None

    def _value_after(self, prefix: str, depth: int) -> Any:
        line = self.line
        token = self.significant(depth)
        if token is None:
            raise EdnError(
                line, f"the file ends after {prefix}, which must be followed by a value"
            )
        return self.value(token, depth + 1)

    def _collection(self, opener: str, depth: int) -> Any:
        line, closer = self.line, _CLOSERS[opener]
        items: list[Any] = []
        while True:
            token = self.significant(depth)
            if token is None:
                raise EdnError(line, f"the opening bracket {opener} is never closed")
            if token[0] == "close":
                break
            items.append(self.value(token, depth + 1))
        if token[1] != closer:
            raise EdnError(
                self.line,
                f"the closing {token[1]} does not match the opening {opener} on line {line}",
            )
        if opener == "{":
            if len(items) % 2:
                raise EdnError(line, "a map has a key without a value")
            _reject_duplicates(items[::2], line, "a map contains the key")
            return EdnMap(tuple(zip(items[::2], items[1::2], strict=True)))
        if opener == "#{":
            _reject_duplicates(items, line, "a set contains")
            return EdnSet(items)
        return EdnList(items) if opener == "(" else items


def _reject_duplicates(items: list[Any], line: int, problem: str) -> None:
    texts: set[str] = set()
    for item in items:
        text = edn_text(item)
        if text in texts:
            raise EdnError(line, f"{problem} {text[:40]} twice")
        texts.add(text)


# --- printing -----------------------------------------------------------------------------------


def edn_text(value: Any) -> str:
    r"""Format a parsed or JSON-compatible value as EDN. Strings are never turned into keywords.

    >>> edn_text({"a": [1, None, True, "x\ny"], "b": Keyword("k")})
    '{"a" [1 nil true "x\\ny"], "b" :k}'
    """
    printer = _PRINTERS.get(type(value))
    if printer is not None:
        return printer(value)
    if isinstance(value, Mapping):
        return _map_text(value.items())
    if isinstance(value, set | frozenset):
        return "#{" + " ".join(sorted(map(edn_text, value))) + "}"
    raise TypeError(f"cannot write a value of type {type(value).__name__} as EDN")


def _float_text(value: float) -> str:
    if math.isfinite(value):
        return repr(value)
    return "##NaN" if math.isnan(value) else "##Inf" if value > 0 else "##-Inf"


def _items_text(values: Iterable[Any]) -> str:
    return " ".join([edn_text(value) for value in values])


def _map_text(pairs: Iterable[tuple[Any, Any]]) -> str:
    return "{" + ", ".join([f"{edn_text(k)} {edn_text(v)}" for k, v in pairs]) + "}"


_PRINTERS: Final[Mapping[type, Callable[[Any], str]]] = {
    type(None): lambda _: "nil",
    bool: lambda value: "true" if value else "false",
    int: lambda value: str(value) if -LONG_LIMIT <= value < LONG_LIMIT else f"{value}N",
    float: _float_text,
    str: quoted,
    Keyword: lambda value: f":{value}",
    Atom: lambda value: value.text,
    Tagged: lambda value: f"#{value.tag} {edn_text(value.value)}",
    EdnMap: lambda value: _map_text(value.pairs),
    dict: lambda value: _map_text(value.items()),
    EdnSet: lambda value: f"#{{{_items_text(value)}}}",
    EdnList: lambda value: f"({_items_text(value)})",
    list: lambda value: f"[{_items_text(value)}]",
    tuple: lambda value: f"[{_items_text(value)}]",
}


# --- plain values -------------------------------------------------------------------------------


def plain(value: Any) -> Any:
    """Convert a parsed value to the closest JSON-compatible value.

    >>> plain([Keyword("a"), Atom("7N", 7), Tagged("inst", "2024-01-01"), EdnSet([10, 9])])
    ['a', 7, '2024-01-01', [9, 10]]
    """
    kind = type(value)
    if kind is Keyword:
        return str(value)
    if kind is list or kind is EdnList:
        return [plain(item) for item in value]
    if kind is EdnMap:
        return _plain_map(value)
    if kind is EdnSet:
        return sorted([plain(item) for item in value], key=set_order)
    if kind is Tagged:
        return plain(value.value)
    return value.plain if kind is Atom else value


def plain_text(value: Any) -> str | None:
    """Return the contents of a string or keyword, None for nil, and EDN text for anything else."""
    return None if value is None else str(value) if isinstance(value, str) else edn_text(value)


def plain_error(value: Any) -> str | None:
    """Like ``plain_text``, but convert ``[:code "detail"]`` to ``code: detail``."""
    if type(value) is list and len(value) == 2 and isinstance(value[0], Keyword):
        code, detail = value
        if type(detail) is str:
            return f"{code}: {detail}"
    return plain_text(value)


def set_order(value: Any) -> tuple[bool, float, str]:
    """Sort integers by value, followed by all other values by their text."""
    if type(value) is int and abs(value) < LONG_LIMIT:
        return (False, value, "")
    return (True, 0, repr(value))


def _plain_map(value: EdnMap) -> dict[str, Any]:
    """Convert a map to string keys. Names are kept; other keys and duplicates become EDN text."""
    keys = [plain(key) for key, _ in value.pairs]
    other_texts = {
        edn_text(key)
        for (key, _), name in zip(value.pairs, keys, strict=True)
        if not isinstance(name, str)
    }
    fields: dict[str, Any] = {}
    for (key, item), name in zip(value.pairs, keys, strict=True):
        is_free = isinstance(name, str) and name not in fields and name not in other_texts
        fields[name if is_free else edn_text(key)] = plain(item)
    if not other_texts or len(fields) != len(keys):
        return fields
    keyed = KeyedMap(fields)
    keyed.original_keys = keys
    return keyed
