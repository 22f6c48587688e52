"""PostgreSQL, and databases with its protocol: servers that the test starts, or existing ones.

To add another database you may copy this package:

    system.py      the system: fault model, options, how to start it
    launch.py      what a node runs: creates a database, and becomes its server
    endpoints.py   the addresses of servers that run already
    replicated.py  the same for a primary and its standbys
    members.py     watches those servers, and has them follow the primary
    failover.py    which server is the primary
    session.py     connections, and the SQL dialect (the rest: systems/sql)
    outcome.py     which errors mean that a statement has certainly failed
"""

from splitbrain.systems.postgres.system import OPTIONS, Postgres

SYSTEMS = {"postgres": Postgres}
