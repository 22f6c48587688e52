"""Runs the user's program on a node, and carries its messages: ``python relay.py FILE``.

The program reads messages from its standard input and prints messages to its standard output, one
JSON object per line. The relay is its parent process. It forwards the lines over one TCP connection
to each other node, and over one connection that the test opens for clients and services.
In a simulation, the relay is a thread of the program's process instead (see ``accompany``).

FILE contains a JSON object with these keys::

    node, listen, peers    this node's name and host:port, and the addresses of the other nodes
    program                the program's argv
    greetings              bodies of requests that the program must reply to before any other
    patience_s             messages between nodes are dropped after this time (null: never)
    latency_ms, spread     the mean latency between nodes, and its distribution: ``constant``,
                           ``uniform`` or ``exponential``
    seed                   the random seed for latencies

TCP never loses messages, so those sent during a partition would arrive after it heals. Maelstrom
programs are written for a network that drops them. Each message therefore carries an expiry time on
the receiver's clock. After sending, the sender queries that clock, and reconnects if there is no
reply.

The first line of a connection identifies the peer that opened it::

    peer n1      Node n1. ``? 12.5`` queries the time, ``= 12.5 900.1`` is the reply with the
                 receiver's time, and ``901.1 {...}`` is a message that expires at 901.1.
    ours         The test. Messages follow in both directions. The relay also reports
                 {"ready": true} after all greetings, {"broken": "reason"} if the program
                 violated the protocol, and {"counts": {...}} in reply to ``counts``.

This file is copied to the node, so it must use only the standard library.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import random
import signal
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable
from typing import Any, NoReturn

BROKEN = 65
"""The exit status if the program violated the protocol."""
FAILED = "-- splitbrain's launcher failed: "
"""A copy of ``splitbrain.env.launchers.FAILED``, which is not on the node."""
SERVICES = {
    **dict.fromkeys(("lin-kv", "seq-kv", "lww-kv"), ("read", "write", "cas")),
    "lin-tso": ("ts",),
}
"""The request types that each service supports."""

_TIME_REQUEST_S = 0.2
_IDLE_S = 1.0
_RECONNECT_S = 0.05
_NEVER_S = 1e9
_LINE_MAX = 1 << 28
_EXCERPT_MAX = 200
_UNDELIVERED_MAX = 10_000

Json = dict[str, Any]


def parse_message(line: bytes) -> Json:
    """Parse a line that the program printed.

    >>> parse_message(b'{"src": "n1", "dest": "n2", "body": {}}')["dest"]
    'n2'
    >>> parse_message(b"Listening")
    Traceback (most recent call last):
    ...
    ValueError: the line is not a JSON object

    Raises:
        ValueError: the line is not a valid message.
    """
    try:
        message = json.loads(line)
    except ValueError:
        message = None
    if not isinstance(message, dict):
        raise ValueError("the line is not a JSON object")
    for name, json_type, type_name in (
        ("src", str, "string"),
        ("dest", str, "string"),
        ("body", dict, "object"),
    ):
        if not isinstance(message.get(name), json_type):
            raise ValueError(f"the field {name!r} is missing or is not a JSON {type_name}")
    return message


class Peer:
    """The connection to another node. While it is down, messages are queued until they expire."""

    def __init__(self, node: str, address: str, ttl_s: float) -> None:
        self._hello = f"peer {node}\n".encode()
        self._host, _, port = address.rpartition(":")
        self._port = int(port)
        self._ttl_s = ttl_s
        self._unsent: deque[tuple[float, bytes]] = deque()
        self._writer: asyncio.StreamWriter | None = None
        self._sent = asyncio.Event()
        self._clock_offset_s = 0.0
        """The other node's clock minus the local clock."""

    def send(self, line: bytes) -> None:
        expires_at = time.monotonic() + self._ttl_s
        if self._writer is not None:
            self._write(self._writer, expires_at, line)
            return
        while self._unsent and self._unsent[0][0] < time.monotonic():
            self._unsent.popleft()
        self._unsent.append((expires_at, line))

    def _write(self, writer: asyncio.StreamWriter, expires_at: float, line: bytes) -> None:
        writer.write(b"%.3f %s" % (expires_at + self._clock_offset_s, line))
        self._sent.set()

    async def keep_connected(self) -> None:
        """Connect, and reconnect whenever the other node stops responding."""
        while True:
            with contextlib.suppress(OSError, ValueError):  # OSError includes TimeoutError
                async with asyncio.timeout(2 * self._ttl_s):
                    reader, writer = await asyncio.open_connection(self._host, self._port)
                try:
                    writer.write(self._hello)
                    await self._exchange_times(reader, writer)
                finally:
                    self._writer = None
                    writer.transport.abort()
            await asyncio.sleep(_RECONNECT_S)

    async def _exchange_times(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Query the peer's time at first, after sends and periodically, until a query times out."""
        reply = asyncio.ensure_future(reader.readline())
        try:
            while True:
                writer.write(b"? %.6f\n" % time.monotonic())
                await asyncio.wait([reply], timeout=2 * self._ttl_s)  # one round trip
                if not reply.done():
                    return
                _, request_time, remote_time = reply.result().split()
                self._clock_offset_s = (
                    float(remote_time) - (float(request_time) + time.monotonic()) / 2
                )
                self._writer = writer
                while self._unsent:
                    self._write(writer, *self._unsent.popleft())
                reply = asyncio.ensure_future(reader.readline())
                await asyncio.sleep(_TIME_REQUEST_S)
                sent = asyncio.ensure_future(self._sent.wait())
                await asyncio.wait(
                    [reply, sent], timeout=_IDLE_S, return_when=asyncio.FIRST_COMPLETED
                )
                sent.cancel()
                if reply.done():  # no query is pending, so the connection was closed
                    return
                self._sent.clear()
        finally:
            reply.cancel()


class Relay:
    """Connects one node's program to the other nodes and to the test."""

    def __init__(self, settings: Json) -> None:
        self._node: str = settings["node"]
        self._listen: str = settings["listen"]
        self._argv: list[str] = settings["program"]
        self._greetings: list[Json] = settings["greetings"]
        ttl_s = settings["patience_s"] or _NEVER_S
        self._peers = {
            name: Peer(self._node, address, ttl_s)
            for name, address in settings["peers"].items()
        }
        self._latency = _latency(settings)
        self._test_writer: asyncio.StreamWriter | None = None
        self._undelivered: deque[bytes] = deque(maxlen=_UNDELIVERED_MAX)
        """Messages that are queued while the test is not connected."""
        self._ready = False
        """Whether the program has replied to all greetings."""
        self._greeting_reply: asyncio.Future[Json]
        self._stdin: asyncio.StreamWriter | asyncio.WriteTransport | None = None
        self._counts = {"servers": 0, "clients": 0}
        self._unknown_nodes: set[str] = set()
        self._server: asyncio.Server
        self._tasks: list[asyncio.Task[None]] = []

    async def run(self) -> int:
        """Run until the program exits, and return its exit status."""
        if os.path.dirname(self._argv[0]) == os.path.join(os.path.dirname(__file__), "program"):
            os.chmod(self._argv[0], 0o755)  # noqa: S103  # copying dropped the executable bit
        program = await asyncio.create_subprocess_exec(
            *self._argv,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            limit=_LINE_MAX,
        )
        assert program.stdin is not None
        assert program.stdout is not None
        if not await self._carry_messages(program.stdin, program.stdout):
            program.kill()
            return BROKEN
        status = await program.wait()
        ending = f"signal {-status}" if status < 0 else f"exit status {status}"
        _log(f"the program exited unexpectedly ({ending})")
        return status if status > 0 else 1

    async def run_on_pipes(self, input_fd: int, output_fd: int) -> None:
        """Carry the messages of a program that runs in this process."""
        loop, stdout = asyncio.get_running_loop(), asyncio.StreamReader(_LINE_MAX)
        stdin, _ = await loop.connect_write_pipe(asyncio.Protocol, os.fdopen(input_fd, "wb", 0))
        await loop.connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(stdout), os.fdopen(output_fd, "rb", 0)
        )
        if not await self._carry_messages(stdin, stdout):
            os._exit(BROKEN)

    async def _carry_messages(
        self, stdin: asyncio.StreamWriter | asyncio.WriteTransport, stdout: asyncio.StreamReader
    ) -> bool:
        """Run until the program's output ends. Return False at once if it violates the protocol."""
        self._stdin = stdin
        self._greet(0)  # must be the first message that the program receives
        host, _, port = self._listen.rpartition(":")
        self._server = await asyncio.start_server(
            self._accept, host, int(port), limit=_LINE_MAX
        )
        self._tasks += [
            asyncio.ensure_future(peer.keep_connected()) for peer in self._peers.values()
        ]
        self._tasks.append(asyncio.ensure_future(self._exchange_greetings()))
        for task in self._tasks:
            task.add_done_callback(_exit_on_error)
        while line := await stdout.readline():
            if not line.strip():
                continue
            try:
                message = parse_message(line)
            except (ValueError, RecursionError) as error:
                too_deep = isinstance(error, RecursionError)
                reason = "a value is nested too deeply" if too_deep else error
                await self._report_protocol_error(
                    f"the program printed an invalid message {_excerpt(line)!r}: {reason}",
                    too_deep=too_deep,
                )
                return False
            self._route(message, line.rstrip() + b"\n")
        return True

    # --- the program --------------------------------------------------------------------------

    def _greet(self, number: int) -> None:
        body = {**self._greetings[number], "msg_id": number + 1}
        self._greeting_reply = asyncio.get_running_loop().create_future()
        self._send_to_program(_line({"src": "c0", "dest": self._node, "body": body}))

    async def _exchange_greetings(self) -> None:
        """Send the greetings in order, waiting for the reply to each one."""
        for number, body in enumerate(self._greetings):
            if number:
                self._greet(number)
            reply = await self._greeting_reply
            if reply.get("type") != f"{body['type']}_ok":
                excerpt = _excerpt(_line(reply))
                await self._report_protocol_error(
                    f"the program replied to {body['type']} with {excerpt}, but "
                    f"{body['type']}_ok was expected"
                )
                os._exit(BROKEN)
        self._ready = True
        self._report({"ready": True})

    def _send_to_program(self, line: bytes) -> None:
        assert self._stdin is not None
        self._stdin.write(line)

    def _route(self, message: Json, line: bytes) -> None:
        dest = message["dest"]
        if dest == "c0":
            if not self._greeting_reply.done():
                self._greeting_reply.set_result(message["body"])
        elif dest in self._peers:
            self._counts["servers"] += 1
            self._after_latency(lambda: self._peers[dest].send(line))
        elif dest == self._node:
            self._counts["servers"] += 1
            self._after_latency(lambda: self._send_to_program(line))
        elif dest in SERVICES:
            self._counts["servers"] += 1
            if message["body"].get("type") in SERVICES[dest]:
                self._after_latency(lambda: self._send_to_test(line))
            else:
                types = ", ".join(SERVICES[dest])
                _log(f"dropped {_excerpt(line)}: {dest} supports only {types}")
        elif dest.startswith("c"):
            self._counts["clients"] += 1
            self._send_to_test(line)
        elif dest not in self._unknown_nodes:
            self._unknown_nodes.add(dest)
            _log(f"dropped {_excerpt(line)}: there is no node {dest!r}")

    def _after_latency(self, send: Callable[[], None]) -> None:
        delay_s = self._latency()
        if delay_s:
            asyncio.get_running_loop().call_later(delay_s, send)
        else:
            send()

    async def _report_protocol_error(self, problem: str, *, too_deep: bool = False) -> None:
        """Report a protocol violation to the log and to the test."""
        _log(f"protocol violation: {problem}")
        self._report({"broken": problem, "too_deep": too_deep})
        if self._test_writer is not None:
            with contextlib.suppress(OSError):
                await self._test_writer.drain()
                self._test_writer.close()
                await self._test_writer.wait_closed()

    # --- incoming connections ---------------------------------------------------------------------

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, ValueError):
            hello = (await reader.readline()).split()
            if hello[:1] == [b"peer"]:
                await self._read_peer(reader, writer)
            elif hello == [b"ours"]:
                self._test_writer = writer
                if self._ready:
                    self._report({"ready": True})
                while self._undelivered:
                    writer.write(self._undelivered.popleft())
                await self._read_test(reader)
        writer.close()

    async def _read_peer(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        while line := await reader.readline():
            time_field, _, payload = line.partition(b" ")
            if time_field == b"?":
                writer.write(b"= %s %.6f\n" % (payload.strip(), time.monotonic()))
            elif payload.endswith(b"\n") and time.monotonic() <= float(time_field):
                self._send_to_program(payload)

    async def _read_test(self, reader: asyncio.StreamReader) -> None:
        while line := await reader.readline():
            if line == b"counts\n":
                self._report({"counts": self._counts})
            elif not line.endswith(b"\n"):
                return  # truncated by a partition or a kill
            elif line.startswith(b'{"src":"c'):
                self._counts["clients"] += 1
                self._send_to_program(line)
            else:
                self._counts["servers"] += 1
                self._after_latency(lambda line=line: self._send_to_program(line))  # type: ignore[misc]

    def _report(self, report: Json) -> None:
        self._send_to_test(_line(report))

    def _send_to_test(self, line: bytes) -> None:
        if self._test_writer is None or self._test_writer.is_closing():
            self._undelivered.append(line)
        else:
            self._test_writer.write(line)


def _exit_on_error(task: asyncio.Task[None]) -> None:
    """Exit after an internal error, which would otherwise look like a bug in the program."""
    if not task.cancelled() and (error := task.exception()) is not None:
        _fail(error)


def _fail(error: BaseException) -> NoReturn:
    traceback.print_exception(type(error), error, error.__traceback__)
    _log(f"{FAILED}{error!r}")
    os._exit(1)


def _latency(settings: Json) -> Callable[[], float]:
    """Return a function that draws the latency of a message between nodes, in seconds."""
    mean_s, generator = settings["latency_ms"] / 1000, random.Random(settings["seed"])
    if not mean_s:
        return lambda: 0.0
    return {
        "constant": lambda: mean_s,
        "uniform": lambda: generator.uniform(0, 2 * mean_s),
        "exponential": lambda: generator.expovariate(1 / mean_s),
    }[settings["spread"]]


def _line(value: Json) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode() + b"\n"


def _log(text: str) -> None:
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()


def _excerpt(line: bytes) -> str:
    text = line.decode(errors="replace").strip()
    return text if len(text) <= _EXCERPT_MAX else f"{text[:_EXCERPT_MAX]}..."


def accompany(input_fd: int, output_fd: int, settings_path: str) -> None:
    """Run the relay in a thread of a simulated program. See ``splitbrain.guest.companion``."""
    with open(settings_path, encoding="utf-8") as file:
        relay = Relay(json.load(file))
    loop = asyncio.SelectorEventLoop()  # asyncio.run would register this thread with threading
    task = loop.create_task(relay.run_on_pipes(input_fd, output_fd))
    task.add_done_callback(_exit_on_error)
    loop.run_forever()


def main() -> NoReturn:
    sys.excepthook = lambda _kind, error, _traceback: _fail(error)
    with open(sys.argv[1], encoding="utf-8") as file:
        settings = json.load(file)
    os.environ.pop("SPLITBRAIN_LAUNCHER", None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        status = asyncio.run(Relay(settings).run())
    except OSError as error:
        program = " ".join(settings["program"])
        _log(f"{FAILED}cannot run {program!r}: {error.strerror or error}")
        status = 1
    os._exit(status)


if __name__ == "__main__":
    main()
