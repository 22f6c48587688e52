"""Regular expressions: the part of PCRE's syntax that can be translated exactly to Python's."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any, Final

import bson

from splitbrain.cluster.frontends.mql.errors import Unsupported, bad_operand
from splitbrain.cluster.frontends.mql.values import MISSING, regex_flags

_PATTERN_BYTES_MAX: Final = 2000
_GROUPS_MAX: Final = 200
_FLAGS: Final = {"i": re.IGNORECASE, "m": re.MULTILINE, "s": re.DOTALL, "u": 0, "x": 0}
_IRREGULAR_CASE: Final = re.compile("[\u0130\u0131\u017f\u212a\u1fd3\u1fe3\ufb05\ufb06]")
"""Letters whose case the two engines fold differently."""

_ESCAPE: Final = r"\\(?:[dDwWsSnrtf]|x[0-9a-fA-F]{2}|[^0-9A-Za-z])"
_MEMBER: Final = rf"{_ESCAPE}|[^\\\[\]]"
_TOKEN: Final = re.compile(
    rf"""(?P<set>\[\^?+(?![:.=])(?:{_MEMBER})+\])
    |(?P<repeat>(?:[*+?]|\{{[0-9]{{1,3}}(?:,[0-9]{{0,3}})?\}})\??)
    |(?P<open>\((?:\?(?:[:=!]|<[=!])|(?![?*])))
    |(?P<anchor>[$^|]|\\[AbBzZ])
    |(?P<atom>{_ESCAPE}|\{{(?![0-9,\s])|[^\\\[({{])""",
    re.VERBOSE,
)
_TRANSLATIONS: Final = {
    **{rf"\{letter}": rf"(?a:\{letter})" for letter in "bdws"},
    # CPython's search skips non-ASCII text for a pattern that begins with (?a:\W).
    **{rf"\{letter.upper()}": rf"(?:(?!(?a:\{letter}))(?s:.))" for letter in "dws"},
    r"\B": r"(?!(?a:\b))",
    r"\z": r"\Z",
    r"\Z": r"(?=\n?\Z)",
    "{": r"\{",
}
_LINE_START: Final = r"(?:\A|(?<=\n)(?!\Z))"
_CLASSES: Final = frozenset(rf"\{letter}" for letter in "dDwWsS")


def compile_pattern(pattern: Any, options: Any = MISSING) -> Callable[[str], bool]:
    """A function that reports whether a string contains a match."""
    if options is MISSING:
        is_regex = isinstance(pattern, bson.Regex)
        pattern, options = (
            (pattern.pattern, regex_flags(pattern)) if is_regex else (pattern, "")
        )
    elif isinstance(pattern, bson.Regex) and not pattern.flags:
        pattern = pattern.pattern
    if (
        type(pattern) is not str
        or "\0" in pattern
        or len(pattern.encode()) > _PATTERN_BYTES_MAX
    ):
        expected = f"a pattern of up to {_PATTERN_BYTES_MAX} bytes, with its options given once"
        raise bad_operand("$regex", pattern, expected)
    if type(options) is not str or not set(options) <= set(_FLAGS):
        raise bad_operand("$options", options, f"the letters {', '.join(_FLAGS)}")
    if inline := re.match(r"\(\?([imsx]+)\)", pattern):
        pattern, options = pattern[inline.end() :], options + inline[1]
    try:
        flags = sum(_FLAGS[letter] for letter in set(options))
        compiled = re.compile("".join(_translate(pattern, options)), flags)
    except re.error as error:
        raise Unsupported(f"the regular expression {pattern!r:.80}", error.msg) from None

    def check_case(text: str) -> None:
        if "i" in options and (letter := _IRREGULAR_CASE.search(text)):
            raise Unsupported(f"a case-insensitive match with the letter {letter[0]!r}")

    def search(text: str) -> bool:
        check_case(text)
        return compiled.search(text) is not None

    check_case(pattern)
    return search


def _translate(pattern: str, options: str) -> Iterator[str]:
    if pattern.count("(") > _GROUPS_MAX:
        raise re.error(f"it has more than {_GROUPS_MAX} groups")
    position, previous = 0, "open"
    while position < len(pattern):
        if "x" in options and (blank := re.match(r"\s+|#.*", pattern[position:])):
            if not blank[0].isascii() or re.search("[\x1c-\x1f]", blank[0]):
                raise re.error("the option x requires ASCII spaces and comments")
            position += blank.end()
            continue
        token = _TOKEN.match(pattern, position)
        if token is None or (token.lastgroup == "repeat" and previous not in ("atom", "set")):
            raise re.error(f"the syntax at {pattern[position:]!r:.20} is not available")
        position, previous = token.end(), str(token.lastgroup)
        if previous == "set":
            yield _translate_set(token[0])
        elif token[0] == "^" and "m" in options:
            yield _LINE_START
        else:
            yield _TRANSLATIONS.get(token[0], token[0])


def _translate_set(text: str) -> str:
    """A set as alternatives, because its classes are ASCII while its letters fold case in Unicode."""
    negated = text.startswith("[^")
    choices = []
    for low, high in re.findall(rf"({_MEMBER})(?:-({_MEMBER}))?", text[1 + negated : -1]):
        if high and (low in _CLASSES or high in _CLASSES):
            raise re.error(f"{low}-{high} is not a range")
        ends = (re.escape(end) if len(end) == 1 else end for end in (low, high) if end)
        choices.append(_TRANSLATIONS[low] if low in _CLASSES else f"[{'-'.join(ends)}]")
    return f"(?:(?{'!' if negated else '='}{'|'.join(choices)})(?s:.))"
