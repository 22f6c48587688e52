"""Checks a long history in independent parts, in memory that does not grow with its length.

``parts`` has the method, and ``keys`` and ``rounds`` define the parts of registers and transactions.
``sampler`` keeps what the other checkers and the report need. docs/guides/long-runs.md explains why
the verdict is that of the whole history.
"""
