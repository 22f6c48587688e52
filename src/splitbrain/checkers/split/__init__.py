"""Checks a long history in independent parts, in memory that does not grow with its length.

``parts`` has the method. ``keys``, ``rounds`` and ``objects`` define the parts of registers, of
transactions and of other data.
``sampler`` keeps what the other checkers and the report need. ``parts`` and ``rounds`` explain why
the verdict is that of the whole history.
"""
