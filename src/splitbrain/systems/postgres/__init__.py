"""Tests PostgreSQL and protocol-compatible databases. Generic SQL code is in ``systems/sql``.

system.py      the system, its options and fault model, and explanations of anomalies
launch.py      the script that a node runs
archive.py     packs that script for the node
session.py     connections, error classification and the SQL dialect
replicated.py  executes the orders of ``systems/failover`` on a primary and its standbys
"""

from splitbrain.systems.postgres.system import PostgresSystem

SYSTEMS = {"postgres": PostgresSystem}
