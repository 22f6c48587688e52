"""What all SQL databases have in common.

table.py       the statements on the test's table, and the dialects
session.py     the interface to a driver, and the vocabularies ``kv`` and ``txn``
running.py     servers under test: single, replicated or existing
guarantees.py  their fault model, and the anomalies that their settings allow
own.py         the base class for a user's database
"""
