"""Code shared by all SQL databases.

table.py       the statements for one table, and ``Dialect``
variants.py    the options that choose the tables and statements of a run, and a hunt's draws
layout.py      maps keys and key ranges to the tables of a run
upserts.py     the ways to insert or overwrite a row
trial.py       tries a variant on the server before the run
session.py     the interface to a driver, and the ``kv`` and ``txn`` sessions
risks.py       checks that a test cannot stop the replication of an existing server
database.py    ``SqlDatabase``, the description of a SQL database
deployment.py  ``SqlDeployment``, which creates the tables and opens the sessions of a run
dbapi.py       the connection that wraps a PEP 249 driver
"""

from splitbrain.systems.sql.options import SqlOptions

OPTIONS = SqlOptions.declarations()
