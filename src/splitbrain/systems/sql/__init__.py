"""Code shared by all SQL databases.

table.py       the statements for the test's table, and ``Dialect``
session.py     the interface to a driver, and the ``kv`` and ``txn`` sessions
running.py     running servers: single, replicated or existing
guarantees.py  the fault model, and the anomalies that settings allow
sql_system.py  ``SqlSystem``, the base class for plugins
"""
