"""MariaDB, MySQL, and databases that use their protocol.  Generic SQL code is in ``systems/sql``.

system.py       the system: options, fault model, how to start it, and causes of anomalies
launch.py       the script that a node runs
endpoints.py    the URLs of existing servers
session.py      connections, their errors, and the SQL dialect
replication.py  a primary with replicas, or a Galera cluster
"""

from splitbrain.systems.mysql.system import MySql, MySqlOptions

SYSTEMS = {"mysql": MySql, "mariadb": MySql}
OPTIONS = MySqlOptions.declarations()
