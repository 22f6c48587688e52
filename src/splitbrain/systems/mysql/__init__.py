"""MariaDB, MySQL and what speaks their protocol: servers of the test's own, or some that run already.

What they have in common with other databases is in ``systems/sql``.

    system.py      what splitbrain asks of any system: which faults, which nodes, how to start
    launch.py      what a node runs: makes a database in its directory, and becomes its server
    endpoints.py   the addresses of servers that run already
    session.py     connections, and the SQL dialect
    outcome.py     which errors mean that a statement has certainly failed
    replicas.py    a primary with replicas
    galera.py      a cluster of Galera
    causes.py      which setting lets an anomaly happen
"""

from splitbrain.systems.mysql.system import OPTIONS, MySql

SYSTEMS = {"mysql": MySql, "mariadb": MySql}
