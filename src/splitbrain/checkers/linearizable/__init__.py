"""Check linearizability: whether one order of all operations explains every result.

``model`` describes how an object behaves, and ``prepare`` turns events into calls.  These engines
decide the calls of one key:

- ``reference``: any model.  It is slow and simple.
- ``zones``: registers with distinct values.
- ``distinct``: queues, stacks, sets and locks with distinct elements.
- ``jit``: the register family.
- ``wgl``: any model.

``checker`` splits a history by key, chooses the engines and enforces the budget.  ``version_order``
uses the order that a server reports, and ``ongoing`` checks a test while it runs.  ``explain``
describes a violation, and ``witness`` finds an order that fits.  ``synthetic`` generates histories
whose verdict is known by construction.
"""
