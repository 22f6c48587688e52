"""An exact subset of the MongoDB query language, evaluated on in-memory documents.

Each query, update or pipeline is compiled into a function before any document is read. Syntax that
is not on an allowlist raises ``Unsupported`` at compile time. An operand raises it during
evaluation if the result is not known to match MongoDB's.

errors.py       errors and their codes
values.py       BSON types, their sort order, and dotted paths
arithmetic.py   arithmetic with MongoDB's result types
functions.py    expression operators that take evaluated arguments, and regular expressions
expressions.py  aggregation expressions
queries.py      query filters
updates.py      update operators, replacements and upserts
pipelines.py    aggregation stages and projections
"""
