"""The allowlist of SQL syntax, and the matcher that rewrites a statement to canonical form.

sqlglot accepts many dialects, so its tree alone does not determine what a statement means in MySQL.
For example, it drops ``AND CHAIN`` from ``ROLLBACK``, reads ``INT8`` as ``TINYINT``, accepts ``IN
(1,,2)``, and groups ``a = b < c`` from the right. A statement therefore has to match this grammar
first. Matching rewrites it into a canonical form, with quoted names, placeholders for literals, and
explicit parentheses around chained comparisons. sqlglot only ever parses that form.

    WORD  'symbol'    a token
    a b   a | b       a sequence; the first alternative that matches
    [a]   {a}         optional; repeated any number of times
    label=a           record the match as a ``Part`` with this label
    ~a   "text"       omit the match from the canonical form; add text to it
    &a   !a           look ahead: a must match; a must not match
    ^                 parenthesize what the rule has matched so far

The terminals, such as ``name`` and ``literal``, are defined in ``_TERMINALS``.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final, TypeAlias

import msgspec

from splitbrain.cluster.frontends.sql.tokens import Token

# -- the grammar -------------------------------------------------------------------------------


GRAMMAR: Final = """
statement: rows=(select | insert | update | delete)
  | create_table=create_table | create_database=create_database
  | drop_table=(DROP TABLE [exists=(IF EXISTS)] table=table {',' table=table} [RESTRICT | CASCADE])
  | drop_database=(DROP (DATABASE | SCHEMA) [exists=(IF EXISTS)] database=name)
  | begin=(BEGIN [WORK] | START TRANSACTION [same_access])
  | end=((commit=COMMIT | ROLLBACK) [WORK] [AND (NO CHAIN | chain=CHAIN)])
  | set_transaction=(SET [scope] TRANSACTION (level [',' access] | access [',' level]))
  | set=(SET setting {',' setting})
  | use=(USE database=name)
  | show=show

select: SELECT [~ALL] (item='*' | item=item) {',' item=item}
  [FROM source [where] [ORDER BY ordered {',' ordered}]] [limit] [lock]
item: name '.' [name '.'] '*' | value=expression [AS alias | !SOUNDS "AS" alias]
alias: ~alias=(name | string) "`alias`"
source: table [AS name | !WINDOW "AS" name] ~index_hints
index_hints: {IGNORE hint} (FORCE hint {(FORCE | IGNORE) hint}
  | {(USE | IGNORE) hint | USE hint_scope '(' ')'})
hint: hint_scope '(' primary {',' primary} ')'
hint_scope: (INDEX | KEY) [FOR (JOIN | (ORDER | GROUP) BY)]
table: name ['.' name]
where: WHERE expression
ordered: expression [ASC | DESC]
limit: LIMIT count [',' count | OFFSET count] | OFFSET count ~(ROW | ROWS)
count: &integer literal | parameter
lock: FOR UPDATE | LOCK IN SHARE MODE

insert: INSERT [IGNORE] [~INTO] "INTO" table
  (['(' name {',' name} ')'] (~(VALUES | VALUE) lists | ~('(' VALUES) lists ~')')
    | SET inserted '=' operand {',' inserted '=' operand})
  [ON DUPLICATE KEY UPDATE assignments]
lists: "VALUES" list {',' list}
inserted: [~(qualifier=name '.')] name
update: UPDATE source SET assignments [where]
delete: DELETE FROM table [where]
assignments: column '=' operand {',' column '=' operand}
operand: "(" expression ")"
list: '(' expression {',' expression} ')'

expression: conjunction {~(OR | '||') "OR" conjunction}
conjunction: negation {~(AND | '&&') "AND" negation}
negation: NOT "(" negation ")" | comparison
comparison: predicate
  {^ comparator "(" predicate ")" | ^ IS [NOT] (NULL | ~UNKNOWN "NULL" | TRUE | FALSE)}
comparator: '=' | '<=>' | '<>' | '!=' | '<' | '<=' | '>' | '>='
predicate: sum [[NOT] (IN list {^ [NOT] IN list} | BETWEEN sum AND sum) | NOT LIKE sum
  | LIKE sum {^ LIKE sum}]
