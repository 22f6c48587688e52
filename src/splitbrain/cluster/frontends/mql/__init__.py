"""An exact subset of MongoDB's query language, evaluated on documents in memory.

Each part is compiled into a function before any document is read.  Syntax that is not on an allowlist
raises ``Unsupported`` during compilation, and so does an operand during evaluation if its result is not
known to equal MongoDB's.

errors.py       errors and their codes
values.py       BSON's types, their order, and dotted paths
arithmetic.py   arithmetic with MongoDB's result types
functions.py    expression operators that take evaluated arguments, and regular expressions
expressions.py  aggregation expressions
queries.py      query filters
updates.py      update operators, replacements and upserts
pipelines.py    aggregation stages, and projections
"""
