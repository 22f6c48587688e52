"""PgBouncer in front of the bundled PostgreSQL. See docs/reference/stacks.md."""

import os

import splitbrain as sb

CONFIG = """
[databases]
* = host={db.host} port={db.port}

[pgbouncer]
listen_addr = {host}
listen_port = {port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = {config}/users.txt
ignore_startup_parameters = options
default_pool_size = 50
server_login_retry = 0.2
"""

POOL = sb.Service(
    command="pgbouncer {config}/pgbouncer.ini" + ("" if os.getuid() else " -u nobody"),
    files={"pgbouncer.ini": CONFIG, "users.txt": '"{db.user}" "{db.password}"\n'},
    proxy_for="db",
)
SYSTEMS = {"pgbouncer": sb.Stack({"db": sb.Service("postgres"), "pool": POOL})}
