"""Isolation levels, judged by what clients observed: transactions over lists or registers.

``appends`` and ``registers`` read a history and report anomalies of single reads.  Both lead to the
same ``graph`` of dependencies between transactions, which ``components`` and ``cycles``
search.  ``levels`` says what each isolation level forbids, and ``judge`` decides which levels hold.
``explain`` describes anomalies in words, and ``checker`` is the entry point.

Reads of a list show the order of its versions.  Where nobody read the last ones, ``unread`` searches
for their order; ``views`` decides the levels that forbid only some cycles of a kind.

Reads of a register do not show that order.  The ``registers_...`` modules search for a version order
under which the history has a level.
"""
