"""Rejects Redis writes as a primary does that has just become a replica.

The server gets PING instead of a write, and DISCARD instead of EXEC. A script runs in its read-only
variant, so it fails only if it reaches a write. The replies are then rewritten. A replica also
rejects the remaining writes of a pipeline. A lost XACK is replaced in the same way.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

from splitbrain.substrates.proxy.protocols import redis_commands as commands
from splitbrain.substrates.proxy.protocols.base import LOST_ACK, READ_ONLY, ParsedCall
from splitbrain.substrates.proxy.protocols.stream import ByteStream, Reading

WRITES = commands.ATOMIC_WRITES - {"EXEC", "PUBLISH", "SPUBLISH"}
"""The commands that a replica always rejects."""
SCRIPTS = commands.SCRIPTS - commands.READS

_XACK_ARGUMENTS = 3
"""The stream, the group and one ID."""
_ERROR = b"READONLY You can't write against a read only replica."
_SCRIPT_ERROR = re.compile(
    rb"ERR Write commands are not allowed from read-only scripts\.?"
    rb"|ERR Can not execute a script with write flag[^\r]*"
    rb"|ERR unknown command[^\r]*"  # before Redis 7
)


@dataclass(slots=True)
class _Pipeline:
    is_rejected: bool = False


class RedisErrors:
    """The injected errors of one connection."""

    def __init__(self) -> None:
        self._pipeline = _Pipeline()
        self._replaced: dict[ParsedCall, str] = {}

    def begin_pipeline(self) -> None:
        self._pipeline = _Pipeline()

    def offer(self, call: ParsedCall, name: str, size: int, arguments: int) -> None:
        """Let a write, a script or an EXEC of ``size`` bytes be rejected."""
        pipeline = self._pipeline

        def substitute(data: bytes, error: str) -> bytes:
            if not (error or pipeline.is_rejected):
                return data
            if error == LOST_ACK:
                self._replaced[call] = LOST_ACK
            else:
                pipeline.is_rejected = True
                self._replaced[call] = name
            if name in SCRIPTS:
                count, _, _, rest = data.split(b"\r\n", 3)
                return count + b"\r\n" + _string(f"{name}_RO") + rest
            return b"*1\r\n" + _string("DISCARD" if name == "EXEC" else "PING") + data[size:]

        acknowledges_one = name == "XACK" and arguments == _XACK_ARGUMENTS
        call.errors = (READ_ONLY, LOST_ACK) if acknowledges_one else (READ_ONLY,)
        call.substitute = substitute

    def edit_reply(self, server: ByteStream, call: ParsedCall) -> Reading[None]:
        """Edit the server's next reply if ``call``, which it answers, has been replaced."""
        line = server.available(1)
        if call not in self._replaced or line == b">":  # a push may precede the reply
            return
        name = self._replaced.pop(call)
        if line not in b"+-":
            return
        while not line.endswith(b"\n"):
            line = yield from server.peek_withheld(len(line) + 1)
        if name in SCRIPTS:
            reply = _SCRIPT_ERROR.sub(_ERROR, line)
        elif name == LOST_ACK:
            reply = b":1\r\n"
        elif name == "EXEC":
            reply = b"-EXECABORT Transaction discarded because of: %b\r\n" % _ERROR
        else:
            reply = b"-%b\r\n" % _ERROR
        server.replace(len(line), reply)


def _string(text: str) -> bytes:
    return f"${len(text)}\r\n{text}\r\n".encode()
