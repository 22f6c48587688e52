"""What the parsers of all protocols have in common."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

Outcome = Literal["", "data", "empty", "error"]


@dataclass(eq=False, slots=True)
class Call:
    """One request and its reply. It contains no values and no credentials.

    Attributes:
        protocol: ``postgres``, ``mysql``, ``redis`` or ``http``. Traffic that cannot be parsed is
            divided into exchanges of bytes, and has ``tls`` or ``bytes``.
        shape: the request without its values, such as ``POST /orders/?``.
        writes: whether the call seems to have a lasting effect. The reply may correct this guess.
        outcome: the class of the reply, or "" until it arrives.
        status: a short description of the reply, such as ``200`` or ``UPDATE 1``.
    """

    protocol: str
    shape: str
    writes: bool = True
    outcome: Outcome = ""
    status: str = ""


class Parser(Protocol):
    """Finds the calls in the bytes of one connection. It does no I/O, and never raises.

    The methods return the bytes to forward, unchanged and in order, with a ``Call`` at each point
    where the proxy may hold or drop the rest of the stream. Each call is returned twice:

    - by ``from_client``, before the bytes without which the server does not execute it;
    - by ``from_server``, before the bytes from which the client learns its result.
    """

    def from_client(self, data: bytes) -> Sequence[bytes | Call]:
        """Take bytes from the client. Empty ``data`` ends the stream, and returns what is left."""

    def from_server(self, data: bytes) -> Sequence[bytes | Call]:
        """Take bytes from the server. Empty ``data`` ends the stream, and returns what is left."""
