"""What verdicts and reports state about a call. It never selects a fault."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

STATEMENT_LENGTH_MAX: Final = 8000


class CallDetails(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The details of one call.

    Attributes:
        statement: for SQL whose signature is abbreviated, the whole text without its values.
        inner_protocol: for TLS, the protocol that it encrypts, if the handshake reveals that.
        transaction: identifies the transaction in which the call has a ``role``.
        role: a ``change`` lasts only if the transaction commits. A ``commit`` has made all of the
            changes permanent, and a ``possible commit`` may have done so for any of them.
        is_idempotent: whether the request declares that a repetition of it has no further effect.
        queue: for AMQP, the exact name of its queue, or its routing key. This is never stored.
    """

    statement: str = ""
    inner_protocol: str = ""
    transaction: int = 0
    role: Literal["", "change", "possible commit", "commit"] = ""
    is_idempotent: bool = False
    queue: str = ""


NO_DETAILS: Final = CallDetails()
