"""Finds Oracle's ``mysqld``, and builds the command that a node runs."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from typing import Final

from splitbrain import Installation, Program, TestSpec
from splitbrain.env.launchers import SHELL_TRAP
from splitbrain.systems.mysql.launch import USER

_SERVE: Final = f"""\
{SHELL_TRAP}
set -e
cd "$1"
shift
server=$SPLITBRAIN_SERVER_PROGRAM
if [ -z "$server" ]; then
    directories=$PATH:/usr/local/sbin:/usr/sbin
    IFS=:
    for directory in $directories; do
        if [ -x "$directory/mysqld" ] && [ ! -e "$directory/mariadbd" ]; then
            server=$directory/mysqld
            break
        fi
    done
    unset IFS
fi
if [ -z "$server" ] || [ -e "${{server%/*}}/mariadbd" ]; then
    echo "Oracle's mysqld was not found. Select it with --option binaries=DIRECTORY"
    exit 1
fi
# The server looks for its plugins relative to the path by which it was started.
server=$(readlink -f "$server")
mkdir -p tmp
# The socket path is relative to the data directory, because an absolute path may be too long.
common="--no-defaults --user=$(id -un) --socket=server.sock --pid-file=server.pid --loose-mysqlx=OFF
    --skip-name-resolve --secure-file-priv=NULL --auto-generate-certs=OFF
    --loose-sha256-password-auto-generate-rsa-keys=OFF --loose-innodb-redo-log-capacity=32M"
export TMPDIR="$PWD/tmp"
if [ ! -d database ]; then
    # A failed initialization starts over, so nothing needs to be synced until the end.
    # Without auto.cnf, each server generates its own UUID.
    script='[ ! -e new ] || mv new "$(mktemp -d tmp/interrupted.XXXXXX)"
        echo "ALTER USER root@localhost ACCOUNT LOCK;" >tmp/lock.sql
        "$0" "$@" --initialize-insecure --datadir="$PWD/new" --init-file="$PWD/tmp/lock.sql" \\
            --skip-log-bin --performance-schema=OFF --innodb-doublewrite=OFF \\
            --innodb-flush-method=nosync --innodb-flush-log-at-trx-commit=0 >new.log 2>&1 ||
            {{ cat new.log; exit 1; }}
        rm new/auto.cnf'
    if [ -n "$SPLITBRAIN_CACHED_INIT" ]; then
        export SPLITBRAIN_CACHE_KEY="$("$server" --no-defaults --version)"
        sh -c "$SPLITBRAIN_CACHED_INIT" init new "$server" -- sh -c "$script" "$server" $common
    else
        sh -c "$script" "$server" $common
    fi
    find new -exec sync {{}} +
    mv new database
    sync .
fi
# The cached data has no password. This runs at every start, because the first may have been killed.
(umask 077 && cat >tmp/user.sql) <<EOF
SET sql_log_bin = 0;
SET @super_read_only = @@super_read_only;
SET GLOBAL super_read_only = OFF;
CREATE USER IF NOT EXISTS {USER}@'%' IDENTIFIED BY '$SPLITBRAIN_PASSWORD';
GRANT ALL ON *.* TO {USER}@'%';
SET GLOBAL super_read_only = @super_read_only;
EOF
unset SPLITBRAIN_PASSWORD
exec "$server" $common --datadir="$PWD/database" --init-file="$PWD/tmp/user.sql" "$@"
"""


def find_server(spec: TestSpec) -> str | None:
    """Return the path of Oracle's server on this machine. MariaDB also installs a ``mysqld``."""
    installation = Installation(spec)
    for directory in (installation.directory or installation.search_path).split(os.pathsep):
        server = shutil.which("mysqld", path=directory)
        if server and not os.path.exists(os.path.join(directory, "mariadbd")):
            return server
    return None


def server_program(directory: str, password: str, settings: Sequence[str]) -> Program:
    """Return a program that creates a database on the first start, and then runs the server."""
    return Program(
        name="mysql",
        argv=("sh", "-c", _SERVE, "mysql", directory, *settings),
        environment={"SPLITBRAIN_PASSWORD": password},
    )
