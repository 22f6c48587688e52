"""Sweeps of a project's existing tests. The body of each test is an action.

The tests run in a second process (``runner``), which can reach only the sweep's ``servers``. That
process imports only ``messages`` and ``callers``, which use nothing but the standard library.
"""
