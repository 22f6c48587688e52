"""Reads the application's state, and compares what attempts have done to it.

``servers`` and ``files`` turn all data into tables, and ``reading`` finds the ``changes`` of one
attempt. ``variation`` learns what differs even without faults, ``differences`` compares the rest,
and ``leads`` groups the results. Only the first three do I/O.
"""
