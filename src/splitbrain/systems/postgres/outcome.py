"""Whether a failed statement was certainly not executed, or its outcome is unknown.

The SQLSTATE of an error decides, or its first two characters, the class (appendix A of PostgreSQL's
manual).  After most errors the server has undone the statement.  Some classes mean that the session
ends, or that the server is damaged, which may also happen after the commit: then the outcome is
unknown.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import psycopg

from splitbrain.errors import Definite, Undetermined

_DEFINITE: Final[Mapping[str, str]] = {
    "0A": "not-supported",
    "21": "refused",  # a subquery gave several rows
    "22": "refused",  # a value that the type does not take
    "23": "refused",  # a constraint
    "23505": "already-exists",
    "25": "refused",  # not in this state of the transaction
    "25006": "read-only",  # a standby
    "28": "no-login",
    "3D": "refused",  # no such database
    "3F": "refused",  # no such schema
    "40001": "write-conflict",
    "40002": "refused",  # a constraint, checked at the commit
    "40P01": "deadlock",
    "42": "refused",  # syntax, rights
    "42P01": "no-such-table",
    "44": "refused",  # WITH CHECK OPTION
    "53": "no-resources",  # memory, connections, room on the disk
    "54": "refused",  # too long, too complex
    "55": "refused",  # an object is not in the state for it
    "55P03": "lock-timeout",
}
"""Codes and classes, with those in the history; a full code has precedence over its class."""

_UNDETERMINED: Final[Mapping[str, str]] = {
    "08": "connection-lost",
    "40003": "completion-unknown",  # CockroachDB: a commit without an answer
    "57": "interrupted",  # shut down, or cancelled: perhaps after the commit
    "58": "server-damaged",  # files cannot be read or written
    "XX": "server-damaged",  # a defect, or damaged data
}


def outcome(error: psycopg.Error) -> Definite | Undetermined:
    """The exception for a failed statement.

    >>> outcome(psycopg.errors.DeadlockDetected("deadlock detected"))
    Definite('deadlock: 40P01 deadlock detected')
    >>> outcome(psycopg.OperationalError("server closed the connection unexpectedly"))
    Undetermined('connection-lost: server closed the connection unexpectedly')
    """
    state = error.sqlstate or ""
    message = " ".join((error.diag.message_primary or str(error)).split())
    detail = f"{state} {message}".strip()
    if not state:
        return Undetermined("connection-lost", detail)
    # After FATAL and PANIC the session is gone, and its last commit may have been done.
    if error.diag.severity_nonlocalized not in ("FATAL", "PANIC"):
        for code in (state, state[:2]):
            if code in _UNDETERMINED:
                break
            if code in _DEFINITE:
                return Definite(_DEFINITE[code], detail)
    return Undetermined(
        _UNDETERMINED.get(state) or _UNDETERMINED.get(state[:2], "unknown-error"), detail
    )
