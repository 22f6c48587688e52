"""Regular expressions, limited to the PCRE syntax that translates exactly to Python's.

The ``regex`` package matches them, because ``re`` has no timeout. This module reads a real clock,
but only while it matches a pattern, and simulated clients send none.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final

import bson
import regex

from splitbrain.cluster.frontends.mql.errors import Unsupported, bad_operand
from splitbrain.cluster.frontends.mql.values import MISSING, regex_flags

_TIME_LIMIT_S: Final = 1.0
_FREE_S_PER_STRING: Final = 50e-6
_FREE_S_PER_CHARACTER: Final = 0.5e-6
"""Time that does not count toward the limit, so that a simple pattern can scan a large collection."""
_MATCH_FAILED: Final = 51156
_spent_s: Final = ContextVar("spent_s", default=0.0)

_EXPANDED_MAX: Final = 100_000
"""The size of a pattern after ``regex`` has unrolled its repeats, which has no timeout."""
_REPEATS_MAX: Final = 65_535
_PATTERN_BYTES_MAX: Final = 16_384
_GROUPS_MAX: Final = 200
_FLAGS: Final = {"i": re.IGNORECASE, "m": re.MULTILINE, "s": re.DOTALL, "u": 0, "x": 0}
_IRREGULAR_CASE: Final = re.compile("[\u0130\u0131\u017f\u212a\u1fd3\u1fe3\ufb05\ufb06]")
"""Letters that PCRE and Python case-fold differently."""

_ESCAPE: Final = r"\\(?:[dDwWsSanrtf]|0[0-7]{0,2}|x[0-9a-fA-F]{2}|[^0-9A-Za-z])"
_MEMBER: Final = rf"{_ESCAPE}|[^\\\[\]]|\[(?![:.=])"
_NAME: Final = "[A-Za-z_][A-Za-z0-9_]{0,31}"
_TOKEN: Final = re.compile(
    rf"""(?P<set>\[\^?+(?![:.=])(?:\]|{_MEMBER})(?:{_MEMBER})*+\])
    |(?P<repeat>(?:[*+?]|\{{(?P<low>[0-9]{{1,5}})(?:,(?P<high>[0-9]{{0,5}}))?\}})[?+]?)
    |(?P<comment>\(\?\#[^)]*\))
    |(?P<open>\((?:\?(?:[=!>]|<[=!]|P<{_NAME}>|[is]*(?:-[is]+)?:)|(?![?*])))
    |(?P<anchor>[$^|]|\\[AbBzZ])
    |(?P<atom>{_ESCAPE}|\\[1-9](?![0-9])|\(\?P={_NAME}\)|\{{(?![0-9,\s])|[^\\\[({{])""",
    re.VERBOSE,
)
_SETS: Final = {"d": "0-9", "w": "0-9A-Za-z_", "s": r"\t-\r "}
_WORD: Final = f"[{_SETS['w']}]"
_BOUNDARY: Final = f"(?:(?<={_WORD})(?!{_WORD})|(?<!{_WORD})(?={_WORD}))"
_TRANSLATIONS: Final = {
    **{rf"\{letter}": f"[{members}]" for letter, members in _SETS.items()},
    **{rf"\{letter.upper()}": f"[^{members}]" for letter, members in _SETS.items()},
    r"\b": _BOUNDARY,
    r"\B": f"(?!{_BOUNDARY})",
    r"\z": r"\Z",
    r"\Z": r"(?=\n?\Z)",
    "{": r"\{",
}
_NEGATION: Final = r"^\ud800"
"""No text contains a surrogate. Without it, older versions of ``regex`` read [^a]|[^b] as [^ab]."""
_BACKREFERENCE: Final = re.compile(r"\\[1-9]|\(\?P=")
_FULL_BACKTRACKING: Final = "|(?!)x{e<=1}"
"""A fuzzy alternative that never matches. Unless a pattern is fuzzy, ``regex`` skips positions at
which a repeat has failed before, although a backreference may have another value by then."""
_LINE_START: Final = r"(?:\A|(?<=\n)(?!\Z))"
_CLASSES: Final = frozenset(rf"\{letter}" for letter in "dDwWsS")


def restart_time_limit() -> None:
    """Begin a command. All patterns that the current task matches share one time limit."""
    _spent_s.set(0.0)


def _search(compiled: regex.Pattern[str], pattern: str, text: str) -> bool:
    free_s = _FREE_S_PER_STRING + len(text) * _FREE_S_PER_CHARACTER
    timeout_s = max(_TIME_LIMIT_S - _spent_s.get(), 0.0) + free_s
    started_s = time.thread_time()
    try:
        is_found = compiled.search(text, timeout=timeout_s, concurrent=False) is not None
    except (TimeoutError, MemoryError):
        is_found = None
    _spent_s.set(_spent_s.get() + max(time.thread_time() - started_s - free_s, 0.0))
    if is_found is None or _spent_s.get() > _TIME_LIMIT_S:
        raise Unsupported(
            f"matching the regular expression {pattern!r:.80} for more than {_TIME_LIMIT_S:g} s",
            "anchor the pattern, or remove nested quantifiers from it",
            _MATCH_FAILED,
        )
    return is_found


def compile_pattern(pattern: Any, letters: Any = MISSING) -> Callable[[str], bool]:
    """Compile a pattern into a function that tests whether a string contains a match."""
    is_regex = isinstance(pattern, bson.Regex)
    if letters is MISSING and is_regex:
        letters = regex_flags(pattern)
        pattern = pattern.pattern
    elif letters is MISSING:
        letters = ""
    elif is_regex and not pattern.flags:
        pattern = pattern.pattern
    if (
        type(pattern) is not str
        or "\0" in pattern
        or len(pattern.encode()) > _PATTERN_BYTES_MAX
    ):
        expected = (
            f"a pattern of at most {_PATTERN_BYTES_MAX} bytes, with its options specified "
            "only once"
        )
        raise bad_operand("$regex", pattern, expected)
    if type(letters) is not str or not set(letters) <= set(_FLAGS):
        raise bad_operand("$options", letters, f"the letters {', '.join(_FLAGS)}")
    while inline := re.match(r"\(\?([imsx]+)\)", pattern):
        pattern = pattern[inline.end() :]
        letters += inline[1]
    try:
        flags = sum(_FLAGS[letter] for letter in set(letters))
        translated = "".join(_translate(pattern, letters))
        re.compile(translated, flags)  # regex accepts more than PCRE, such as (?<=a+)
        compiled = regex.compile(translated, flags, cache_pattern=False)
    except (re.error, regex.error) as error:
        reason = str(error).partition(" at position ")[0]  # a position in the translation
        raise Unsupported(f"the regular expression {pattern!r:.80}", reason) from None

    ignores_case = "i" in letters or re.search(r"\(\?s?i", pattern)

    def check_case(text: str) -> None:
        if ignores_case and (letter := _IRREGULAR_CASE.search(text)):
            raise Unsupported(f"case-insensitive matching of the letter {letter[0]!r}")

    def search(text: str) -> bool:
        check_case(text)
        return _search(compiled, pattern, text)

    check_case(pattern)
    return search


def _translate(pattern: str, letters: str) -> Iterator[str]:
    if pattern.count("(") > _GROUPS_MAX:
        raise re.error(f"the pattern has more than {_GROUPS_MAX} groups")
    position = 0
    previous = "open"
    groups = [[1]]  # the expanded sizes of the items in each open group
    tokens = []
    while position < len(pattern):
        if "x" in letters and (blank := re.match(r"\s+|#.*", pattern[position:])):
            if not blank[0].isascii() or re.search("[\x1c-\x1f]", blank[0]):
                raise re.error(
                    "when the 'x' option is set, whitespace and comments in the pattern must "
                    "be ASCII and must not contain the control characters 0x1C to 0x1F"
                )
            position += blank.end()
            continue
        token = _TOKEN.match(pattern, position)
        if token is None or (token.lastgroup == "repeat" and previous not in ("atom", "set")):
            raise re.error(f"the pattern has unsupported syntax at {pattern[position:]!r:.20}")
        position = token.end()
        if token.lastgroup == "comment":
            continue
        previous = str(token.lastgroup)
        _count(token, groups)
        tokens.append(token)
        if previous == "set":
            yield _translate_set(token[0])
        elif token[0] == "^" and "m" in letters:
            yield _LINE_START
        elif re.match(r"\\[0-9]", token[0]):  # a digit can follow after a comment
            yield f"(?:{token[0]})"
        else:
            yield _TRANSLATIONS.get(token[0], token[0])
    if sum(groups[0]) > _EXPANDED_MAX:
        raise re.error("the pattern is too large when its repeats are expanded")
    if any(_BACKREFERENCE.match(token[0]) for token in tokens):
        _reject_empty_repeats(tokens)
        yield _FULL_BACKTRACKING


def _reject_empty_repeats(tokens: list[re.Match[str]]) -> None:
    """Reject a repeated group that can be empty, because ``regex`` and PCRE capture it differently."""
    # Whether each item of each alternative of each open group consumes text.
    groups = [[[False]]]
    previous = ""
    for token in tokens:
        text = token[0]
        items = groups[-1][-1]
        if token.lastgroup == "open":
            is_lookaround = text[-1] in "=!"
            groups.append([[], []] if is_lookaround else [[]])
        elif text == "|":
            groups[-1].append([])
        elif text == ")" and len(groups) > 1:
            consumes = all(map(any, groups.pop()))
            groups[-1][-1].append(consumes)
        elif token.lastgroup == "repeat":
            if previous == ")" and text[0] != "?" and not items[-1]:
                raise re.error(
                    "a pattern with a backreference cannot repeat a group that may be empty"
                )
            if _fewest_repeats(token) == 0:
                items[-1] = False
        else:
            items.append(token.lastgroup != "anchor" and not _BACKREFERENCE.match(text))
        previous = text


def _fewest_repeats(quantifier: re.Match[str]) -> int:
    if quantifier["low"]:
        return int(quantifier["low"])
    return 1 if quantifier[0].startswith("+") else 0


def _count(token: re.Match[str], groups: list[list[int]]) -> None:
    """Add a token to the expanded sizes."""
    if token.lastgroup == "open":
        groups.append([1])
    elif token[0] == ")" and len(groups) > 1:
        size = sum(groups.pop())
        groups[-1].append(size)
    elif token.lastgroup == "repeat":
        low = _fewest_repeats(token)
        if max(low, int(token["high"] or 0)) > _REPEATS_MAX:
            raise re.error(f"a quantifier exceeds {_REPEATS_MAX}")
        groups[-1][-1] *= low + 1
    else:
        groups[-1].append(len(token[0]))


def _translate_set(text: str) -> str:
    """Translate a character set, whose classes contain only ASCII characters."""
    negated = text.startswith("[^")
    members = text[1:-1].removeprefix("^")
    choices = []
    for low, high in re.findall(rf"(\]|{_MEMBER})(?:-({_MEMBER}))?", members):
        if high and (low in _CLASSES or high in _CLASSES):
            raise re.error(
                f"the character range {low}-{high} is invalid, because a range cannot begin "
                "or end with a character class"
            )
        ends = (re.escape(end) if len(end) == 1 else end for end in (low, high) if end)
        choices.append(_TRANSLATIONS[low] if low in _CLASSES else f"[{'-'.join(ends)}]")
    if not any(choice.startswith("[^") for choice in choices):  # a single set is much faster
        negation = _NEGATION if negated else ""
        return f"[{negation}{''.join(choice[1:-1] for choice in choices)}]"
    lookahead = "?!" if negated else "?="
    return f"(?:({lookahead}{'|'.join(choices)})(?s:.))"