sum: product {('+' | '-') product}
product: unary {('*' | '/' | ~('%' | MOD) "%") unary}
unary: literal | parameter | variable | NULL | TRUE | FALSE | '(' expression ')'
  | '-' unary | ~'+' unary | ~'!' "(NOT" unary ")" | function | ~('{' FN) function ~'}' | column
column: name ['.' name ['.' name]]
function: 'COUNT(' [~ALL] ('*' | expression) ')'
  | ('SUM(' | 'MIN(' | 'MAX(') [~ALL] expression ')'
  | (CONCAT | COALESCE) list
  | ~(IFNULL | NVL) "COALESCE" '(' expression ',' expression ')'
  | ~('SUBSTRING(' | 'SUBSTR(' | 'MID(') "SUBSTRING(" expression
    (',' expression [',' expression] | ~FROM "," expression [~FOR "," expression]) ')'
  | (ABS | LENGTH | CHAR_LENGTH | LOWER | UPPER | ~CHARACTER_LENGTH "CHAR_LENGTH"
    | ~LCASE "LOWER" | ~UCASE "UPPER") '(' expression ')'
  | ~MOD '(' operand ~',' "%" operand ')'
  | ~ISNULL '(' operand "IS NULL" ')'
  | ~VALUES "inserted_value" '(' column ')'
  | ~((DATABASE | SCHEMA) '(' ')') "session_database()"
  | ~((USER | SESSION_USER) '(' ')' | CURRENT_USER ['(' ')']) "session_account()"
  | ~(VERSION '(' ')') "session_version()"
  | ~(CONNECTION_ID '(' ')') "session_id()"

create_table: CREATE TABLE [exists=(IF NOT EXISTS)] table=table
  '(' definition {',' definition} ')' [table_option {[','] table_option}]
definition: PRIMARY KEY [key_name=name] key=('(' key_part {',' key_part} ')')
    {USING (BTREE | HASH) | COMMENT comment=string}
  | column=(column_name=name type {attribute})
key_part: key_column=name [ASC]
type: type=(TINYINT | SMALLINT | MEDIUMINT | INT | INTEGER | BIGINT | INT1 | INT2 | INT4
    | INT8) [length] [SIGNED | unsigned=UNSIGNED]
  | type=(BOOLEAN | BOOL | FLOAT4 | FLOAT8 | REAL | TINYBLOB | MEDIUMBLOB | LONGBLOB)
  | type=DOUBLE [PRECISION] | type=FLOAT [length]
  | type=(BINARY | BLOB) [length] | type=VARBINARY length
  | (type=(VARCHAR | (CHAR | CHARACTER) VARYING) length | type=(CHAR | CHARACTER | TEXT) [length]
    | type=(TINYTEXT | MEDIUMTEXT | LONGTEXT)) [charset_keyword charset=word]
length: '(' length=integer ')'
attribute: null=([NOT] NULL) | primary=([PRIMARY] KEY) | COMMENT comment=string
  | COLLATE collation=word | DEFAULT default=(constant | calculation=calculation | &call call=unary)
call: '(' call ')' | ((ABS | LENGTH | LOWER | LCASE | UPPER | UCASE | CONCAT | COALESCE | IFNULL) '('
  | 'SUBSTRING(' | 'SUBSTR(') argument {(',' | FROM | FOR) argument} ')'
argument: ['-'] integer | string | NULL | !'(' call
calculation: '(' integer {('+' | '-' | '*') integer} ')'
constant: ['-' | ~'+'] &number literal | literal | NULL | TRUE | FALSE | '(' constant ')'
table_option: ENGINE ['='] engine=word | COMMENT ['='] comment=string | encoding
encoding: [DEFAULT]
  (charset_keyword ['='] (charset=(word | BINARY) | inherited=DEFAULT) | COLLATE ['='] collation=word)
charset_keyword: CHARACTER SET | CHARSET
create_database: CREATE (DATABASE | SCHEMA) [exists=(IF NOT EXISTS)] database=name
  {encoding | COMMENT ['='] comment=string}

same_access: access=(READ ONLY) {',' READ ONLY} | access=(READ WRITE) {',' READ WRITE}
access: access=(READ (ONLY | WRITE))
level: ISOLATION LEVEL
  level=(READ (COMMITTED | UNCOMMITTED) | REPEATABLE READ | SERIALIZABLE)
