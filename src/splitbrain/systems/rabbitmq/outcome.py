"""Whether a message that was being published is certainly in no queue, or its outcome is unknown.

A message that the broker *returns* was not routed to any queue.  After a *nack* the outcome is
unknown: the broker sends it when the queue's process has ended, and then a mirror may have the
message.
"""

from __future__ import annotations

from aiormq.exceptions import (
    AMQPChannelError,
    AMQPConnectionError,
    ChannelInvalidStateError,
    DeliveryError,
    PublishError,
)

from splitbrain.errors import Definite, Undetermined


def outcome(error: BaseException) -> Definite | Undetermined:
    """The exception for a failed call.

    >>> outcome(AMQPConnectionError("Server connection reset"))
    Undetermined('connection-lost: Server connection reset')
    """
    detail = " ".join(str(error).split())
    if isinstance(error, PublishError):
        return Definite("no-queue", detail)
    if isinstance(error, DeliveryError):
        return Undetermined("nacked", detail)
    if isinstance(error, AMQPChannelError):
        return Undetermined("refused", detail)
    if isinstance(error, AMQPConnectionError | ChannelInvalidStateError | OSError):
        return Undetermined("connection-lost", detail)
    return Undetermined("unknown-error", f"{type(error).__name__}: {detail}")
