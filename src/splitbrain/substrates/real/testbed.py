"""The base of all testbeds with real nodes: files, ports, events, clocks, and closing everything.

::

    <run>/logs/n1.log      standard output and error of n1; also logs of the proxies
    <run>/data/n1/         data of n1; removed at the end unless ``keep-data``
    <run>/config/n1/       the program's files
    <run>/events/n1.jsonl  events that n1 reports
    <sockets>/n1           n1's control socket, in a short private directory
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import functools
import os
import shutil
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, Generic, Self, TypeVar, cast

import msgspec

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Links, Net, NodeCrash, RunInfo
from splitbrain.env import Caller
from splitbrain.env.nesting import decode_json
from splitbrain.errors import HostError, UnknownName
from splitbrain.substrates.real.node import Host, Paths, RealNode
from splitbrain.substrates.tools.private import make_private, private_path, remove_private

HOST = "127.0.0.1"


_EVENT_POLL_S = 0.08
_CONTROL_S = 2.0
_CHUNK = 1 << 18
_LINE_BYTES_MAX = 1 << 20

T = TypeVar("T")
H = TypeVar("H", bound=Host)


class RealOptions(Options, owner="local, netns, docker, ssh"):
    keep_data: bool = option(False, "Keep the nodes' data in the run directory after the run.")

    @classmethod
    def from_spec(cls, spec: TestSpec) -> Self:
        """The options of a test.  Raises RequestError if they are invalid for that test."""
        declarations = cls.declarations()
        for name, value in spec.options.items():
            if name in declarations:
                declarations[name].check(name, value)
        options = cls.of(spec)
        options.validate(spec)
        return options

    def validate(self, spec: TestSpec) -> None:
        """Reject values that the declarations allow, but that conflict or do not fit the test."""


class ReservedPort:
    """A loopback port that is reserved for one node: ``port``, or any free one if that is 0.

    A bound socket that does not listen reserves it for the whole run.  So the kernel gives the port
    to no other program, not even while the node is dead.  The node can still listen there, because
    both sockets have SO_REUSEADDR.
    """

    def __init__(self, port: int = 0) -> None:
        try:
            self._socket = _bind(port)
        except OSError as error:
            if port:
                raise HostError(
                    f"port {port} of {HOST} is not available: {error.strerror}; find out who uses it "
                    f"with 'ss -tanp sport = :{port}', or choose another port-base"
                ) from error
            raise HostError(
                f"no free port on {HOST}: {error.strerror}; 'ss -tan' lists the connections that use "
                "them"
            ) from error
        self.number: int = self._socket.getsockname()[1]

    def check_free(self, node: str) -> None:
        """Raise HostError if another program uses the port."""
        try:
            _bind(self.number).close()
        except OSError as error:
            raise HostError(
                f"node {node}: port {self.number} is in use by another program "
                f"({error.strerror}); find "
                f"it with 'ss -ltnp sport = :{self.number}' and end it, or try again"
            ) from error

    def close(self) -> None:
        self._socket.close()


def _bind(port: int) -> socket.socket:
    sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((HOST, port))
    except OSError:
        sock.close()
        raise
    return sock


class RunFiles:
    """The files of one run; directories outside the run directory are journaled."""

    def __init__(self, run: RunInfo) -> None:
        self._run = run
        self._created: list[tuple[int, str]] = []
        self.sockets = self._create_private("sockets")
        self.directory = (
            os.path.abspath(run.directory) if run.directory else self._create_private("run")
        )
        try:
            for kind in ("logs", "events"):
                os.makedirs(f"{self.directory}/{kind}", exist_ok=True)
            for node in run.spec.nodes:
                for kind in ("data", "config"):
                    os.makedirs(f"{self.directory}/{kind}/{node}", exist_ok=True)
        except OSError as error:
            self.remove(keep_data=True)
            raise HostError(
                f"cannot make {error.filename}: {error.strerror}; choose another --store"
            ) from error

    def log(self, name: str) -> str:
        """The log of a node, or of the proxies."""
        return f"{self.directory}/logs/{name}.log"

    def data(self, node: str) -> str:
        return f"{self.directory}/data/{node}"

    def config(self, node: str) -> str:
        return f"{self.directory}/config/{node}"

    def events(self, node: str) -> str:
        """The file to which the node appends its events."""
        return f"{self.directory}/events/{node}.jsonl"

    def control(self, node: str) -> str:
        return f"{self.sockets}/{node}"

    def paths(self, node: str, address: str, ports: Mapping[str, str]) -> Paths:
        """The paths of a node that uses this machine's files."""
        return Paths(
            address=address,
            ports=ports,
            data_dir=self.data(node),
            config_dir=self.config(node),
            control_path=self.control(node),
            events_path=self.events(node),
            python=sys.executable,
            log=self.log(node),
            events=self.events(node),
            control_file=self.control(node),
        )

    def remove(self, *, keep_data: bool) -> None:
        """Remove the directories outside the run directory, and the nodes' data."""
        if not keep_data:
            shutil.rmtree(f"{self.directory}/data", ignore_errors=True)
        while self._created:
            act, path = self._created.pop()
            if not remove_private(path, self._run.label):
                raise HostError(
                    f"cannot remove {path}: this run did not create it; check it yourself"
                )
            self._run.journal.undone(act)

    def _create_private(self, purpose: str) -> str:
        path = private_path(purpose, self._run.label)
        act = self._run.intend("make-directory", path, undo="remove-directory")
        try:
            make_private(path, self._run.label)
        except HostError:
            self._run.journal.undone(act)
            self.remove(keep_data=True)
            raise
        self._created.append((act, path))
        self._run.journal.done(act)
        return path