scope: scope=(SESSION | LOCAL)
setting: names=(NAMES charset=(word | DEFAULT) [COLLATE (collation=word | DEFAULT)])
  | names=(charset_keyword charset=(word | DEFAULT))
  | assignment=(([scope] target=name | target=variable) ('=' | ':=')
    (default=DEFAULT | word=(ON | name) &(',' | end) | value=expression))

show: SHOW (databases=(DATABASES | SCHEMAS) [filter]
    | [full=FULL] tables=TABLES [(FROM | IN) database=name] [filter]
    | COLUMNS (FROM | IN) table=table [(FROM | IN) database=name] [filter]
    | [global=GLOBAL | SESSION] (variables=VARIABLES | status=STATUS) [filter]
    | warnings=(WARNINGS | ERRORS))
  | (DESCRIBE | DESC | EXPLAIN) table=table
filter: LIKE like=string | WHERE where=expression
"""


# -- matching ----------------------------------------------------------------------------------


class Part(msgspec.Struct, frozen=True):
    """A labeled part of a statement.

    Attributes:
        canonical: the canonical form, in which ``:v3`` stands for the token at index 3.
        parts: the labeled parts nested inside this one.
    """

    label: str
    tokens: Sequence[Token]
    canonical: str
    parts: Sequence[Part]

    def all(self, label: str) -> list[Part]:
        return [part for part in self.parts if part.label == label]

    def get(self, label: str) -> Part | None:
        """Return the last part with this label."""
        return next((part for part in reversed(self.parts) if part.label == label), None)

    def text(self, label: str) -> str:
        """Return the text of the last part with this label, or an empty string."""
        part = self.get(label)
        return " ".join(token.value for token in part.tokens) if part else ""


class Mismatch(Exception):
    """The grammar does not allow the token with this index."""

    def __init__(self, index: int) -> None:
        super().__init__(index)
        self.index = index


class _State:
    def __init__(self, tokens: Sequence[Token]) -> None:
        self.tokens = tokens
        self.output: list[str] = []
        self.parts: list[Part] = []
        self.furthest = 0


_Matcher: TypeAlias = Callable[[_State, int], int]
"""Returns the index after the match, or -1 on failure, leaving the output unchanged."""


def match(tokens: Sequence[Token]) -> Part:
    """Match a statement, and return it as a part labeled with its kind.

    Raises:
        Mismatch: the grammar does not allow the statement.
    """
    state = _State(tokens)
    if _RULES["statement"](state, 0) != len(tokens):
        raise Mismatch(state.furthest)
    return state.parts[0]


def _terminal(accepts: Callable[[Token], bool]) -> _Matcher:
    def matcher(state: _State, index: int) -> int:
        if index == len(state.tokens) or not accepts(token := state.tokens[index]):
            return -1
        if token.kind == "name":
            state.output.append("`{}`".format(token.value.replace("`", "``")))
        else:
            state.output.append(f":v{index}")
        state.furthest = max(state.furthest, index + 1)
        return index + 1

    return matcher


def _keyword(key: str) -> _Matcher:
    def matcher(state: _State, index: int) -> int:
        if index == len(state.tokens) or state.tokens[index].key != key:
            return -1
        state.output.append(key)
        state.furthest = max(state.furthest, index + 1)
        return index + 1

    return matcher


def _sequence(matchers: Sequence[_Matcher]) -> _Matcher:
    def matcher(state: _State, index: int) -> int:
        output_size, part_count = len(state.output), len(state.parts)
        for step in matchers:
            index = step(state, index)
            if index < 0:
                del state.output[output_size:], state.parts[part_count:]
                break
        return index

    return matchers[0] if len(matchers) == 1 else matcher


def _choice(matchers: Sequence[_Matcher]) -> _Matcher:
    def matcher(state: _State, index: int) -> int:
        for alternative in matchers:
            if (end := alternative(state, index)) >= 0:
                return end
        return -1

    return matchers[0] if len(matchers) == 1 else matcher


def _repeated(inner: _Matcher) -> _Matcher:
    def matcher(state: _State, index: int) -> int:
        while (end := inner(state, index)) >= 0:
            index = end
        return index

    return matcher


def _prefixed(operator: str, inner: _Matcher) -> _Matcher:
    """Build the matcher for ``~inner``, ``&inner`` or ``!inner``."""

    def matcher(state: _State, index: int) -> int:
        output_size = len(state.output)
        end = inner(state, index)
        del state.output[output_size:]
        if operator == "~":
            return end
        return index if (end >= 0) == (operator == "&") else -1

    return matcher


def _labeled(label: str, inner: _Matcher) -> _Matcher:
    def matcher(state: _State, index: int) -> int:
        output_size, part_count = len(state.output), len(state.parts)
        end = inner(state, index)
        if end >= 0:
            canonical = " ".join(state.output[output_size:])
            part = Part(label, state.tokens[index:end], canonical, state.parts[part_count:])
            state.parts[part_count:] = [part]
        return end

    return matcher


def _added(text: str) -> _Matcher:
    def matcher(state: _State, index: int) -> int:
        state.output.append(text)
        return index

    return matcher


def _parenthesize(state: _State, index: int) -> int:
    """Add a closing parenthesis. ``_rule`` adds the opening one once the rule has matched."""
    state.output.append(_CLOSE)
    return index


def _rule(body: _Matcher) -> _Matcher:
    """Wrap a rule that uses ``^``."""

    def matcher(state: _State, index: int) -> int:
        start = len(state.output)
        end = body(state, index)
        if count := state.output[start:].count(_CLOSE):
            closed = [")" if text == _CLOSE else text for text in state.output[start:]]
            state.output[start:] = ["(" * count, *closed]
        return end

    return matcher


def _read_choice(words: deque[str]) -> _Matcher:
    """Read alternatives up to a closing bracket, which is also consumed."""
    alternatives: list[list[_Matcher]] = [[]]
    while words and (word := words.popleft()) not in (")", "]", "}"):
        if word == "|":
            alternatives.append([])
        else:
            alternatives[-1].append(_read_element(word, words))
    return _choice([_sequence(steps) for steps in alternatives])


def _read_element(word: str, words: deque[str]) -> _Matcher:
    if word in "([{":
        inner = _read_choice(words)
        if word == "[":
            return _choice([inner, _sequence(())])
        return _repeated(inner) if word == "{" else inner
    if word in "~&!":
        return _prefixed(word, _read_element(words.popleft(), words))
    if word.endswith("="):
        return _labeled(word[:-1], _read_element(words.popleft(), words))
    if word[0] == '"':
        return _added(word[1:-1])
    if word[0] == "'" or word.isupper():
        return _keyword(word.strip("'"))
    return _TERMINALS.get(word) or (lambda state, index: _RULES[word](state, index))


def _read_rule(text: str) -> _Matcher:
    body = _read_choice(deque(re.findall(r"""'[^']+'|"[^"]+"|\w+=?|\S""", text)))
    return _rule(body) if "^" in text else body


def _is_plain_string(token: Token) -> bool:
    return token.kind == "string" and not token.prefix and not token.is_joined


_CLOSE: Final = "^"
_TERMINALS: Final[Mapping[str, _Matcher]] = {
    "name": _terminal(lambda token: token.kind == "name"),
    "primary": _terminal(
        lambda token: token.kind in ("name", "keyword") and token.value.lower() == "primary"
    ),
    "string": _terminal(_is_plain_string),
    "word": _terminal(lambda token: token.kind == "name" or _is_plain_string(token)),
    "number": _terminal(lambda token: token.kind == "number"),
    "integer": _terminal(
        lambda token: token.kind == "number" and token.value.isdigit() and len(token.value) < 21
    ),
    "literal": _terminal(lambda token: token.kind in ("number", "string", "hex")),
    "parameter": _terminal(lambda token: token.kind == "parameter"),
    "variable": _terminal(lambda token: token.kind == "variable"),
    "end": lambda state, index: index if index == len(state.tokens) else -1,
    "^": _parenthesize,
}
_RULES: Final[Mapping[str, _Matcher]] = {
    name: _read_rule(text) for name, text in re.findall(r"(?m)^(\w+):(.*(?:\n .*)*)", GRAMMAR)
}
