"""Code shared by all SQL databases.

table.py       the statements for one table, and ``Dialect``
variants.py    the options that choose the tables and statements of a run, and a hunt's draws
layout.py      maps keys and key ranges to the tables of a run
upserts.py     the ways to insert or overwrite a row
trial.py       tries a variant on the server before the run
session.py     the interface to a driver, and the ``kv`` and ``txn`` sessions
risks.py       checks that a test cannot stop the replication of an existing server
running.py     running servers: single, replicated or existing
guarantees.py  the fault model, and the anomalies that settings allow
sql_system.py  ``SqlSystem``, the base class for plugins
"""

from splitbrain.systems.sql.variants import SqlOptions

OPTIONS = SqlOptions.declarations()
