"""Whether a failed command was certainly not executed, or its outcome is unknown.

The first word of an error reply is its code.  Redis returns those below before it executes a command.
After any other the outcome is unknown: ``ERR`` may also come from a proxy that does not know it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from redis.exceptions import RedisError, ResponseError

from splitbrain.errors import Definite, Undetermined

_DEFINITE: Final[Mapping[str, str]] = {
    "READONLY": "read-only",  # a replica
    "NOREPLICAS": "no-replicas",  # fewer than min-replicas-to-write
    "LOADING": "loading",
    "MASTERDOWN": "no-primary",  # a replica that serves no old data
    "CLUSTERDOWN": "no-cluster",
    "MOVED": "other-node",
    "ASK": "other-node",
    "TRYAGAIN": "other-node",
    "CROSSSLOT": "other-node",
    "NOAUTH": "no-login",
    "WRONGPASS": "no-login",
    "NOPERM": "refused",
    "OOM": "no-resources",
    "MISCONF": "no-resources",  # it could not write its files, and refuses further writes
    "BUSY": "busy",  # with a script
    "NOSCRIPT": "refused",
    "WRONGTYPE": "refused",
    "EXECABORT": "refused",  # a command of the transaction was refused, so none is done
}
"""Codes, with those in the history."""


_SCRIPT_POSITION: Final = re.compile(r"^@user_script: \d+: -")
"""Redis 6 puts it before the error of a command in a script."""


def outcome(error: RedisError) -> Definite | Undetermined:
    """The exception for a failed command that was sent.

    >>> outcome(ResponseError("NOREPLICAS Not enough good replicas to write."))
    Definite('no-replicas: NOREPLICAS Not enough good replicas to write.')
    >>> outcome(RedisError("Connection closed by server."))
    Undetermined('connection-lost: Connection closed by server.')
    """
    message = _SCRIPT_POSITION.sub("", " ".join(str(error).split()))
    code = (
        error.status_code or message.partition(" ")[0]
    )  # redis-py removes only some codes from the text
    if code in _DEFINITE:
        detail = message if message.startswith(code) else f"{code} {message}"
        return Definite(_DEFINITE[code], detail)
    connection_lost = not isinstance(error, ResponseError)
    return Undetermined("connection-lost" if connection_lost else "unknown-error", message)
