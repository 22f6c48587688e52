"""The script that a node runs. It creates a database on the first start, and then execs the server.

Neither MariaDB nor rsync, which copies its data between nodes, runs as root. If started as root,
the script switches to ``nobody``. It mounts the node's directory at /mnt, because ``nobody`` may
not be allowed to enter the parent directories.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final

from splitbrain.env.launchers import SHELL_TRAP

USER: Final = "splitbrain"

JOIN: Final = "join"

_ENTER: Final = f"""\
{SHELL_TRAP}
set -e
directory=$1
shift
if [ "$(id -u)" = 0 ]; then
    chown nobody "$directory"
    if unshare --mount true 2>/dev/null; then # fails in containers, which need no mount
        exec unshare --mount sh -ec 'mount --bind "$0" /mnt; cd /mnt; exec "$@"' "$directory" "$@"
    fi
fi
cd "$directory"
exec "$@"
"""
"""The script's arguments are a directory, and the command to run in it."""

_LOG_SIZE: Final = "--innodb-log-file-size=16M"
"""The default of 96M is slow to write for each node."""

_PREPARE: Final = f"""\
{SHELL_TRAP}
set -e
first=$1
shift
user=$(id -un) as_user=
if [ "$(id -u)" = 0 ]; then
    user=nobody as_user="setpriv --reuid=$(id -u nobody) --regid=$(id -g nobody) --clear-groups"
fi
PATH=$PATH:/usr/local/sbin:/usr/sbin
install=$(command -v mariadb-install-db) || install=mariadb-install-db
if selected=${{SPLITBRAIN_SERVER_PROGRAM%/*}} && [ -n "$selected" ]; then
    # Use only the selected version. The shell would skip a directory that it may not enter.
    $as_user test -x "$selected/mariadbd" || {{
        echo "the user $user cannot run $selected/mariadbd. Make it readable by all users"
        exit 1
    }}
    for directory in ../scripts ../bin .; do
        install=$selected/$directory/mariadb-install-db
        if [ -x "$install" ]; then break; fi
    done
fi
$as_user mkdir -p tmp
export TMPDIR="$PWD/tmp" # private, because a server deletes other servers' temporary files
if [ ! -d database ] && [ "$first" != {JOIN} ]; then
    script='[ ! -e new ] || mv new "$(mktemp -d tmp/interrupted.XXXXXX)"
        "$0" --no-defaults --datadir="$PWD/new" --skip-test-db --skip-name-resolve {_LOG_SIZE} \\
            >new.log 2>&1 || {{ cat new.log; exit 1; }}'
    if [ -n "$SPLITBRAIN_CACHED_INIT" ]; then
        export SPLITBRAIN_CACHE_KEY="$(mariadbd --no-defaults --version)"
        sh -c "$SPLITBRAIN_CACHED_INIT" init new "$install" "$(command -v mariadbd)" -- \\
            sh -c "$script" "$install"
    else
        $as_user sh -c "$script" "$install"
    fi
fi
exec $as_user "$@"
"""
"""Initializes ``new`` if there is no database, and then runs a command as the server's user."""

_SERVE: Final = f"""\
{SHELL_TRAP}
set -e
user=$1
first=$2
log=$3
shift 3
# rsync resolves each address, which takes ten seconds if DNS is unreachable.
export RES_OPTIONS="timeout:1 attempts:1"
# The socket path is relative to the data directory, because an absolute path may be too long.
set -- --no-defaults --datadir="$PWD/database" --socket=server.sock --skip-name-resolve $log "$@"
if [ -s database/grastate.dat ]; then
    # After a kill, the node's Galera position must be recovered from the database.
    mariadbd "$@" --wsrep-recover 2>recover.log || {{
        trap - EXIT
        cat recover.log
        exit 1
    }}
    position=$(sed -n 's/.*Recovered position: *//p' recover.log)
    set -- "$@" --wsrep-start-position="$position"
elif [ "$first" = join ]; then
    mkdir -p database
elif [ ! -d database ]; then
    echo "$user" | mariadbd --no-defaults --datadir="$PWD/new" $log --bootstrap >new.log 2>&1 || {{
        cat new.log
        exit 1
    }}
    mv new database
    sync -f database # otherwise the first restart would be slow
    # The disk that simulates power loss can only sync individual files.
    if [ "$SPLITBRAIN_POWER" = 1 ]; then find . -exec sync {{}} +; fi
    set -- "$@" $first
fi
exec mariadbd "$@"
"""


def command(
    directory: str,
    password: str,
    settings: Sequence[str],
    *,
    first: str = "",
) -> tuple[str, ...]:
    """Return the command that a node runs.

    Args:
        directory: the node's data directory.
        password: the password of ``USER``. The command contains only its hash.
        settings: the server's command-line options.
        first: an extra option for the first start, or ``JOIN`` to get the data from the cluster
            that the node joins.
    """
    digest = hashlib.sha1(password.encode()).digest()  # noqa: S324  # required by the protocol
    password_hash = hashlib.sha1(digest).hexdigest()  # noqa: S324
    user = (
        "FLUSH PRIVILEGES;\n"
        f"CREATE USER {USER}@'%' IDENTIFIED BY PASSWORD '*{password_hash.upper()}';\n"
        f"GRANT ALL ON *.* TO {USER}@'%' WITH GRANT OPTION;"
    )
    serve = ("sh", "-c", _SERVE, "mariadb", user, first, _LOG_SIZE, *settings)
    prepare = ("sh", "-c", _PREPARE, "mariadb", first, *serve)
    return ("sh", "-c", _ENTER, "mariadb", directory, *prepare)
