"""Whether a failed statement was certainly not executed, or its outcome is unknown.

Each error has a number (those of MariaDB and MySQL are the same below 1900).  After most errors the
server has undone the statement.  Others may follow a commit that is already replicated, or the end
of the session.  So the outcome of every error that is not in this table is unknown.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import pymysql

from splitbrain.errors import Definite, Undetermined

_DEFINITE: Final[Mapping[int, str]] = {
    1020: "write-conflict",  # innodb_snapshot_isolation: the row is newer than what was read
    1037: "no-resources",
    1038: "no-resources",
    1040: "no-resources",  # too many connections
    1041: "no-resources",
    1042: "refused",
    1044: "refused",  # no right to the database
    1045: "no-login",
    1046: "refused",
    1047: "not-prepared",  # a member of a Galera cluster that has no majority, or is not in step
    1048: "refused",
    1049: "refused",  # no such database
    1054: "refused",
    1062: "already-exists",
    1064: "refused",  # syntax
    1114: "no-resources",  # the table is full
    1129: "refused",  # this host is blocked after too many errors
    1130: "no-login",
    1142: "refused",  # no right to the table
    1146: "no-such-table",
    1205: "lock-timeout",  # of the transaction only this statement is undone
    1206: "no-resources",  # too many locks
    1213: "deadlock",  # also a conflict that Galera found
    1227: "refused",
    1235: "not-supported",
    1264: "refused",
    1290: "read-only",
    1366: "refused",
    1406: "refused",  # too long
    1698: "no-login",
    1792: "read-only",
    1836: "read-only",
    3572: "lock-timeout",
    8005: "write-conflict",  # TiDB
    8022: "write-conflict",  # TiDB: undone, and may be tried again
    8048: "not-supported",  # TiDB has no such isolation level
    9007: "write-conflict",  # TiDB
}
"""By number, with the code in the history."""

_UNDETERMINED: Final[Mapping[int, str]] = {
    1053: "interrupted",  # shut down
    1180: "commit-failed",  # also a Galera node that was partitioned while others got the commit
    1317: "interrupted",
    1927: "interrupted",  # the connection was killed
    2006: "connection-lost",
    2013: "connection-lost",
}


def outcome(error: pymysql.Error) -> Definite | Undetermined:
    """The exception for a failed statement.

    >>> outcome(pymysql.OperationalError(1213, "Deadlock found when trying to get lock"))
    Definite('deadlock: 1213 Deadlock found when trying to get lock')
    >>> outcome(pymysql.OperationalError(2013, "Lost connection to MySQL server during query"))
    Undetermined('connection-lost: 2013 Lost connection to MySQL server during query')
    """
    number: Any = next(iter(error.args), 0)
    detail = " ".join(" ".join(map(str, error.args)).split())
    if number in _DEFINITE:
        return Definite(_DEFINITE[number], detail)
    return Undetermined(_UNDETERMINED.get(number, "unknown-error"), detail)
