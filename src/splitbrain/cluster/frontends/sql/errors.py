"""Errors of MySQL: their numbers, their SQL states, and sentences that say what to do."""

from __future__ import annotations

import struct
from typing import Final

from bson.errors import BSONError
from pymysql.constants import ER

from splitbrain.errors import Definite

SUPPORTED: Final = "docs/mysql-front-end.md lists the supported SQL"
NO_PRIMARY_KEY: Final = 3750
READ_ONLY_TRANSACTION: Final = 1792
TRANSACTION_IN_PROGRESS: Final = 1568
"""Error numbers for which PyMySQL has no name."""

_STATES: Final = {
    **dict.fromkeys((ER.DUP_ENTRY, ER.BAD_NULL_ERROR), "23000"),
    **dict.fromkeys(
        (
            ER.PARSE_ERROR,
            ER.EMPTY_QUERY,
            ER.NOT_SUPPORTED_YET,
            ER.BAD_DB_ERROR,
            ER.FIELD_SPECIFIED_TWICE,
            ER.INVALID_DEFAULT,
            ER.KEY_COLUMN_DOES_NOT_EXITS,
            ER.MULTIPLE_PRI_KEY,
            ER.TOO_BIG_ROWSIZE,
            ER.WRONG_VALUE_FOR_VAR,
        ),
        "42000",
    ),
    ER.NO_DB_ERROR: "3D000",
    ER.NO_SUCH_TABLE: "42S02",
    ER.BAD_TABLE_ERROR: "42S02",
    ER.TABLE_EXISTS_ERROR: "42S01",
    ER.DUP_FIELDNAME: "42S21",
    ER.BAD_FIELD_ERROR: "42S22",
    ER.WRONG_VALUE_COUNT_ON_ROW: "21S01",
    ER.ACCESS_DENIED_ERROR: "28000",
    ER.DATA_TOO_LONG: "22001",
    ER.WARN_DATA_OUT_OF_RANGE: "22003",
    ER.TRUNCATED_WRONG_VALUE_FOR_FIELD: "22007",
    ER.LOCK_DEADLOCK: "40001",
    READ_ONLY_TRANSACTION: "25006",
    TRANSACTION_IN_PROGRESS: "25001",
}

CONFLICTS: Final = frozenset(
    ("write-conflict", "deadlock", "aborted", "already-exists", "collected", "txn-timeout")
)
"""Refusals of a transaction that may succeed when the client retries it."""

MALFORMED: Final = (
    LookupError,
    TypeError,
    ValueError,
    AttributeError,
    ArithmeticError,
    RecursionError,
    struct.error,
    BSONError,
)
"""Errors of a statement or command in which a part is missing, or has a wrong type."""


class SqlError(Exception):
    """A statement was refused, and has changed nothing."""

    def __init__(self, number: int, message: str) -> None:
        super().__init__(number, message)
        self.number = number
        self.message = message

    @property
    def state(self) -> str:
        return _STATES.get(self.number, "HY000")

    @property
    def is_rejection(self) -> bool:
        """Whether MariaDB may accept the statement.  A rejection leaves the session as it was."""
        return self.number in (ER.NOT_SUPPORTED_YET, NO_PRIMARY_KEY)


def unsupported(subject: str, instead: str = SUPPORTED) -> SqlError:
    """The refusal of something that MySQL has and splitbrain does not."""
    return SqlError(ER.NOT_SUPPORTED_YET, f"{subject} is not supported; {instead}")


def of_refusal(refusal: Definite) -> SqlError:
    """The error for a transaction that was rolled back.

    A conflict is reported as MySQL's deadlock, because programs retry the transaction after both.

    >>> of_refusal(Definite("write-conflict", "written since the start")).number
    1213
    >>> of_refusal(Definite("no-leader", "n1")).number
    1205
    """
    if refusal.code == "too-large":
        return SqlError(
            ER.TOO_BIG_ROWSIZE,
            "The write is larger than the cluster's limit (8 MiB by default), and the transaction "
            "was rolled back; use smaller values",
        )
    number = ER.LOCK_DEADLOCK if refusal.code in CONFLICTS else ER.LOCK_WAIT_TIMEOUT
    return SqlError(number, f"{refusal.code}: the transaction was rolled back; retry it")