class _EventReader:
    """Reads the events that nodes append to their files.

    A node appends JSON objects with ``base_monotonic_ns``, the machine's CLOCK_MONOTONIC, which all its
    processes share.  That becomes ``time_ns`` since the test began.  Lines that were torn by a kill are
    skipped.

    Args:
        files: path by node.
        start_ns: CLOCK_MONOTONIC when the test began.
        sink: called with each event.
    """

    def __init__(
        self, files: Mapping[str, str], start_ns: int, sink: Callable[[Mapping[str, Any]], None]
    ) -> None:
        self._files = files
        self._start_ns = start_ns
        self._sink = sink
        self._fds: dict[str, int] = {}
        self._partial_lines: dict[str, bytes] = {}

    def poll(self) -> None:
        """Pass on all new events."""
        for node, path in self._files.items():
            self._poll(node, path)

    def _poll(self, node: str, path: str) -> None:
        if node not in self._fds:
            try:
                self._fds[node] = os.open(path, os.O_RDONLY)
            except FileNotFoundError:
                return
        while data := os.read(self._fds[node], _CHUNK):
            *lines, partial_line = (self._partial_lines.get(node, b"") + data).split(b"\n")
            self._partial_lines[node] = (
                partial_line if len(partial_line) < _LINE_BYTES_MAX else b""
            )
            for line in lines:
                try:
                    event = decode_json(line, dict)
                    base_ns = int(event.pop("base_monotonic_ns"))
                except (msgspec.MsgspecError, KeyError, TypeError, ValueError):
                    continue
                self._sink({**event, "time_ns": base_ns - self._start_ns, "node": node})

    def close(self) -> None:
        """Read the last events and close the files."""
        self.poll()
        for fd in self._fds.values():
            os.close(fd)
        self._fds.clear()


