"""An exact subset of MongoDB's query language, evaluated on documents in memory.

Each part is compiled into a function before any document is read.  Syntax that is not on an allowlist
raises ``Unsupported`` during compilation, and so does an operand during evaluation if its result is not
known to equal MongoDB's.

errors.py       errors and their codes
values.py       BSON's types and their order
arithmetic.py   arithmetic with MongoDB's result types
paths.py        dotted paths, and sorting by them
patterns.py     regular expressions
functions.py    expression operators that take evaluated arguments
expressions.py  aggregation expressions
queries.py      query filters
modifiers.py    update operators, applied to one value
updates.py      updates, replacements and upserts
projections.py  projections of ``find`` and ``$project``
pipelines.py    aggregation stages
"""
