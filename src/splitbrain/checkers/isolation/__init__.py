"""Checks the isolation level of transactions over lists or registers, from what clients observed.

``checker`` is the entry point. ``appends`` and ``registers`` parse a history and report the
anomalies that individual reads reveal. Both produce a ``graph`` of dependencies between
transactions, which ``components`` and ``cycles`` search for cycles. ``levels`` defines what each
isolation level forbids, ``decision`` determines which levels hold, and ``explain`` describes the
anomalies.

Reads of a list reveal the order of its versions. If the last appends were never read, ``unread``
searches for their order. ``views`` decides the levels that forbid only some cycles of a given kind.

Reads of a register do not reveal the version order, so the ``registers_...`` modules search for an
order under which the history satisfies a level.
"""
