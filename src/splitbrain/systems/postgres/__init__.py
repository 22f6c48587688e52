"""PostgreSQL, and databases that use its protocol.  Generic SQL code is in ``systems/sql``.

system.py      the system: options, fault model, how to start it, and causes of anomalies
launch.py      the script that a node runs
session.py     connections, their errors, and the SQL dialect
failover.py    decides which server is the primary
replicated.py  monitors a primary and its standbys, and carries out those decisions
"""

from splitbrain.systems.postgres.system import Postgres, PostgresOptions

SYSTEMS = {"postgres": Postgres}
OPTIONS = PostgresOptions.declarations()
