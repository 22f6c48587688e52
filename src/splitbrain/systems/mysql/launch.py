"""What a node runs: a script that creates a database at the first start, and becomes its server.

MariaDB does not run as root, nor does rsync, which copies its data from node to node.  As root the
script switches to ``nobody``, and mounts the node's directory at /mnt, because ``nobody`` may not
be allowed to enter the directories above it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final

USER: Final = "splitbrain"

JOIN: Final = "join"

_ENTER: Final = """\
set -e
directory=$1
shift
if [ "$(id -u)" = 0 ]; then
    chown nobody "$directory"
    set -- setpriv --reuid="$(id -u nobody)" --regid="$(id -g nobody)" --clear-groups "$@"
    if unshare --mount true 2>/dev/null; then # else it is a container, where nothing is closed to him
        exec unshare --mount sh -ec 'mount --bind "$0" /mnt; cd /mnt; exec "$@"' "$directory" "$@"
    fi
fi
cd "$directory"
exec "$@"
"""
"""Arguments: the directory, and the command that is to run in it."""

_SERVE: Final = """\
set -e
user=$1
first=$2
shift 2
PATH=$PATH:/usr/local/sbin:/usr/sbin
mkdir -p tmp
export TMPDIR="$PWD/tmp" # a server removes what others have left in it
# rsync wants the name of each address, and waits ten seconds for it where no DNS is in reach.
export RES_OPTIONS="timeout:1 attempts:1"
log="--innodb-log-file-size=16M" # and not 96M, which would have to be written for each node
# The socket's path is relative to the data: an absolute one may be too long.
set -- --no-defaults --datadir="$PWD/database" --socket=server.sock --skip-name-resolve $log "$@"
if [ -s database/grastate.dat ]; then
    # After a kill only the database itself knows how far it had come in its cluster.
    mariadbd "$@" --wsrep-recover 2>recover.log || {
        cat recover.log
        exit 1
    }
    position=$(sed -n 's/.*Recovered position: *//p' recover.log)
    set -- "$@" --wsrep-start-position="$position"
elif [ "$first" = join ]; then
    mkdir -p database
elif [ ! -d database ]; then
    rm -rf new
    {
        mariadb-install-db --no-defaults --datadir="$PWD/new" --skip-test-db --skip-name-resolve $log &&
            echo "$user" | mariadbd --no-defaults --datadir="$PWD/new" $log --bootstrap
    } >new.log 2>&1 || {
        cat new.log
        exit 1
    }
    mv new database
    sync -f database # now, and not in the first restart
    # The disk of a test that may lose power syncs only single files.
    if [ "$SPLITBRAIN_POWER" = 1 ]; then find . -exec sync {} +; fi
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
    """The command of a node.

    Args:
        directory: where it has its data.
        password: of ``USER``; the command contains only its hash.
        settings: the server's.
        first: a further setting for the first start; or ``JOIN``: the data come from the cluster that
            it joins.
    """
    digest = hashlib.sha1(password.encode()).digest()  # noqa: S324 - the protocol demands it
    password_hash = hashlib.sha1(digest).hexdigest()  # noqa: S324
    user = (
        "FLUSH PRIVILEGES;\n"
        f"CREATE USER {USER}@'%' IDENTIFIED BY PASSWORD '*{password_hash.upper()}';\n"
        f"GRANT ALL ON *.* TO {USER}@'%';"
    )
    serve = ("sh", "-c", _SERVE, "mariadb", user, first, *settings)
    return ("sh", "-c", _ENTER, "mariadb", directory, *serve)
