"""Splits SQL into tokens, and replaces its values with ``?``.

This is a lexer rather than a parser, so it masks any statement, even an invalid or incomplete one.
"""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from splitbrain.substrates.proxy.protocols.signatures import vocabulary

KEYWORDS = vocabulary("""
    ALL ALTER AND ANY ARRAY AS ASC BEGIN BETWEEN BY CALL CASE COMMIT CONFLICT COPY CREATE CROSS
    CURSOR DECLARE DEFAULT DELETE DESC DISTINCT DO DROP DUPLICATE ELSE END EXCEPT EXISTS FALSE FETCH
    FILTER FOR FROM GROUP HAVING IF IGNORE ILIKE IN INDEX INNER INSERT INTERSECT INTERVAL INTO IS
    JOIN LATERAL LEFT LIKE LIMIT LOCKED MATERIALIZED MERGE NOT NOTHING NOWAIT NULL OFFSET ON ONLY OR
    ORDER OUTER OVER RECURSIVE RETURNING RIGHT ROLLBACK ROW SELECT SET SKIP SOME TABLE THEN TO TRUE
    TRUNCATE UNION UPDATE USING VALUES WHEN WHERE WITH
""")
UNREADABLE = "\\?"
"""The word for a part of a statement that the server may read differently."""
_AMBIGUOUS_ESCAPE = re.compile(r"[\udc80-\udcff]\\")
"""In SJIS and GBK, the second byte of a character may look like a backslash."""
_CONSTANTS = ("NULL", "TRUE", "FALSE")
_TYPE_WORDS = vocabulary("PRECISION VARYING WITHOUT TIME ZONE")
_GENERATED = re.compile(r"[0-9a-f]{8}(?:[-_][0-9a-f]{4}){3}[-_][0-9a-f]{12}|[^\W_]+")
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")


class LexicalRules(NamedTuple):
    """The lexical rules of a connection.

    Attributes:
        protocol: ``postgres`` or ``mysql``.
        backslashes: whether a backslash escapes the next character in an ordinary string.
    """

    protocol: str
    backslashes: bool


@dataclass(slots=True)
class Parsed:
    """One statement in three forms, all without comments.

    Attributes:
        tokens: the form for signatures. A value is one ``?``, including its sign and its cast,
            and the generated parts of names are masked.
        words: the form that omits nothing but values, which are ``?`` or ``0``. Unquoted words are
            in upper case, a quoted name starts with ``"``, and a qualified name is one word.
        source: the original text of each token.
    """

    tokens: list[str] = field(default_factory=list)
    words: list[str] = field(default_factory=list)
    source: list[str] = field(default_factory=list)


@functools.cache
def _lexer(dialect: LexicalRules) -> re.Pattern[str]:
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


def _scan(text: str, dialect: LexicalRules) -> Iterator[tuple[str, str]]:
    """Return the kind and the text of each token."""
    lexer = _lexer(dialect)
    position = 0
    while match := lexer.match(text, position):
        position = match.end()
        if match.lastgroup == "nested":
            position = _end_of_comment(text, position)
        elif match.lastgroup != "space":
            yield match.lastgroup or "", match[0]
        elif match[0].startswith(("/*!", "/*M!")):
            yield "executable comment", match[0]


def _with_double_bytes_escaped(text: str, dialect: LexicalRules) -> str:
    """Escape the second bytes that look like backslashes, if the text is valid SJIS or GBK.

    Otherwise, the lexer would miss the end of a string, and take the next string for names.
    """
    if not (dialect.backslashes and _AMBIGUOUS_ESCAPE.search(text)):
        return text
    for encoding in ("cp932", "gbk"):
        with contextlib.suppress(UnicodeError):
            decoded = text.encode(errors="surrogateescape").decode(encoding)
            characters = (character.encode(encoding) for character in decoded)
            data = b"".join(each + b"\\" if each[1:] == b"\\" else each for each in characters)
            escaped = data.decode(errors="surrogateescape")
            if list(_scan(f"{escaped}\n;", dialect))[-1:] == [
                ("symbol", ";")
            ]:  # no open string
                return escaped
    return text


def _masked(kind: str, text: str) -> str:
    match kind:
        case "word":
            return text.upper() if text.upper() in KEYWORDS else _mask_name(text)
        case "name":
            is_plain = re.fullmatch(r"(.)[\w$-]+\1", text)
            name = _mask_name(text[1:-1]) if is_plain else "?"
            return name.lower() if name in KEYWORDS else name
        case "symbol" if text.isascii() and text.isprintable():
            return text
    return "?"


def _word(kind: str, text: str) -> str:
    match kind:
        case "word":
            return text.upper() if text.isascii() else text
        case "name":
            return text[:-1].replace("`", '"')
        case "value" if not _AMBIGUOUS_ESCAPE.search(text):
            return text if text == "0" else "?"
        case "symbol" if text.isascii() and text.isprintable() and text not in "$\\":
            return text
    return UNREADABLE


def _add_word(words: list[str], word: str) -> None:
    is_qualified = len(words) > 1 and words[-1] == "." and len(words[-2]) < 256
    if is_qualified and UNREADABLE not in (word, words[-2]):
        words[-2:] = [f"{words[-2]}.{word}"]
    else:
        words.append(word)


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


def statements(text: str, dialect: LexicalRules) -> list[Parsed]:
    """Split a text into statements. One that is only an executable comment has no ``tokens``."""
    result = [Parsed()]
    depth = 0  # of the blocks in a routine's body, whose semicolons do not end the statement
    for kind, source in _scan(_with_double_bytes_escaped(text, dialect), dialect):
        statement = result[-1]
        if source == ";" and depth <= 0:
            result.append(Parsed())
            depth = 0
            continue
        statement.source.append(source)
        _add_word(statement.words, _word(kind, source))
        if kind == "executable comment":
            continue
        token = _masked(kind, source)
        if statement.tokens[:1] == ["CREATE"]:
            depth += _block_depth(statement.tokens[-1], token)
        _append(statement.tokens, token)
    for statement in result:
        statement.tokens = _without_casts(statement.tokens)
    return [statement for statement in result if statement.words]


def _block_depth(previous: str, word: str) -> int:
    """Return by how much a word changes the depth of the blocks in a routine's body."""
    if previous == "END" and word.upper() in ("IF", "LOOP", "WHILE", "REPEAT", "CASE"):
        # Of these blocks, only CASE was counted when it began. For the others, undo the END.
        return 0 if word == "CASE" else 1
    return {"BEGIN": 1, "CASE": 1, "END": -1}.get(word, 0)


def _append(tokens: list[str], item: str) -> None:
    """Add a token. Merge a value with its sign or prefix, and a name with its qualifier."""
    previous = tokens[-1] if tokens else ""
    is_test = previous == "IS" or tokens[-2:] == ["IS", "NOT"] or previous == "NOT"
    if (item in _CONSTANTS and not is_test) or (item == "DEFAULT" and previous in ("(", ",")):
        item = "?"
    if item == "?" and previous in ("-", "+") and len(tokens) > 1:
        follows_operand = is_name(tokens[-2]) or tokens[-2] in ("?", ")", "]", "END")
        if not follows_operand:  # the operator is a sign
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
