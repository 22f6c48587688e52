"""The fallback for traffic that cannot be parsed."""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.substrates.proxy.protocols.base import Call


class Exchanges:
    """Divides a connection into exchanges. One begins when the client sends after the server has.

    Args:
        protocol: ``tls`` or ``bytes``.
        unanswered: earlier calls, which the server's next bytes are assumed to answer.
    """

    def __init__(self, protocol: str, unanswered: Iterable[Call] = ()) -> None:
        self._protocol = protocol
        self._unanswered = list(unanswered)

    def from_client(self, data: bytes) -> list[bytes | Call]:
        if not data:
            return []
        if self._unanswered:
            return [data]
        call = Call(self._protocol, "TLS" if self._protocol == "tls" else "bytes")
        self._unanswered.append(call)
        return [call, data]

    def from_server(self, data: bytes) -> list[bytes | Call]:
        if not data:
            return []
        answered, self._unanswered = self._unanswered, []
        for call in answered:
            call.outcome = call.outcome or "data"
        return [*answered, data]
