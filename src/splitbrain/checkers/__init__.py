"""Checkers decide whether a history is valid.

They are pure functions with bounded time and memory, and they return *unknown* if they cannot
decide.

``verdict`` defines the result of a checker, ``budget`` its time and memory limits, and ``compose``
combines several checkers into one.  The largest checkers are in ``linearizable``, ``isolation`` and
``transactions``.  ``file_models`` adapts the checkers of workloads to history files.
"""