class RealClocks(Generic[H]):
    """Clock and disk faults, set through the nodes' control sockets.

    They are part of the node's process, so a restarted node has correct clocks and a working disk.
    A dead node raises ``ConnectionError``, a paused one ``TimeoutError``.  Programs without a
    control socket never have such faults, and healing them does nothing.
    """

    def __init__(self, nodes: Mapping[str, RealNode[H]], run: RunInfo) -> None:
        self._nodes = nodes
        self._run = run

    async def jump(self, node: str, delta_ms: float) -> None:
        await self._set(node, {"offset_ns": round(delta_ms * 1e6)})

    async def strobe(self, node: str, delta_ms: float, period_ms: float) -> None:
        strobe = {"delta_ns": round(delta_ms * 1e6), "period_ns": round(period_ms * 1e6)}
        await self._set(node, {"strobe": strobe})

    async def drift(self, node: str, rate: float) -> None:
        await self._set(node, {"rate": rate})

    async def reset(self, node: str) -> None:
        if self._nodes[node].controllable:
            await self._set(node, {"reset": True})

    async def _set(self, node: str, arguments: Mapping[str, Any]) -> None:
        await self.command(node, "clock-set", arguments)

    async def command(self, node: str, verb: str, arguments: Mapping[str, Any]) -> None:
        # The fault ends with the node's process, so it need not be undone.
        act = self._run.intend(verb, node, arguments=dict(arguments), undo="")
        await self._nodes[node].control(verb, arguments, timeout_s=_CONTROL_S)
        self._run.journal.done(act)


class RealTestbed(abc.ABC, Generic[H]):
    """The part of ``contracts.testbed.Testbed`` that all substrates with real nodes share.

    Args:
        keep_data: leave the nodes' data in the run directory.
    """

    net: Net

    def __init__(self, run: RunInfo, *, keep_data: bool) -> None:
        self.run = run
        self.files = RunFiles(run)
        self.random = run.random.child("substrate")
        self.nodes: dict[str, RealNode[H]] = {}
        self.clock = RealClocks(self.nodes, run)
        self._keep_data = keep_data
        self._start_ns = time.monotonic_ns()
        self._crashes: list[NodeCrash] = []
        self._event_task: asyncio.Task[None] | None = None
        self._closed = False
        files = {name: self.files.events(name) for name in run.spec.nodes}
        self._events = _EventReader(files, self._start_ns, run.events)

    async def open(self) -> Self:
        """Open the testbed and return it; on failure it is closed again."""
        try:
            await self._open()
        except BaseException:
            # Report why it cannot be opened, not why it cannot be closed.
            with contextlib.suppress(Exception):
                await self.close()
            raise
        return self

    @abc.abstractmethod
    async def _open(self) -> None:
        """Make the nodes' hosts and ``add`` them, make the links, then ``start_event_reader``."""

    def add(self, host: H) -> None:
        """Add a node; call this in the spec's order."""
        self.nodes[host.name] = RealNode(
            host, self.run, time_ns=self.time_ns, on_crash=self._crashes.append
        )

    def start_event_reader(self) -> None:
        """Begin to read the nodes' events.

        An event ``test-start`` has the time of day, by which logs can be compared.
        """
        self.run.events(
            {"kind": "test-start", "time_ns": self.time_ns(), "wall_ns": time.time_ns()}
        )
        self._event_task = asyncio.create_task(self._read_events())

    async def _read_events(self) -> None:
        while True:
            self._events.poll()
            await asyncio.sleep(_EVENT_POLL_S)

    def node(self, name: str) -> RealNode[H]:
        if name not in self.nodes:
            raise UnknownName("node", name, self.nodes)
        return self.nodes[name]

    def links(self, node: str) -> Links:
        """For each other node the address that ``node`` connects to: here the node's own."""
        return Links.direct(self.nodes, node)

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        return self.node(node).ports[port] if port else self.node(node).address

    def caller(self, client: str, *, near: str = "") -> Caller | None:
        """None: clients use the network."""
        return None

    def time_ns(self) -> int:
        """CLOCK_MONOTONIC since the testbed was opened."""
        return time.monotonic_ns() - self._start_ns

    async def settle(self) -> None:
        """Make durable what the nodes have written so far, as if they had been set up long ago.

        Servers do not sync everything that they write while they are being installed.
        """
        disks = [node.host.disk for node in self.nodes.values()]
        await gather_all(disk.sync_all() for disk in disks if disk is not None)

    async def slow_disk(self, node: str, extra_ms: float) -> None:
        """Let each fsync of ``node`` take ``extra_ms`` longer; 0 heals."""
        disk = self.node(node).host.disk
        if disk is not None:
            await disk.slow(extra_ms)
        elif extra_ms or self.node(node).controllable:
            await self.clock.command(node, "disk-slow", {"extra_ms": extra_ms})

    async def fail_disk(self, node: str, error: str | None) -> None:
        """Let the disk of ``node`` fail with ``error``; None heals."""
        disk = self.node(node).host.disk
        if disk is not None:
            await disk.fail(error)
        elif error is not None or self.node(node).controllable:
            await self.clock.command(node, "disk-fail", {"error": error})

    def crashes(self) -> Sequence[NodeCrash]:
        """The crashes since the last call."""
        crashes = tuple(self._crashes)
        self._crashes.clear()
        return crashes

    # -- the end -----------------------------------------------------------------------------

    async def close(self) -> None:
        """End every node, read the last events, and remove everything that the testbed has made.

        Each step is tried, even if others fail; then the first failure is raised.
        """
        if self._closed:
            return
        self._closed = True
        failures: list[Exception] = []
        for step in (
            self._end_nodes,
            self._end_links,
            self._clean_hosts,
            self._stop_event_reader,
            self._disconnect,
            self._remove_files,
        ):
            try:
                await step()
            except Exception as error:  # noqa: BLE001 - the rest must be closed; raised below
                failures.append(error)
        if failures:
            raise failures[0]

    async def _end_nodes(self) -> None:
        await gather_all(node.kill() for node in self.nodes.values())

    @abc.abstractmethod
    async def _end_links(self) -> None:
        """Heal the links, and end the proxies or agents."""

    async def _clean_hosts(self) -> None:
        """Copy the nodes' data if they are to be kept, and clean up the nodes' hosts."""

    async def _stop_event_reader(self) -> None:
        if self._event_task is not None:
            self._event_task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._event_task
        self._events.close()

    async def _disconnect(self) -> None:
        """Release ports and connections."""

    async def _remove_files(self) -> None:
        self.files.remove(keep_data=self._keep_data)


