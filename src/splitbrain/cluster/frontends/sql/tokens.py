"""Splits a statement into tokens and decodes its literals, using MariaDB's lexical rules."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, Literal

import msgspec
from pymysql.constants import ER

from splitbrain.cluster.frontends.sql.errors import SqlError

_RESERVED: Final = frozenset(
    """
    ACCESSIBLE ADD ALL ALTER ANALYZE AND AS ASC ASENSITIVE BEFORE BETWEEN BIGINT BINARY BLOB
    BOTH BY CALL CASCADE CASE CHANGE CHAR CHARACTER CHECK COLLATE COLUMN CONDITION
    CONSTRAINT CONTINUE CONVERT CREATE CROSS CURRENT_DATE CURRENT_ROLE CURRENT_TIME
    CURRENT_TIMESTAMP CURRENT_USER CURSOR DATABASES DAY_HOUR DAY_MICROSECOND DAY_MINUTE
    DAY_SECOND DEC DECIMAL DECLARE DEFAULT DELAYED DELETE DELETE_DOMAIN_ID DESC DESCRIBE
    DETERMINISTIC DISTINCT DISTINCTROW DIV DOUBLE DO_DOMAIN_IDS DROP DUAL EACH ELSE ELSEIF
    ENCLOSED ESCAPED EXCEPT EXISTS EXIT EXPLAIN FALSE FETCH FLOAT FLOAT4 FLOAT8 FOR FORCE
    FOREIGN FROM FULLTEXT GRANT GROUP HAVING HIGH_PRIORITY HOUR_MICROSECOND HOUR_MINUTE
    HOUR_SECOND IF IGNORE IGNORE_DOMAIN_IDS IN INDEX INFILE INNER INOUT INSENSITIVE INSERT
    INT INT1 INT2 INT3 INT4 INT8 INTEGER INTERSECT INTERVAL INTO IS ITERATE JOIN KEY KEYS
    KILL LEADING LEAVE LEFT LIKE LIMIT LINEAR LINES LOAD LOCALTIME LOCALTIMESTAMP LOCK LONG
    LONGBLOB LONGTEXT LOOP LOW_PRIORITY MASTER_DEMOTE_TO_REPLICA MASTER_DEMOTE_TO_SLAVE
    MASTER_SSL_VERIFY_SERVER_CERT MATCH MAXVALUE MEDIUMBLOB MEDIUMINT MEDIUMTEXT MIDDLEINT
    MINUTE_MICROSECOND MINUTE_SECOND MOD MODIFIES NATURAL NOT NO_WRITE_TO_BINLOG NULL
    NUMERIC OFFSET ON OPTIMIZE OPTIONALLY OR ORDER OUT OUTER OUTFILE OVER PAGE_CHECKSUM
    PARSE_VCOL_EXPR PARTITION PORTION PRECISION PRIMARY PROCEDURE PURGE RANGE READ READS
    READ_WRITE REAL RECURSIVE REFERENCES REF_SYSTEM_ID REGEXP RELEASE RENAME REPEAT REPLACE
    REQUIRE RESIGNAL RESTRICT RETURN RETURNING REVOKE RIGHT RLIKE ROWS ROW_NUMBER SCHEMAS
    SECOND_MICROSECOND SELECT SENSITIVE SEPARATOR SET SHOW SIGNAL SMALLINT SPATIAL SPECIFIC
    SQL SQLEXCEPTION SQLSTATE SQLWARNING SQL_BIG_RESULT SQL_CALC_FOUND_ROWS SQL_SMALL_RESULT
    SSL STARTING STATS_AUTO_RECALC STATS_PERSISTENT STATS_SAMPLE_PAGES STRAIGHT_JOIN TABLE
    TERMINATED THEN TINYBLOB TINYINT TINYTEXT TO TRAILING TRIGGER TRUE UNDO UNION UNIQUE
    UNLOCK UNSIGNED UPDATE USAGE USE USING UTC_DATE UTC_TIME UTC_TIMESTAMP VALUES VARBINARY
    VARCHAR VARCHARACTER VARYING WHEN WHERE WHILE WITH WRITE XOR YEAR_MONTH ZEROFILL
    """.split()  # noqa: SIM905 - a list would take one line for each word
)
_FUNCTIONS: Final = frozenset(
    """
    BIT_AND BIT_OR BIT_XOR CAST COUNT CUME_DIST CURDATE CURTIME DATE_ADD DATE_SUB DENSE_RANK
    EXTRACT FIRST_VALUE GROUP_CONCAT JSON_ARRAYAGG JSON_OBJECTAGG LAG LEAD MAX MEDIAN MID MIN
    NOW NTH_VALUE NTILE PERCENT_RANK PERCENTILE_CONT PERCENTILE_DISC POSITION RANK STD STDDEV
    STDDEV_POP STDDEV_SAMP SUBSTR SUBSTRING SUM TRIM VAR_POP VAR_SAMP VARIANCE
    """.split()  # noqa: SIM905
)
"""These words are functions if a parenthesis follows immediately, and names otherwise."""

_CHARSETS: Final = frozenset(
    """
    ARMSCII8 ASCII BIG5 BINARY CP1250 CP1251 CP1256 CP1257 CP850 CP852 CP866 CP932 DEC8
    EUCJPMS EUCKR GB2312 GBK GEOSTD8 GREEK HEBREW HP8 KEYBCS2 KOI8R KOI8U LATIN1 LATIN2
    LATIN5 LATIN7 MACCE MACROMAN SJIS SWE7 TIS620 UCS2 UJIS UTF16 UTF16LE UTF32 UTF8MB3
    UTF8MB4 UTF8
    """.split()  # noqa: SIM905
)
"""With a leading underscore, these are character set introducers rather than names."""

_LETTER: Final = r"[0-9A-Za-z_$\x80-\ud7ff\ue000-\uffff]"
_TOKEN: Final = re.compile(
    rf"""
      (?P<space>[ \t-\r]+ | (?:\#|--(?=[\x00-\x20\x7f]|\Z))[^\n\0]* | /\*(?!M?!).*?\*/)
    | (?P<executable>/\*M?!(?:[0-9]{{5,6}})?)
    | (?P<hex>[xX]'(?:[0-9A-Fa-f]{{2}})*' | 0x[0-9A-Fa-f]+(?!{_LETTER}))
    | (?P<string>[nN]?'[^'\\]*(?:(?:\\.|'')[^'\\]*)*' | "[^"\\]*(?:(?:\\.|"")[^"\\]*)*")
    | (?P<quoted>`[^`]*(?:``[^`]*)*`)
    | (?P<number>(?>(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?)(?!{_LETTER}|\.))
    | (?P<variable>@@(?:[A-Za-z]+\.)?(?:[A-Za-z_][A-Za-z_0-9]*|`[A-Za-z_0-9]+`))
    | (?P<word>(?![bBxX]'|0b|[0-9]+(?:[eE][-+]?[0-9]|\.)){_LETTER}+)
    | (?P<unclosed>['"`]|/\*)
    | (?P<symbol><=>|<=|>=|<>|!=|:=|&&|\|\||.)
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPES: Final = {
    "0": "\0",
    "b": "\b",
    "n": "\n",
    "r": "\r",
    "t": "\t",
    "Z": "\x1a",
    "%": "\\%",
    "_": "\\_",
}
_SEPARATORS: Final = " \t\r\n(),"
_INTRODUCERS: Final = ("_BINARY", "_UTF8MB4", "_UTF8MB3", "_UTF8", "_LATIN1", "_ASCII")
_MARIADB_VERSION: Final = 101119
_MYSQL_ONLY_VERSIONS: Final = range(50700, 100000)

Kind = Literal["name", "keyword", "string", "hex", "number", "variable", "parameter", "symbol"]


class Token(msgspec.Struct, frozen=True):
    """One token.

    Attributes:
        key: the token's spelling in the grammar. Empty for literals and quoted names.
        value: the name, the unescaped string, the bytes or the digits.
        start, end: the token's position in the statement.
        prefix: a string's character set introducer, or ``0x``.
        is_joined: whether the token joins adjacent strings, which is only valid in expressions.
    """

    kind: Kind
    key: str
    value: Any
    start: int
    end: int
    prefix: str = ""
    is_joined: bool = False


def tokenize(sql: str) -> tuple[str, list[Token]]:
    """Return the statement with executable comment markers removed, and its tokens.

    >>> [token.value for token in tokenize("SELECT 'a' 'b' /*!50000 , 1 */ -- c")[1]]
    ['SELECT', 'ab', ',', '1']

    Raises:
        SqlError: a quoted string or a comment is not closed.
    """
    if "/*!" in sql or "/*M!" in sql:
        sql = "".join(_without_markers(sql))
    tokens: list[Token] = []
    offset = 0
    while match := _TOKEN.match(sql, offset):
        offset = match.end()
        if match.lastgroup == "unclosed":
            raise _unclosed(sql, match.start())
        if match.lastgroup != "space":
            token = _token(match, tokens[-1] if tokens else None)
            offset = token.end
            _append(tokens, token)
    return sql, tokens


def position(sql: str, offset: int) -> str:
    """Format an offset as a line and column, for error messages."""
    line = sql.count("\n", 0, offset) + 1
    column = offset - sql.rfind("\n", 0, offset)
    return f"line {line}, column {column}"


def _unclosed(sql: str, offset: int) -> SqlError:
    return SqlError(
        ER.PARSE_ERROR,
        f"Syntax error at {position(sql, offset)}: a quoted string or comment is not closed",
    )


def _without_markers(sql: str) -> Iterator[str]:
    """Yield the statement in pieces, unwrapping the comments that MariaDB 10.11 executes."""
    offset, is_inside, previous = 0, False, " "
    while match := _TOKEN.match(sql, offset):
        start, offset = match.span()
        if is_inside and sql.startswith("*/", start):
            offset, is_inside = start + 2, False
        elif match.lastgroup == "unclosed" or (is_inside and match[0].startswith("/*")):
            raise _unclosed(sql, start)
        elif match.lastgroup != "executable":
            previous = match[0]
            yield previous
            continue
        elif _is_executed(match[0]):
            is_inside = True
        else:
            offset = sql.find("*/", offset) + 2
            if offset < start + 2 or "/*" in sql[start + 2 : offset]:
                raise _unclosed(sql, start)
        if previous[-1] not in _SEPARATORS and sql[offset : offset + 1] not in _SEPARATORS:
            previous = " "  # a marker separates tokens
            yield previous
    if is_inside:
        raise _unclosed(sql, offset)


def _is_executed(marker: str) -> bool:
    version = int(marker.partition("!")[2] or 0)
    return version <= _MARIADB_VERSION and (
        "M" in marker or version not in _MYSQL_ONLY_VERSIONS
    )


def _token(match: re.Match[str], previous: Token | None) -> Token:
    text, (start, end) = match[0], match.span()
    match match.lastgroup:
        case "word":
            return _word(match, previous)
        case "quoted" if not re.search(r"[\0\ud800-\udfff\U00010000-\U0010ffff]", text):
            return Token("name", "", text[1:-1].replace("``", "`"), start, end)
        case "string":
            prefix = "_UTF8" if text[0] in "nN" else ""
            return Token("string", "", _unescaped(text[bool(prefix) :]), start, end, prefix)
        case "hex":
            prefix = "0x" if text[0] == "0" else ""
            digits = text[2:].rstrip("'")
            data = bytes.fromhex("0" * (len(digits) % 2) + digits)
            return Token("hex", "", data, start, end, prefix)
        case "number":
            return Token("number", "", text, start, end)
        case "variable":
            return Token("variable", "", text[2:].replace("`", "").lower(), start, end)
    return Token("parameter" if text == "?" else "symbol", text, text, start, end)


def _word(match: re.Match[str], previous: Token | None) -> Token:
    text, (start, end) = match[0], match.span()
    key = text.upper() if text.isascii() else ""
    if previous is not None and previous.key == "." and previous.end == start:
        return Token("name", "", text, start, end)
    if key in _FUNCTIONS and match.string.startswith("(", end):
        return Token("keyword", f"{key}(", text, start, end + 1)
    is_reserved = key in _RESERVED or (key.startswith("_") and key[1:] in _CHARSETS)
    return Token("keyword" if is_reserved else "name", key, text, start, end)


def _unescaped(quoted: str) -> str:
    quote = quoted[0]
    return re.sub(
        rf"\\(.)|{quote}{quote}",
        lambda match: _ESCAPES.get(match[1], match[1]) if match[1] else quote,
        quoted[1:-1],
        flags=re.DOTALL,
    )


def _append(tokens: list[Token], token: Token) -> None:
    """Add a token, or merge it with the string or introducer before it."""
    last = tokens[-1] if tokens and token.kind in ("string", "hex") else None
    if last is None or token.prefix == "_UTF8":
        tokens.append(token)
    elif last.kind == token.kind == "string":
        tokens[-1] = msgspec.structs.replace(
            last, value=last.value + token.value, end=token.end, is_joined=True
        )
    elif last.key in _INTRODUCERS:
        tokens[-1] = msgspec.structs.replace(token, start=last.start, prefix=last.key)
    elif last.key in ("DATE", "TIME", "TIMESTAMP"):
        # This is a literal of an unsupported type, not a column with an alias.
        tokens[-1] = Token("symbol", "", last.value, last.start, token.end)
    else:
        tokens.append(token)
