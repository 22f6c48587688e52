"""The client of the supervisor on a host, which launches the node and reports its output and its end.

The log and the events are written to files on this machine, the events with times of our clock.  The
file of events gets only complete lines.

The monotonic clocks of two machines differ, so the times of events must be converted.  The host's clock
is read a few times; the fastest answer gives the most precise difference::

    ours     sent ------------- received         the host read its clock somewhere between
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

_CLOCK_READINGS = 7


class Supervisor:
    """One supervisor; inside an event loop only.

    Args:
        place: the host, for error messages.
        log: file on this machine for the program's output.
        events: file on this machine for the program's events.
        ended: called with each incarnation that ends, and its exit code.
    """

    def __init__(
        self,
        destination: str,
        stream: ChannelStream,
        *,
        log: str,
        events: str,
        on_end: Callable[[int, int], None],
    ) -> None:
        self._stream = stream
        self._log = log
        self._events = events
        self._on_end = on_end
        self._client = RpcClient(
            f"host {destination}", stream.reader, stream.write, self._on_push
        )
        self._partial_line = b""
        self.ahead_ns = 0
        self.clock_error_ns = 0

    async def compare_clocks(self) -> None:
        """Measure how far the host's monotonic clock is ahead of ours.

        Raises:
            HostError: another run uses the host, or the supervisor cannot run there.
        """
        readings = []
        for _ in range(_CLOCK_READINGS):
            sent_ns = time.monotonic_ns()
            answer = await self.call("clock")
            received_ns = time.monotonic_ns()
            readings.append(Reading(sent_ns, int(answer["monotonic_ns"]), received_ns))
        self.ahead_ns, self.clock_error_ns = ahead_ns(readings)

    async def call(self, verb: str, **arguments: Any) -> Mapping[str, Any]:
        """Send a request, and wait for the answer.

        Raises:
            Refused: it refuses the request.
            HostError: it has ended, or does not answer in time.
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
        """End it, once it has sent everything."""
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
        else:
            self._on_end(message["incarnation"], message["code"])


def append(path: str, data: bytes) -> None:
    """Append to a file on this machine."""
    with Path(path).open("ab") as file:
        file.write(data)


class Reading(msgspec.Struct, frozen=True):
    """One comparison of the clocks.

    Attributes:
        sent_ns: our clock when the request was sent.
        host_ns: the host's clock in its answer.
        received_ns: our clock when the answer arrived.
    """

    sent_ns: int
    host_ns: int
    received_ns: int


def ahead_ns(readings: Sequence[Reading]) -> tuple[int, int]:
    """How far the host's clock is ahead of ours, and the largest possible error.

    >>> ahead_ns([Reading(100, 5_000, 300), Reading(400, 5_260, 420)])
    (4850, 10)

    Args:
        readings: one or more.
    """
    fastest = min(readings, key=lambda reading: reading.received_ns - reading.sent_ns)
    trip_ns = fastest.received_ns - fastest.sent_ns
    return fastest.host_ns - fastest.sent_ns - trip_ns // 2, trip_ns // 2


def with_local_time(line: bytes, ahead: int) -> bytes:
    """A line of a node's events file with its time converted to our clock; other lines do not change.

    >>> with_local_time(b'{"kind":"started","base_monotonic_ns":4950}', 4850)
    b'{"kind":"started","base_monotonic_ns":100}'
    """
    try:
        event = msgspec.json.decode(line, type=dict)
        event["base_monotonic_ns"] = int(event["base_monotonic_ns"]) - ahead
    except (msgspec.MsgspecError, KeyError, TypeError, ValueError):
        return line
    return msgspec.json.encode(event)
