"""Splits SQL into tokens, and replaces its values with ``?``.

This is a lexer rather than a parser, so it masks any statement, even an invalid or incomplete one.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator
from typing import NamedTuple

from splitbrain.substrates.proxy.protocols.shapes import vocabulary

KEYWORDS = vocabulary("""
    ALL ALTER AND ANY ARRAY AS ASC BEGIN BETWEEN BY CALL CASE COMMIT CONFLICT COPY CREATE CROSS
    CURSOR DECLARE DEFAULT DELETE DESC DISTINCT DO DROP DUPLICATE ELSE END EXCEPT EXISTS FALSE FETCH
    FILTER FOR FROM GROUP HAVING IF IGNORE ILIKE IN INDEX INNER INSERT INTERSECT INTERVAL INTO IS
    JOIN LATERAL LEFT LIKE LIMIT LOCKED MATERIALIZED MERGE NOT NOTHING NOWAIT NULL OFFSET ON ONLY OR
    ORDER OUTER OVER RECURSIVE RETURNING RIGHT ROLLBACK ROW SELECT SET SKIP SOME TABLE THEN TO TRUE
    TRUNCATE UNION UPDATE USING VALUES WHEN WHERE WITH
""")
_CONSTANTS = ("NULL", "TRUE", "FALSE")
_TYPE_WORDS = vocabulary("PRECISION VARYING WITHOUT TIME ZONE")
_GENERATED = re.compile(r"[0-9a-f]{8}(?:[-_][0-9a-f]{4}){3}[-_][0-9a-f]{12}|[^\W_]+")
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")


class Dialect(NamedTuple):
    """The lexical rules of a connection.

    Attributes:
        protocol: ``postgres`` or ``mysql``.
        backslashes: whether a backslash escapes the next character in an ordinary string.
    """

    protocol: str
    backslashes: bool


@functools.cache
def _lexer(dialect: Dialect) -> re.Pattern[str]:
    def quoted(quote: str, backslashes: bool) -> str:
        other = rf"[^{quote}\\]++|\\.?" if backslashes else rf"[^{quote}]++"
        return rf"{quote}(?:{other}|{quote}{quote})*+{quote}?"

    string = quoted("'", dialect.backslashes)
    if dialect.protocol == "mysql":
        comment = r"(?:\#|--(?=\s|\Z))[^\n]*|/\*.*?(?:\*/|\Z)"
        double = quoted('"', dialect.backslashes)
        value = rf"(?:[bnx]|_[a-z0-9]{{1,12}}\s?)?(?:{string}|{double})|\?"
        name = quoted("`", backslashes=False)
    else:
        comment = r"--[^\r\n]*"
        escaped = quoted("'", backslashes=True)
        value = (
            rf"e{escaped}(?:\s*+{escaped})*+|(?:[bnx]|u&)?{string}|\$\d+"
            r"|(?P<tag>\$(?:[^\W\d]\w*+)?\$).*?(?:(?P=tag)|\Z)"
        )
        name = quoted('"', backslashes=False)
    return re.compile(
        rf"(?P<space>\s+|{comment})|(?P<nested>/\*)"
        rf"|(?P<value>{value}|\.?\d(?:e[+-]\d|[\w.])*+)|(?P<name>{name})"
        r"|(?P<word>@{0,2}[^\W\d][\w$]*)|(?P<symbol>::|:=|<=>|[<>!]=|<>|\|\||->>?|[@<][>@]|.)",
        re.DOTALL | re.IGNORECASE,
    )


def _scan(text: str, dialect: Dialect) -> Iterator[str]:
    lexer, position = _lexer(dialect), 0
    while match := lexer.match(text, position):
        position, token = match.end(), match[0]
        match match.lastgroup:
            case "nested":
                position = _end_of_comment(text, position)
            case "value":
                yield "?"
            case "word":
                yield token.upper() if token.upper() in KEYWORDS else _mask_name(token)
            case "name":
                is_plain = re.fullmatch(r"(.)[\w$-]+\1", token)
                name = _mask_name(token[1:-1]) if is_plain else "?"
                yield name.lower() if name in KEYWORDS else name
            case "symbol":
                yield token if token.isascii() and token.isprintable() else "?"


def _end_of_comment(text: str, position: int) -> int:
    depth = 1
    for delimiter in _COMMENT_DELIMITER.finditer(text, position):
        depth += 1 if delimiter[0] == "/*" else -1
        if not depth:
            return delimiter.end()
    return len(text)


def _mask_name(name: str) -> str:
    """Mask the generated parts of an identifier, such as the number in ``tmp_48213``."""

    def mask(part: re.Match[str]) -> str:
        digits = sum(map(str.isdigit, part[0]))
        is_hex = re.fullmatch(r"[0-9a-f]{8,}", part[0])
        return "?" if is_hex or (digits > 2 and not part[0].startswith("sha")) else part[0]

    if name.isalpha() and len(name) < 8:
        return name
    return _GENERATED.sub(mask, name[:128])


def is_name(token: str) -> bool:
    is_word = token[:1].isalpha() or token[:1] == "_" or (token[:1] == "?" and token != "?")  # noqa: S105
    return is_word and token not in KEYWORDS


def statements(text: str, dialect: Dialect) -> list[list[str]]:
    """Return the tokens of each statement. A value is one ``?``, including its sign and its cast."""
    result: list[list[str]] = [[]]
    depth = (
        0  # of the blocks in the body of a routine, whose semicolons do not end the statement
    )
    for token in _scan(text, dialect):
        tokens = result[-1]
        if token == ";" and depth <= 0:  # noqa: S105
            result.append([])
            depth = 0
            continue
        if tokens[:1] == ["CREATE"]:
            depth += _block_depth(tokens[-1], token)
        _append(tokens, token)
    return [_without_casts(tokens) for tokens in result if tokens]


def _block_depth(previous: str, word: str) -> int:
    if previous == "END" and word.upper() in ("IF", "LOOP", "WHILE", "REPEAT", "CASE"):
        return int(word != "CASE")
    return {"BEGIN": 1, "CASE": 1, "END": -1}.get(word, 0)


def _append(tokens: list[str], item: str) -> None:
    previous = tokens[-1] if tokens else ""
    is_test = previous == "IS" or tokens[-2:] == ["IS", "NOT"] or previous == "NOT"
    if (item in _CONSTANTS and not is_test) or (item == "DEFAULT" and previous in ("(", ",")):
        item = "?"
    if item == "?" and previous in ("-", "+") and len(tokens) > 1:
        if not is_name(tokens[-2]) and tokens[-2] not in ("?", ")", "]", "END"):
            tokens.pop()
    elif item == "?" and previous in ("?", "_binary"):
        tokens.pop()
    elif previous == "." and len(tokens) > 1 and is_name(tokens[-2]) and len(tokens[-2]) < 256:
        tokens[-2:] = [f"{tokens[-2]}.{item}"]
        return
    tokens.append(item)


def _without_casts(tokens: list[str]) -> list[str]:
    """Remove the casts and array constructors that some drivers add to values."""
    result: list[str] = []
    index = 0
    while index < len(tokens):
        if tokens[index] == "::" and result[-1:] == ["?"]:
            index = _end_of_type(tokens, index + 2)
            continue
        result.append(tokens[index])
        index += 1
        if result[-4:] == ["ARRAY", "[", "?", "]"]:
            result[-4:] = ["?"]
        elif result[-4:] in (["[", "?", ",", "?"], ["(", "?", ",", "?"]):
            del result[-2:]
    return result


def _end_of_type(tokens: list[str], index: int) -> int:
    while index < len(tokens):
        ahead = [word.upper() for word in tokens[index : index + 5]]
        if ahead[0] in _TYPE_WORDS or ahead[:2] == ["WITH", "TIME"]:
            index += 1
        elif ahead[:2] == ["[", "]"]:
            index += 2
        elif ahead[:3] == ["(", "?", ")"] or ahead == ["(", "?", ",", "?", ")"]:
            index += ahead.index(")") + 1
        else:
            break
    return index
