r"""The control socket, through which splitbrain can reach a node even during a partition.

Each node process listens on a Unix socket in a private directory (mode 0700). Requests and
responses are JSON objects, one per line:

    -> {"id": 1, "verb": "status", "arguments": {}}
    <- {"id": 1, "ok": {"role": "leader", "term": 3}}
    -> {"id": 2, "verb": "transfer-leader", "arguments": {"to": "n9"}}
    <- {"id": 2, "error": "unknown peer 'n9'"}

Requests on one connection are handled concurrently, so a slow request such as ``echo`` does not
delay the others.

:func:`control_call` is the client. Calls to a paused node time out, because a stopped process still
accepts connections but does not respond.

:class:`ControlServer` calls its ``handle`` function on the event loop for each request. If
``handle`` raises ``ValueError``, the request is rejected. Any other exception crashes the node
through ``crash``.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import stat
import time
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Literal, Protocol, TypeVar

import msgspec

from splitbrain.env.random import Random
from splitbrain.env.real import RealEnv
from splitbrain.errors import NodeHalted

MAX_PATH_BYTES = 100
"""Linux limits Unix socket paths to about 107 bytes, and other systems allow fewer."""

_MAX_LINE_BYTES = 1 << 22

Handle = Callable[[str, Mapping[str, Any]], Awaitable[Mapping[str, Any]]]
Crash = Callable[[BaseException], None]


class _Request(msgspec.Struct, frozen=True):
    id: int
    verb: str
    arguments: dict[str, Any] = {}


class _Response(msgspec.Struct, frozen=True, omit_defaults=True):
    id: int
    ok: dict[str, Any] | None = None
    error: str | None = None


_request_decoder = msgspec.json.Decoder(_Request)
_response_decoder = msgspec.json.Decoder(_Response)


def check_path(path: str) -> None:
    """Raise ValueError if the path is too long for a Unix socket."""
    length = len(path.encode())
    if length > MAX_PATH_BYTES:
        raise ValueError(
            f"control socket path {path} is too long ({length} bytes, at most "
            f"{MAX_PATH_BYTES} allowed). Use a directory with a shorter path, such as one "
            "from tempfile.mkdtemp"
        )


class ControlServer:
    """The server side of the control socket, which runs in the node.

    Args:
        path: the socket path. Its directory is created with mode 0700 if needed.
        crash: called with any exception from ``handle`` other than ValueError.
    """

    def __init__(self, path: str, handle: Handle, crash: Crash) -> None:
        check_path(path)
        self._path = Path(path)
        self._handle = handle
        self._crash = crash
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Start listening, replacing any stale socket file left by a killed node."""
        directory = self._path.parent
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            if stat.S_ISSOCK(self._path.lstat().st_mode):
                self._path.unlink()
        self._server = await asyncio.start_unix_server(
            self._serve, path=str(self._path), limit=_MAX_LINE_BYTES, backlog=1024
        )
        self._path.chmod(0o600)

    async def close(self) -> None:
        """Stop listening and remove the socket file."""
        if self._server is not None:
            self._server.close()
        for task in tuple(self._tasks):
            task.cancel()
        with contextlib.suppress(FileNotFoundError):
            self._path.unlink()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, asyncio.CancelledError):
            while line := await _read_line(reader):
                task = asyncio.ensure_future(self._respond(line, writer))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
        writer.close()

    async def _respond(self, line: bytes, writer: asyncio.StreamWriter) -> None:
        response = await self._response_to(line)
        if not writer.is_closing():
            writer.write(msgspec.json.encode(response) + b"\n")

    async def _response_to(self, line: bytes) -> _Response:
        try:
            request = _request_decoder.decode(line)
        except msgspec.DecodeError as error:
            return _Response(id=0, error=f"invalid control request: {error}")
        try:
            reply = await self._handle(request.verb, request.arguments)
            return _Response(id=request.id, ok=dict(reply))
        except ValueError as error:
            return _Response(id=request.id, error=str(error))
        except (Exception, NodeHalted) as error:  # noqa: BLE001 - passed to the node's crash handler
            self._crash(error)
            return _Response(id=request.id, error=f"the node crashed: {error!r}")


async def _read_line(reader: asyncio.StreamReader) -> bytes:
    """Read one line. Return b"" at end of stream, or if the line is incomplete or too long."""
    try:
        return await reader.readuntil(b"\n")
    except (asyncio.IncompleteReadError, asyncio.LimitOverrunError):
        return b""


