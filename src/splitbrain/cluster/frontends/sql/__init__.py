"""The supported subset of SQL: every statement gives MariaDB's result or is rejected.

errors.py       MySQL's errors
tokens.py       the tokens of a statement and the values of its literals; pure
matching.py     the allowlist of syntax, and its matcher; pure
syntax.py       parses a statement, and checks sqlglot's tree against an allowlist; pure
values.py       SQL types, and conversions between them; pure
columns.py      the values that a column accepts; pure
arithmetic.py   numeric operators; pure
strings.py      string functions, collations and LIKE; pure
comparisons.py  comparisons and three-valued logic; pure
scope.py        the columns, constants and variables that an expression can use; pure
expressions.py  compiles a tree into a typed function of a row; pure
conditions.py   reads and locks the rows that meet a WHERE clause
queries.py      SELECT
statements.py   INSERT, UPDATE and DELETE
schema.py       CREATE, DROP, SHOW and DESCRIBE
variables.py    the allowlist of session variables and their values; pure
sessions.py     one session and its transactions
"""
