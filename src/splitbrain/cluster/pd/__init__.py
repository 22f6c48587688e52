"""The placement driver (PD), which allocates timestamps and ids, and tracks and balances regions.

``node`` handles requests, using ``group`` for the replicated log and ``oracle`` for timestamps. All
other modules are pure.
"""