async def control_call(
    path: str, verb: str, arguments: Mapping[str, Any], timeout_s: float = 1.0
) -> Mapping[str, Any]:
    """Send one request to the control socket at ``path``, over a new connection.

    Example::

        status = await control_call("/tmp/run/n1.sock", "status", {})

    Raises:
        ConnectionError: no node is listening, or the node exited before it responded.
        TimeoutError: no response arrived within ``timeout_s``. The node may have executed the
            request.
        ValueError: the node rejected the verb or its arguments. The message comes from the node.
    """
    check_path(path)
    async with asyncio.timeout(timeout_s):
        try:
            reader, writer = await asyncio.open_unix_connection(path, limit=_MAX_LINE_BYTES)
        except FileNotFoundError as error:
            raise ConnectionRefusedError(
                f"cannot connect to the node: there is no control socket at {path}"
            ) from error
        try:
            request = _Request(id=1, verb=verb, arguments=dict(arguments))
            writer.write(msgspec.json.encode(request) + b"\n")
            line = await _read_line(reader)
        finally:
            writer.close()
    if not line:
        raise ConnectionResetError(
            f"the node at {path} exited before it responded to the control request {verb!r}"
        )
    response = _response_decoder.decode(line)
    if response.error is not None:
        raise ValueError(response.error)
    return response.ok or {}


# --- the verbs --------------------------------------------------------------------------------


class LinkCounts(msgspec.Struct, frozen=True, kw_only=True):
    """A node's message counts for one peer since the node's process started.

    Attributes:
        sent: messages sent to the peer, including dropped ones.
        dropped: messages that were not written because the link was down or the queue was full.
        connected: whether this node believes that it is connected to the peer.
        received: messages received from the peer.
        duplicates: messages that arrived more than once, which cannot happen within one TCP
            connection.
        reordered: messages that arrived after a message that was sent later.
        lateness_ns: the total transit time of the received messages. It is only meaningful if both
            nodes run on the same machine.
    """

    sent: int = 0
    dropped: int = 0
    connected: bool = False
    received: int = 0
    duplicates: int = 0
    reordered: int = 0
    lateness_ns: int = 0


class Links(Protocol):
    """A node's links to its peers. Methods raise ValueError for an unknown peer."""

    def probe_send(self, to: str, nonce: int, wait_s: float) -> bool:
        """Send a one-way probe, and return whether it was sent immediately.

        If the link is down, the probe is still sent if the link comes up within ``wait_s``.
        """

    def probe_seen(self, nonce: int) -> int | None:
        """Return a probe's arrival time on the machine's monotonic clock, or None."""

    async def echo(self, to: str, timeout_s: float) -> float | None:
        """Return the round-trip time to a peer in milliseconds, or None on a timeout."""

    def counts(self) -> Mapping[str, LinkCounts]:
        """Return the message counts for each peer."""


T = TypeVar("T")