async def gather_all(awaitables: Iterable[Awaitable[T]]) -> list[T]:
    """Await all at the same time, even if some fail; then raise the first failure."""
    results = await asyncio.gather(*awaitables, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return cast("list[T]", results)


@functools.cache
def _why_no_mounts() -> str | None:
    """Cached, because it starts a process."""
    from splitbrain.substrates.lossy_disk.client import why_impossible

    return why_impossible()


_STALE_NEEDS = "single messages are held back for seconds in simulation only; use --on sim"


class RealSubstrate(abc.ABC):
    """The part of ``contracts.testbed.Substrate`` that all substrates with real nodes share."""

    name: str

    @property
    def supports(self) -> frozenset[Fault]:
        """The faults that can be injected here and now."""
        return frozenset(Fault) - self.missing.keys()

    @property
    def missing(self) -> Mapping[Fault, str]:
        """The other faults, and how to make each possible."""
        return {Fault.STALE: _STALE_NEEDS, **self.missing_here}

    @property
    @abc.abstractmethod
    def missing_here(self) -> Mapping[Fault, str]:
        """The faults that are possible on some real nodes, but not here, and what would help."""

    def why_no_mounts(self, spec: TestSpec) -> str | None:
        """Why programs cannot have disks with faults, and what would help; None if they can.

        Such a disk is a file system of ours, see ``substrates.lossy_disk``, here on this machine.
        """
        return _why_no_mounts()

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        """Run ``main`` to its end on a new asyncio event loop."""
        return asyncio.run(cast("Coroutine[Any, Any, T]", main()))

    async def open(self, run: RunInfo) -> RealTestbed[Any]:
        """Make and open the testbed.  Call ``heal`` before, to undo what dead runs have left behind.

        Raises:
            HostError: something that it needs is missing, or fails.
            RequestError: an option of the substrate is malformed.
        """
        testbed = await self._testbed(run)
        return await testbed.open()

    @abc.abstractmethod
    async def _testbed(self, run: RunInfo) -> RealTestbed[Any]:
        """Make the testbed, without opening it."""
