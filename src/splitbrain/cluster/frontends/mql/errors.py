"""Errors of the MongoDB front end, with MongoDB's codes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

BAD_VALUE: Final = 2
FAILED_TO_PARSE: Final = 9
TYPE_MISMATCH: Final = 14
PATH_NOT_VIABLE: Final = 28
CONFLICTING_UPDATE: Final = 40
INVALID_ID: Final = 53
IMMUTABLE_FIELD: Final = 66
INVALID_OPTIONS: Final = 72
INVALID_DOCUMENT: Final = 121
NOT_IMPLEMENTED: Final = 238


class MongoError(Exception):
    """A command, or one item of a write, failed.

    Attributes:
        code: a MongoDB error code.
        labels: error labels, which drivers use to decide what to retry.
        details: additional fields of a write error.
    """

    def __init__(self, code: int, message: str, *labels: str, **details: object) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message
        self.labels = labels
        self.details = details


class Unsupported(MongoError):
    """The command is outside the supported subset. It is rejected entirely and has no effect."""

    def __init__(self, subject: str, advice: str = "", code: int = NOT_IMPLEMENTED) -> None:
        super().__init__(code, f"{subject} is not supported{'; ' if advice else ''}{advice}")


def not_among(
    subject: str, supported: Iterable[str], code: int = NOT_IMPLEMENTED
) -> Unsupported:
    """Return the error for a name that is not on an allowlist."""
    return Unsupported(subject, f"use one of {', '.join(supported)}", code)


def bad_operand(operator: str, operand: object, expected: str = "") -> Unsupported:
    """Return the error for a value that an operator or option does not accept."""
    return Unsupported(
        f"the value {operand!r:.80} for {operator}", expected and f"expected {expected}"
    )
