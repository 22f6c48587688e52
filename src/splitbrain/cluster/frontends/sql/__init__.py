"""The supported subset of SQL. Every statement either matches MariaDB's result or is rejected.

errors.py       MySQL errors
tokens.py       the tokenizer and literal values (no I/O)
matching.py     the grammar of allowed syntax, and its matcher (no I/O)
syntax.py       parses a statement and checks sqlglot's tree against an allowlist (no I/O)
values.py       SQL types and conversions (no I/O)
columns.py      the values that a column accepts (no I/O)
arithmetic.py   numeric operators (no I/O)
strings.py      string functions, collations and LIKE (no I/O)
comparisons.py  comparisons and three-valued logic (no I/O)
scope.py        the columns, constants and variables that an expression can use (no I/O)
expressions.py  compiles a syntax tree into a typed function of a row (no I/O)
conditions.py   reads and locks the rows that match a WHERE clause
queries.py      SELECT
statements.py   INSERT, UPDATE and DELETE
schema.py       CREATE, DROP, SHOW and DESCRIBE
variables.py    the allowlist of session variables and their values (no I/O)
sessions.py     a session and its transactions
"""
