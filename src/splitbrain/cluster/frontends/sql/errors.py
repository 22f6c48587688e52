"""MySQL error numbers, SQLSTATE values and messages."""

from __future__ import annotations

import struct
from typing import Final

from bson.errors import BSONError
from pymysql.constants import ER

from splitbrain.errors import Definite

SUPPORTED: Final = "see docs/minitikv/mysql-front-end.md for the supported SQL"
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
"""Transaction error codes after which a retry by the client may succeed."""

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
"""The exceptions caused by a missing or wrongly typed part of a statement or command."""


class SqlError(Exception):
    """A statement failed and had no effect."""

    def __init__(self, number: int, message: str) -> None:
        super().__init__(number, message)
        self.number = number
        self.message = message

    @property
    def state(self) -> str:
        return _STATES.get(self.number, "HY000")

    @property
    def is_rejection(self) -> bool:
        """Whether the statement is merely unsupported. This leaves the session unchanged."""
        return self.number in (ER.NOT_SUPPORTED_YET, NO_PRIMARY_KEY)


def unsupported(subject: str, instead: str = SUPPORTED) -> SqlError:
    """Return the error for a MySQL feature that splitbrain does not support."""
    return SqlError(ER.NOT_SUPPORTED_YET, f"{subject} is not supported; {instead}")


def rollback_error(refusal: Definite) -> SqlError:
    """Return the MySQL error for a transaction that was rolled back.

    A conflict is reported as a deadlock, because applications already retry after that error.

    >>> rollback_error(Definite("write-conflict", "written since the start")).number
    1213
    >>> rollback_error(Definite("no-leader", "n1")).number
    1205
    """
    if refusal.code == "too-large":
        return SqlError(
            ER.TOO_BIG_ROWSIZE,
            "The write exceeds the cluster's size limit (8 MiB by default), so the "
            "transaction was rolled back; use smaller values",
        )
    number = ER.LOCK_DEADLOCK if refusal.code in CONFLICTS else ER.LOCK_WAIT_TIMEOUT
    return SqlError(
        number, f"the transaction failed ({refusal.code}) and was rolled back; retry it"
    )
