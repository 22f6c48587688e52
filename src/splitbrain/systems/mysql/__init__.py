"""Tests MariaDB, MySQL and protocol-compatible databases. Generic SQL code is in ``systems/sql``.

system.py       the system, its options and fault model, and explanations of anomalies
launch.py       the script that a node runs
variables.py    matches a server's flags with the variables that it reports
endpoints.py    the URLs of existing servers
session.py      connections, error classification and the SQL dialect
replication.py  a primary with replicas, or a Galera cluster
oracle/         starts Oracle's MySQL server instead of MariaDB
"""

from splitbrain.systems.mysql.oracle.system import OracleMySqlSystem
from splitbrain.systems.mysql.system import MySqlSystem

SYSTEMS = {"mysql": MySqlSystem, "mariadb": MySqlSystem, "oracle-mysql": OracleMySqlSystem}
