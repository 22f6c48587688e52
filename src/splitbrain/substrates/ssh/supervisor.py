"""The client for a host's supervisor, which launches the node and reports its output and exit.

The node's log and events are written to local files. Only complete lines are written to the events
file.

Each machine has its own monotonic clock, so event times are converted to the local clock. The
host's clock is read several times, and the fastest round trip gives the most precise offset::

    local    sent ------------- received         the host read its clock between these times,
    host            host_ns                       so it is ahead by host_ns - (sent + received) / 2
"""

from __future__ import annotations

import asyncio
import base64
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.errors import HostError
from splitbrain.substrates.ssh.connection import ChannelStream
from splitbrain.substrates.tools.child import RpcClient
from splitbrain.substrates.tools.pieces import Piece

_CLOCK_READINGS = 7


class Supervisor:
    """A connection to one supervisor. It can only be used inside an event loop.

    Args:
        destination: the host, for error messages.
        log: the local file for the program's output.
        events: the local file for the program's events.
        on_assertions: called with what the program has written to the file for its assertions.
        on_end: called with the incarnation number and exit code when the program exits.
    """

    def __init__(
        self,
        destination: str,
        stream: ChannelStream,
        *,
        log: str,
        events: str,
        on_assertions: Callable[[Sequence[Piece]], None],
        on_end: Callable[[int, int], None],
    ) -> None:
        self._stream = stream
        self._log = log
        self._events = events
        self._on_assertions = on_assertions
        self._on_end = on_end
        self._client = RpcClient(
            f"host {destination}", stream.reader, stream.write, self._on_push
        )
        self._partial_line = b""
        self.ahead_ns = 0
        self.clock_error_ns = 0

    async def compare_clocks(self) -> None:
        """Measure how far the host's monotonic clock is ahead of the local one.

        Raises:
            HostError: another run is using the host, or the supervisor cannot run on it.
        """
        readings = []
        for _ in range(_CLOCK_READINGS):
            sent_ns = time.monotonic_ns()
            response = await self.call("clock")
            received_ns = time.monotonic_ns()
            readings.append(Reading(sent_ns, int(response["monotonic_ns"]), received_ns))
        self.ahead_ns, self.clock_error_ns = ahead_ns(readings)

    async def call(self, verb: str, **arguments: Any) -> Mapping[str, Any]:
        """Send a request and wait for the response.

        Raises:
            Refused: the supervisor rejected the request.
            HostError: the supervisor has exited, or did not respond in time.
        """
        try:
            return await self._client.call(verb, timeout_s=20.0, **arguments)
        except TimeoutError as error:
            raise HostError(str(error)) from None
        except ConnectionError as error:
            lines = (await self._stream.errors.read()).decode(errors="replace").splitlines()
            last_error = [line for line in lines if line.strip()][-1:]
            raise HostError(": ".join([str(error), *last_error])) from None

    async def close(self) -> None:
        """Stop the supervisor, after receiving all of its remaining output."""
        self._stream.write_end()
        await asyncio.wait((self._client.reader_task,), timeout=5.0)
        self._client.reader_task.cancel()
        await self._stream.close()

    def _on_push(self, message: Mapping[str, Any]) -> None:
        if message["push"] == "log":
            append(self._log, base64.b64decode(message["data"]))
        elif message["push"] == "events":
            *lines, self._partial_line = (
                self._partial_line + base64.b64decode(message["data"])
            ).split(b"\n")
            text = b"".join(with_local_time(event, self.ahead_ns) + b"\n" for event in lines)
            append(self._events, text)
        elif message["push"] == "assertions":
            data = base64.b64decode(message["data"])
            self._on_assertions([Piece(**message["piece"], data=data)])
        else:
            self._on_end(message["incarnation"], message["code"])


def append(path: str, data: bytes) -> None:
    """Append to a local file."""
    with Path(path).open("ab") as file:
        file.write(data)


class Reading(msgspec.Struct, frozen=True):
    """One comparison of the local clock with the host's.

    Attributes:
        sent_ns: the local time when the request was sent.
        host_ns: the host's time in the response.
        received_ns: the local time when the response arrived.
    """

    sent_ns: int
    host_ns: int
    received_ns: int


def ahead_ns(readings: Sequence[Reading]) -> tuple[int, int]:
    """Return how far the host's clock is ahead of the local one, and the maximum error.

    There must be at least one reading.

    >>> ahead_ns([Reading(100, 5_000, 300), Reading(400, 5_260, 420)])
    (4850, 10)
    """
    fastest = min(readings, key=lambda reading: reading.received_ns - reading.sent_ns)
    trip_ns = fastest.received_ns - fastest.sent_ns
    return fastest.host_ns - fastest.sent_ns - trip_ns // 2, trip_ns // 2


def with_local_time(line: bytes, ahead: int) -> bytes:
    """Convert the time in an event line to the local clock. Malformed lines are unchanged.

    >>> with_local_time(b'{"kind":"started","base_monotonic_ns":4950}', 4850)
    b'{"kind":"started","base_monotonic_ns":100}'
    """
    try:
        event = msgspec.json.decode(line, type=dict)
        event["base_monotonic_ns"] = int(event["base_monotonic_ns"]) - ahead
    except (msgspec.MsgspecError, KeyError, TypeError, ValueError):
        return line
    return msgspec.json.encode(event)
