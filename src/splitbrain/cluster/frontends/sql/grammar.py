"""The allowlist of SQL syntax.

sqlglot reads many dialects, so its tree is not enough to decide what a statement means in MySQL.  It
drops ``AND CHAIN`` from ``ROLLBACK``, reads ``INT8`` as ``TINYINT``, accepts ``IN (1,,2)``, and groups
``a = b < c`` from the right.  A statement therefore has to match this grammar first.  Matching rewrites
it into a canonical form, with quoted names, placeholders for literals, and explicit parentheses around
chained comparisons.  sqlglot builds trees from that form only.

    WORD  'symbol'    a token
    a b   a | b       a sequence; the first alternative that matches
    [a]   {a}         optional; repeated any number of times
    label=a           record the match as a ``Part`` with this label
    ~a   "text"       omit the match from the canonical form; add text to it
    &a   !a           look ahead: a must match, or must not match
    ^                 parenthesize what the rule has matched so far

The terminals, such as ``name`` and ``literal``, are defined in ``matching``.
"""

from __future__ import annotations

from typing import Final

GRAMMAR: Final = """
statement: rows=(select | insert | update | delete)
  | create_table=create_table | create_database=create_database
  | drop_table=(DROP TABLE [exists=(IF EXISTS)] table=table {',' table=table} [RESTRICT | CASCADE])
  | drop_database=(DROP (DATABASE | SCHEMA) [exists=(IF EXISTS)] database=name)
  | begin=(BEGIN [WORK] | START TRANSACTION [access])
  | end=((commit=COMMIT | ROLLBACK) [WORK] [AND (NO CHAIN | chain=CHAIN)])
  | set_transaction=(SET [scope] TRANSACTION (level [',' access] | access [',' level]))
  | set=(SET setting {',' setting})
  | use=(USE database=name)
  | show=show

select: SELECT [~ALL] (item='*' | item=item) {',' item=item}
  [FROM source [where] [ORDER BY ordered {',' ordered}]] [limit] [lock]
item: name '.' [name '.'] '*' | value=expression [AS alias | !SOUNDS "AS" alias]
alias: ~alias=(name | string) "`alias`"
source: table [AS name | !WINDOW "AS" name] [~((USE | FORCE) (INDEX | KEY) '(' PRIMARY ')')]
table: name ['.' name]
where: WHERE expression
ordered: expression [ASC | DESC]
limit: LIMIT count [',' count | OFFSET count]
count: &integer literal | parameter
lock: FOR UPDATE | LOCK IN SHARE MODE

insert: INSERT [IGNORE] [~INTO] "INTO" table
  (['(' name {',' name} ')'] ~(VALUES | VALUE) "VALUES" list {',' list}
    | SET name '=' operand {',' name '=' operand})
  [ON DUPLICATE KEY UPDATE assignments]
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
predicate: sum [[NOT] (IN list | BETWEEN sum AND sum | LIKE sum)]
sum: product {('+' | '-') product}
product: unary {('*' | '/' | ~('%' | MOD) "%") unary}
unary: literal | parameter | variable | NULL | TRUE | FALSE | '(' expression ')'
  | '-' unary | ~'+' unary | ~'!' "(NOT" unary ")" | function | column
column: name ['.' name ['.' name]]
function: 'COUNT(' ('*' | [~ALL] expression) ')'
  | ('SUM(' | 'MIN(' | 'MAX(') [~ALL] expression ')'
  | (CONCAT | COALESCE) list
  | ~(IFNULL | NVL) "COALESCE" '(' expression ',' expression ')'
  | ~('SUBSTRING(' | 'SUBSTR(') "SUBSTRING(" expression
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
definition: PRIMARY KEY key=('(' key_part {',' key_part} ')') [USING BTREE]
  | column=(column_name=name type {attribute})
key_part: key_column=name [ASC]
type: type=(TINYINT | SMALLINT | MEDIUMINT | INT | INTEGER | BIGINT | INT1 | INT2 | INT4
    | INT8) [length] [SIGNED | unsigned=UNSIGNED]
  | type=(BOOLEAN | BOOL | FLOAT | FLOAT4 | FLOAT8 | REAL | TINYBLOB | MEDIUMBLOB | LONGBLOB)
  | type=DOUBLE [PRECISION]
  | type=(BINARY | BLOB) [length] | type=VARBINARY length
  | (type=(VARCHAR | (CHAR | CHARACTER) VARYING) length | type=(CHAR | CHARACTER | TEXT) [length]
    | type=(TINYTEXT | MEDIUMTEXT | LONGTEXT)) [charset_keyword charset=word]
length: '(' length=integer ')'
attribute: null=([NOT] NULL) | primary=(PRIMARY KEY) | COMMENT comment=string
  | COLLATE collation=word | DEFAULT default=(constant | '(' constant ')')
constant: ['-' | ~'+'] &number literal | literal | NULL | TRUE | FALSE
table_option: ENGINE ['='] engine=word | COMMENT ['='] comment=string | encoding
encoding: [DEFAULT] (charset_keyword ['='] charset=word | COLLATE ['='] collation=word)
charset_keyword: CHARACTER SET | CHARSET
create_database: CREATE (DATABASE | SCHEMA) [exists=(IF NOT EXISTS)] database=name {encoding}

access: access=(READ (ONLY | WRITE))
level: ISOLATION LEVEL
  level=(READ (COMMITTED | UNCOMMITTED) | REPEATABLE READ | SERIALIZABLE)
scope: scope=(SESSION | LOCAL)
setting: names=(NAMES charset=(word | DEFAULT) [COLLATE collation=word])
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
