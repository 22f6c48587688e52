"""The supported subset of SQL: every statement gives MariaDB's result or is rejected.

tokens.py       the tokens of a statement and the values of its literals; pure
grammar.py      the allowlist of syntax
matching.py     matches tokens against the grammar; pure
syntax.py       parses a statement, and checks sqlglot's tree against an allowlist; pure
values.py       SQL types, and conversions between them; pure
arithmetic.py   numeric operators; pure
strings.py      string functions, collations and LIKE; pure
comparisons.py  comparisons and three-valued logic; pure
scope.py        the columns, constants and variables that an expression can use; pure
expressions.py  compiles a tree into a typed function of a row; pure
conditions.py   derives the keys to read from a WHERE clause; pure
rows.py         reads and locks the rows that meet a condition
queries.py      SELECT
statements.py   INSERT, UPDATE and DELETE
definitions.py  the columns and options of CREATE TABLE; pure
schema.py       CREATE and DROP
show.py         SHOW and DESCRIBE
variables.py    the allowlist of session variables and their values; pure
sessions.py     one session and its transactions
"""