class _Strobe(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    delta_ns: int
    period_ns: int


class _ClockSet(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    offset_ns: int | None = None
    rate: float | None = None
    strobe: _Strobe | None = None
    reset: bool = False


class _DiskSlow(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    extra_ms: float


class _DiskFail(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    error: Literal["EIO", "ENOSPC"] | None


class _Tear(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    seed: int


class _ProbeSend(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    to: str
    nonce: int
    wait_s: float = 0.5


class _ProbeSeen(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    nonce: int


class _Echo(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    to: str
    timeout_s: float | None = None
    timeout_ms: float | None = None


class Verbs:
    """Handles the requests to a node's control socket.

        verb          arguments                       reply
        ping                                          {pid, node}
        status                                        Shell.status()
        clock-read                                    {monotonic_ns, wall_ns, base_monotonic_ns}
        clock-set     offset_ns | rate | reset |      as for clock-read, after the change
                      strobe {delta_ns, period_ns}
        disk-slow     extra_ms                        {extra_ms}: the delay added to each sync
        disk-fail     error: EIO, ENOSPC or null      {error}: the error for all writes and syncs
        disk-seen                                     {syncs, sync_ns, errors, error} (MeteredDisk)
        disk-counts                                   {appends, bytes, fsyncs, syncs, errors}
        tear          seed                            {file, kept, lost}: see RealDisk.tear
        probe-send    to, nonce, wait_s = 0.5         {sent, at_ns}: a one-way probe to a peer
        probe-seen    nonce                           {seen, at_ns}
        echo          to, timeout_s | timeout_ms      {round_trip_ms, ms}, or an error on timeout
        link-counts                                   {sent: {peer: n}, received: {peer: {...}},
                                                       dropped: {peer: n}, connected: {peer: bool}}

    All other verbs are passed to ``Shell.control``.

    ``offset_ns`` is added to the wall clock, and repeated offsets accumulate. A ``rate`` of 0.1
    makes both clocks run 10% fast. Probe times use the machine's CLOCK_MONOTONIC. If the link to
    the peer is down, a probe waits up to ``wait_s`` for a connection, and ``sent`` is false. Probes
    and echoes use the same connections as the node's ordinary messages.

    Args:
        env: the node's environment, with its shell attached.
    """

    def __init__(self, env: RealEnv, links: Links) -> None:
        self._env = env
        self._links = links
        self._verbs: dict[str, Callable[[Mapping[str, Any]], Awaitable[Mapping[str, Any]]]] = {
            "ping": self._ping,
            "status": self._status,
            "clock-read": self._clock_read,
            "clock-set": self._clock_set,
            "disk-slow": self._disk_slow,
            "disk-fail": self._disk_fail,
            "disk-seen": self._disk_seen,
            "disk-counts": self._disk_counts,
            "tear": self._tear,
            "probe-send": self._probe_send,
            "probe-seen": self._probe_seen,
            "echo": self._echo,
            "link-counts": self._link_counts,
        }

    async def handle(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run ``verb``. Raise ValueError if the request is invalid."""
        handler = self._verbs.get(verb)
        if handler is not None:
            return await handler(arguments)
        if self._env.shell is None:
            raise ValueError(
                f"cannot handle the control request {verb!r}: the node has not started yet. "
                "Try again later"
            )
        return self._env.shell.control(verb, arguments)

    async def _ping(self, _: Mapping[str, Any]) -> Mapping[str, Any]:
        return {"pid": os.getpid(), "node": self._env.node}

    async def _status(self, _: Mapping[str, Any]) -> Mapping[str, Any]:
        return self._env.shell.status() if self._env.shell is not None else {"role": "starting"}

    async def _clock_read(self, _: Mapping[str, Any]) -> Mapping[str, Any]:
        clock = self._env.real_clock
        return {
            "monotonic_ns": clock.monotonic_ns(),
            "wall_ns": clock.wall_ns(),
            "base_monotonic_ns": time.monotonic_ns(),
        }

    async def _clock_set(self, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        change = _convert("clock-set", arguments, _ClockSet)
        clock = self._env.real_clock
        if change.reset:
            clock.reset()
        if change.rate is not None:
            clock.drift(change.rate)
        if change.strobe is not None:
            clock.strobe(change.strobe.delta_ns, change.strobe.period_ns)
        if change.offset_ns is not None:
            clock.jump(change.offset_ns)
        return await self._clock_read({})

    async def _disk_slow(self, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        extra_ms = _convert("disk-slow", arguments, _DiskSlow).extra_ms
        if extra_ms < 0:
            raise ValueError(f"disk-slow: extra_ms must not be negative, got {extra_ms}")
        self._env.real_disk.extra_ms = extra_ms
        return {"extra_ms": extra_ms}

    async def _disk_fail(self, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        error = _convert("disk-fail", arguments, _DiskFail).error
        self._env.real_disk.error = None if error is None else getattr(errno, error)
        return {"error": error}

    async def _disk_seen(self, _: Mapping[str, Any]) -> Mapping[str, Any]:
        return self._env.metered_disk.sync_counts()

    async def _disk_counts(self, _: Mapping[str, Any]) -> Mapping[str, Any]:
        return msgspec.structs.asdict(self._env.real_disk.counts())

    async def _tear(self, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        seed = _convert("tear", arguments, _Tear).seed
        stream = Random(seed).stream("tear", self._env.node)
        return self._env.real_disk.tear(stream)

    async def _probe_send(self, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        probe = _convert("probe-send", arguments, _ProbeSend)
        at_ns = time.monotonic_ns()
        sent = self._links.probe_send(probe.to, probe.nonce, probe.wait_s)
        return {"sent": sent, "at_ns": at_ns}

    async def _probe_seen(self, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        at_ns = self._links.probe_seen(_convert("probe-seen", arguments, _ProbeSeen).nonce)
        return {"seen": at_ns is not None, "at_ns": at_ns}

    async def _echo(self, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        echo = _convert("echo", arguments, _Echo)
        timeout_s = echo.timeout_s
        if timeout_s is None:
            timeout_s = 1.0 if echo.timeout_ms is None else echo.timeout_ms / 1000
        round_trip_ms = await self._links.echo(echo.to, timeout_s)
        if round_trip_ms is None:
            raise ValueError(
                f"the echo request got no response from {echo.to} within {timeout_s} s"
            )
        return {"round_trip_ms": round_trip_ms, "ms": round_trip_ms}

    async def _link_counts(self, _: Mapping[str, Any]) -> Mapping[str, Any]:
        counts = self._links.counts()
        return {
            "sent": {peer: count.sent for peer, count in counts.items()},
            "dropped": {peer: count.dropped for peer, count in counts.items()},
            "connected": {peer: count.connected for peer, count in counts.items()},
            "received": {
                peer: {
                    "received": count.received,
                    "duplicates": count.duplicates,
                    "reordered": count.reordered,
                    "lateness_ns": count.lateness_ns,
                }
                for peer, count in counts.items()
            },
        }


def _convert(verb: str, arguments: Mapping[str, Any], kind: type[T]) -> T:
    try:
        return msgspec.convert(arguments, kind)
    except msgspec.ValidationError as error:
        raise ValueError(f"{verb}: {error}") from error
