"""The base of all testbeds with real nodes, covering files, ports, events, clocks and cleanup.

::

    <run>/logs/n1.log      n1's standard output and error (the proxies also log to logs/)
    <run>/logs/n1.times    when each part of that log arrived
    <run>/config/n1/       the program's configuration files
    <run>/events/n1.jsonl  events reported by n1
    <sockets>/n1           n1's control socket, in a private directory with a short path
    <private>/data/n1/     n1's data, in a private directory outside the user's project

After the nodes have stopped, their data moves to ``<run>/data`` if ``keep-data`` is set. With a
``Postmortem``, it also waits there for the verdict, so that a failed run can keep it.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import functools
import logging
import os
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any, Generic, Self, TypeVar, cast

import msgspec

from splitbrain.contracts.fault import CLOCK_FAULTS, Fault
from splitbrain.contracts.fence import OwnAddresses, OwnsAddresses
from splitbrain.contracts.option import Options, option, split_list
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import (
    ChangesProgramClocks,
    DoctorRow,
    HasRunFiles,
    HasRunInfo,
    RunsProcesses,
    Settles,
)
from splitbrain.contracts.testbed import FindsUnixLinks, Links, Net, NodeCrash, Program, RunInfo
from splitbrain.env import Caller
from splitbrain.env.nesting import decode_json
from splitbrain.env.platforms import platform_problem
from splitbrain.env.removal import remove_directory
from splitbrain.env.tasks import run_loop
from splitbrain.errors import HostError, RequestError, UnknownName
from splitbrain.substrates.clocks.client import impossible_faults, problems_here
from splitbrain.substrates.real.clock_faults import RealClocks
from splitbrain.substrates.real.links import RealNet
from splitbrain.substrates.real.log_files import LogFiles
from splitbrain.substrates.real.log_times import SAMPLE_S, LogTimes
from splitbrain.substrates.real.node import Host, Paths, RealNode
from splitbrain.substrates.real.own_addresses import (
    find_own_addresses,
    find_process_connections,
    find_unix_connections,
)
from splitbrain.substrates.real.postmortem import NodeFiles, pack_data
from splitbrain.substrates.sockets.unix_links import UnixLink, UnixLinks
from splitbrain.substrates.tools.data_archive import REST
from splitbrain.substrates.tools.private import make_private, private_path, remove_private

HOST = "127.0.0.1"


_EVENT_POLL_S = 0.08
_CHUNK = 1 << 18
_LINE_BYTES_MAX = 1 << 20

_logger = logging.getLogger(__name__)

T = TypeVar("T")
H = TypeVar("H", bound=Host)
Packer = Callable[[str, int], Awaitable[Mapping[str, str]]]
"""Packs a node's data into a local file of at most some bytes, and returns what it has omitted."""


class RealOptions(Options, owner="local, netns, docker, ssh"):
    keep_data: bool = option(False, "Keep the nodes' data in the run directory after the run.")
    failed_data_mb: float = option(
        10.0,
        "How many megabytes of each node's compressed data a run keeps if it is not valid "
        "(0: none).",
    )
    log_files: str = option(
        "",
        "Log files that the server writes in its data directory, as comma-separated patterns "
        "such as log/*.log. They are copied to the run's logs. Requires --on local or netns.",
    )

    @property
    def log_patterns(self) -> Sequence[str]:
        return split_list(self.log_files)

    @classmethod
    def from_spec(cls, spec: TestSpec) -> Self:
        """Read the options from a test spec. Raise RequestError if they are invalid for that test."""
        declarations = cls.declarations()
        for name, value in spec.options.items():
            if name in declarations:
                declarations[name].check(name, value)
        options = cls.of(spec)
        options._validate_log_files(spec)
        options.validate(spec)
        return options

    def _validate_log_files(self, spec: TestSpec) -> None:
        if self.log_files and (spec.has_endpoints or not spec.uses_local_programs):
            raise RequestError(
                "the option log-files requires nodes that splitbrain starts with --on local or "
                "netns. Remove it, and configure the server to log to its standard error",
                option="log-files",
            )
        for pattern in self.log_patterns:
            parts = PurePosixPath(pattern).parts
            if not parts or parts[0].startswith("/") or ".." in parts or "**" in pattern:
                raise RequestError(
                    f"invalid pattern {pattern!r} in the option log-files: expected a path "
                    "relative to the data directory, without .. and **, such as log/*.log",
                    option="log-files",
                )

    def validate(self, spec: TestSpec) -> None:
        """Reject values that are valid individually, but conflict with each other or the test."""


class ReservedPort:
    """A loopback port reserved for one node. If ``port`` is 0, any free port is chosen.

    A socket that is bound but not listening holds the port for the whole run, so the kernel does
    not assign it to another program even while the node is down. The node can still listen on the
    port, because both sockets use SO_REUSEADDR.
    """

    def __init__(self, port: int = 0) -> None:
        try:
            self._socket = _bind(port)
        except OSError as error:
            if port:
                raise HostError(
                    f"port {port} on {HOST} is not available: {error.strerror}. Run 'ss -tanp "
                    f"sport = :{port}' to see what is using it, or choose other ports with "
                    "--option port-base=PORT"
                ) from error
            raise HostError(
                f"no free port on {HOST}: {error.strerror}. Run 'ss -tan' to list the "
                "connections that are using ports"
            ) from error
        self.number: int = self._socket.getsockname()[1]

    def check_free(self, node: str) -> None:
        """Raise HostError if another program uses the port."""
        try:
            _bind(self.number).close()
        except OSError as error:
            raise HostError(
                f"node {node}: port {self.number} is in use by another program "
                f"({error.strerror}). Find it with 'ss -ltnp sport = :{self.number}' and "
                "stop it, or try again"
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
    """The files of one run. Directories outside the run directory are recorded in the journal.

    Attributes:
        data_root: the directory that contains the data directory of each node.
    """

    def __init__(self, run: RunInfo) -> None:
        self._run = run
        self._created: list[tuple[int, str]] = []
        self.sockets = self.create_private("sockets")
        self.directory = (
            os.path.abspath(run.directory) if run.directory else self.create_private("run")
        )
        self._kept_data = f"{self.directory}/data"
        self.data_root = self._kept_data
        try:
            if not run.has_persistent_data:
                self._create_data_root()
            for kind in ("logs", "events"):
                os.makedirs(f"{self.directory}/{kind}", exist_ok=True)
            for node in run.spec.nodes:
                for directory in (self.data(node), self.config(node)):
                    os.makedirs(directory, exist_ok=True)
        except OSError as error:
            self._remove_private()
            raise HostError(
                f"cannot create {error.filename}: {error.strerror}. Choose another directory "
                "with --results-dir"
            ) from error

    def _create_data_root(self) -> None:
        private = self.create_private("data", holds_data=True)
        self.data_root = f"{private}/data"
        os.mkdir(self.data_root)
        if os.geteuid() == 0:  # a server may switch to another user, which must reach its data
            for directory in (private, self.data_root):
                os.chmod(directory, 0o711)  # noqa: S103

    def log(self, name: str) -> str:
        """Return the log path for a node or a helper process, such as the proxies."""
        return f"{self.directory}/logs/{name}.log"

    def data(self, node: str) -> str:
        return f"{self.data_root}/{node}"

    def config(self, node: str) -> str:
        return f"{self.directory}/config/{node}"

    def events(self, node: str) -> str:
        """Return the path of the file to which the node appends its events."""
        return f"{self.directory}/events/{node}.jsonl"

    def control(self, node: str) -> str:
        return f"{self.sockets}/{node}"

    def paths(self, node: str, address: str, ports: Mapping[str, str]) -> Paths:
        """Return the paths for a node that uses the local file system."""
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

    def move_data(self) -> bool:
        """Move the data of stopped nodes to the run directory. Return False if that needs a copy."""
        try:
            os.rename(self.data_root, self._kept_data)
        except OSError:
            return False
        return True

    def _copy_data(self) -> None:
        """Use ``cp``, because ``shutil`` fills sparse files, drops owners and fails on sockets."""
        command = ["cp", "-a", self.data_root, self.directory]
        result = subprocess.run(command, capture_output=True, text=True, errors="replace")
        if result.returncode:
            reason = result.stderr.partition("\n")[0]
            raise HostError(f"cannot keep the nodes' data in {self._kept_data}: {reason}")

    def remove_data(self) -> None:
        """Remove the data that has waited for the verdict in the run directory."""
        remove_directory(self._kept_data, ignore_errors=True)

    def remove(self, *, keep_data: bool) -> None:
        """Remove the private directories. With ``keep_data``, the run directory gets the data."""
        try:
            if keep_data and not self.move_data():
                self._copy_data()
        finally:
            self._remove_private()

    def _remove_private(self) -> None:
        """A program can leave what cannot be removed. That must not cost the run its verdict."""
        while self._created:
            act, path = self._created.pop()
            if remove_private(path, self._run.label):
                self._run.journal.undone(act)
            else:
                _logger.warning(
                    "splitbrain: warning: %s was not removed, because it contains a mount point "
                    "or another user's files. Inspect it, and remove it manually",
                    path,
                )

    def create_private(self, purpose: str, *, holds_data: bool = False) -> str:
        """Create a temporary directory outside the run directory, which ``remove`` deletes."""
        path = private_path(purpose, self._run.label, holds_data=holds_data)
        act = self._run.intend("make-directory", path, undo="remove-directory")
        try:
            make_private(path, self._run.label)
        except HostError:
            self._run.journal.undone(act)
            self._remove_private()
            raise
        self._created.append((act, path))
        self._run.journal.done(act)
        return path


class _EventReader:
    """Reads the events that nodes append to their files.

    Each event is a JSON object whose ``base_monotonic_ns`` is a reading of CLOCK_MONOTONIC, which
    all processes on a machine share. The reader converts it to ``time_ns``, the time since the test
    began. Lines truncated by a kill are skipped.

    Args:
        files: the path of each node's events file.
        start_ns: the value of CLOCK_MONOTONIC when the test began.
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
        """Deliver all new events to the sink."""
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


class RealTestbed(
    HasRunInfo, HasRunFiles, Settles, FindsUnixLinks, OwnsAddresses, abc.ABC, Generic[H]
):
    """The part of ``contracts.testbed.Testbed`` that is common to all substrates with real nodes.

    Args:
        keep_data: whether to leave the nodes' data in the run directory.
    """

    net: Net

    def __init__(self, run: RunInfo, *, keep_data: bool) -> None:
        options = RealOptions.of(run.spec)
        self.run = run
        self.files: RunFiles = RunFiles(run)
        self.random = run.random.child("substrate")
        self.nodes: dict[str, RealNode[H]] = {}
        self.clock = RealClocks(self.nodes, run)
        self._keep_data = keep_data
        limit_bytes = round(options.failed_data_mb * 1e6) if run.postmortem else 0
        self._node_files = NodeFiles(self.files.directory, limit_bytes)
        self._log_patterns = options.log_patterns
        self._log_times: list[LogTimes] = []
        self._log_task: asyncio.Task[None] | None = None
        self._start_ns = time.monotonic_ns()
        self._crashes: list[NodeCrash] = []
        self._event_task: asyncio.Task[None] | None = None
        self._unix_links = UnixLinks(self._pids)
        self._unix_task: asyncio.Task[None] | None = None
        self._closed = False
        files = {name: self.files.events(name) for name in run.spec.nodes}
        self._events = _EventReader(files, self._start_ns, run.events)

    async def open(self) -> Self:
        """Open the testbed and return it. If opening fails, the testbed is closed."""
        try:
            await self._open()
        except BaseException:
            # An error during cleanup must not hide the original error.
            with contextlib.suppress(Exception):
                await self.close()
            raise
        if isinstance(net := self.net, RealNet):
            self._unix_task = asyncio.create_task(self._unix_links.watch(lambda: net.cut_links))
        return self

    def _pids(self) -> Mapping[str, Sequence[int]]:
        return {name: node.host.pids() for name, node in self.nodes.items()}

    def unix_links(self) -> Sequence[UnixLink] | None:
        if self._unix_links.is_blind and not self._unix_links.bypasses:
            return None
        return self._unix_links.bypasses

    @abc.abstractmethod
    async def _open(self) -> None:
        """Create and ``add`` the hosts, set up the network, and call ``start_event_reader``."""

    def add(self, host: H) -> None:
        """Add a node. Nodes must be added in the order of the spec."""
        self.nodes[host.name] = RealNode(
            host, self.run, time_ns=self.time_ns, on_crash=self._crashes.append
        )
        if not host.is_borrowed:
            self._log_times.append(LogTimes(host.paths.log))
        if self._log_patterns:
            host.log_files = LogFiles(host.paths.data_dir, self._log_patterns, host.paths.log)

    def start_event_reader(self) -> None:
        """Start reading the nodes' events.

        This also emits a ``test-start`` event with the wall-clock time, which is used to align logs
        with the history.
        """
        self.run.events(
            {"kind": "test-start", "time_ns": self.time_ns(), "wall_ns": time.time_ns()}
        )
        self._event_task = asyncio.create_task(self._read_events())
        if self.run.postmortem is not None:
            self._log_task = asyncio.create_task(self._time_logs())

    async def _time_logs(self) -> None:
        while True:
            self._sample_logs()
            await asyncio.sleep(SAMPLE_S)

    def _sample_logs(self) -> None:
        for times in self._log_times:
            times.sample()

    async def _read_events(self) -> None:
        while True:
            self._events.poll()
            await asyncio.sleep(_EVENT_POLL_S)

    def node(self, name: str) -> RealNode[H]:
        if name not in self.nodes:
            raise UnknownName("node", name, self.nodes)
        return self.nodes[name]

    def links(self, node: str) -> Links:
        """Return the addresses that ``node`` uses to reach its peers. By default, they are direct."""
        return Links.direct(self.nodes, node)

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        return self.node(node).ports[port] if port else self.node(node).address

    async def own_addresses(self) -> OwnAddresses:
        declared = [
            address
            for node in self.nodes.values()
            for address in (node.address, *node.ports.values())
        ]
        pids = self._node_pids()
        return await asyncio.to_thread(find_own_addresses, self.run.label, declared, pids)

    def process_connections(self) -> Mapping[int, str]:
        unix = find_unix_connections(self.run.label, self._node_pids())
        return find_process_connections() | unix

    def _node_pids(self) -> list[int]:
        return [pid for pids in self._pids().values() for pid in pids]

    def caller(self, client: str, *, near: str = "") -> Caller | None:
        """Return None, because clients use the network."""
        return None

    def time_ns(self) -> int:
        """Return the monotonic time since the testbed was opened."""
        return time.monotonic_ns() - self._start_ns

    async def settle(self) -> None:
        """Make everything written so far durable, as if the nodes had been set up long ago.

        Servers do not sync everything that they write during installation.
        """
        disks = [node.host.disk for node in self.nodes.values()]
        await gather_all(disk.sync_all() for disk in disks if disk is not None)

    async def slow_disk(self, node: str, extra_ms: float) -> None:
        """Add ``extra_ms`` to each of the node's fsyncs. 0 heals the fault."""
        disk = self.node(node).host.disk
        if disk is not None:
            await disk.slow(extra_ms)
        elif extra_ms or self.node(node).controllable:
            await self.clock.command(node, "disk-slow", {"extra_ms": extra_ms})

    async def fail_disk(self, node: str, error: str | None) -> None:
        """Make the node's disk fail with ``error``. None heals the fault."""
        disk = self.node(node).host.disk
        if disk is not None:
            await disk.fail(error)
        elif error is not None or self.node(node).controllable:
            await self.clock.command(node, "disk-fail", {"error": error})

    def crashes(self) -> Sequence[NodeCrash]:
        """Return the crashes since the previous call."""
        crashes = tuple(self._crashes)
        self._crashes.clear()
        return crashes

    # -- shutdown ----------------------------------------------------------------------------

    async def close(self) -> None:
        """Kill every node, read the last events, and remove everything that the testbed created.

        Every step is attempted even if an earlier one fails. The first failure is raised at the
        end.
        """
        if self._closed:
            return
        self._closed = True
        failures: list[Exception] = []
        for step in (
            self._stop_unix_watch,
            self._end_nodes,
            self._end_log_files,
            self._end_assertions,
            self._end_clock_agents,
            self._end_links,
            self._clean_hosts,
            self._stop_event_reader,
            self._stop_log_times,
            self._disconnect,
            self._remove_files,
        ):
            try:
                await step()
            except Exception as error:  # noqa: BLE001 - finish closing, then raise it
                failures.append(error)
        if failures:
            raise failures[0]

    async def _stop_unix_watch(self) -> None:
        if self._unix_task is not None:
            self._unix_task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._unix_task

    async def _end_nodes(self) -> None:
        await gather_all(node.kill() for node in self.nodes.values())

    async def _end_log_files(self) -> None:
        followers = (node.host.log_files for node in self.nodes.values())
        await gather_all(files.close() for files in followers if files is not None)

    async def _end_assertions(self) -> None:
        await gather_all(node.host.assertion_file.close() for node in self.nodes.values())

    async def _end_clock_agents(self) -> None:
        agents = (node.host.clocks for node in self.nodes.values())
        await gather_all(clocks.close() for clocks in agents if clocks is not None)

    @abc.abstractmethod
    async def _end_links(self) -> None:
        """Heal the links, and stop the proxies or agents."""

    async def _clean_hosts(self) -> None:
        """Copy the nodes' data if it is to be kept, and clean up the hosts."""

    async def _unmount_disks(self) -> None:
        """Unmount the lossy disks. Data that may be kept includes what was not synced."""

        async def unmount(host: H) -> None:
            try:
                if host.disk is not None and self._node_files.limit_bytes:
                    await host.disk.sync_all()
            except HostError as error:
                self._node_files.fetched[host.name] = {REST: str(error)}
            finally:
                await host.unmount_disk(keep=self._keep_data)

        await gather_all(unmount(node.host) for node in self.nodes.values())

    async def _fetch_failed_data(self, packers: Mapping[str, Packer]) -> None:
        """Pack data that cannot wait for the verdict, unless the run appears to be valid."""
        files, postmortem = self._node_files, self.run.postmortem
        if self._keep_data or postmortem is None or not (packers and files.limit_bytes):
            return
        task = asyncio.current_task()
        is_aborted = task is not None and task.cancelling()
        if is_aborted or not await asyncio.to_thread(postmortem.may_fail):
            reason = "the run appeared to be valid when the nodes were removed"
            files.fetched |= {node: {REST: reason} for node in packers}
            return

        async def fetch(node: str) -> None:
            try:
                os.makedirs(os.path.dirname(files.archive(node)), exist_ok=True)
                files.fetched[node] = await packers[node](
                    files.archive(node), files.limit_bytes
                )
            except (OSError, HostError) as error:  # the run must still get its verdict
                files.fetched[node] = {REST: f"cannot be copied: {error}"}
                Path(files.archive(node)).unlink(missing_ok=True)  # noqa: ASYNC240 - quick

        await gather_all(map(fetch, packers))

    async def _stop_log_times(self) -> None:
        if self._log_task is not None:
            self._log_task.cancel()
            await asyncio.wait([self._log_task])
            self._sample_logs()

    async def _stop_event_reader(self) -> None:
        if self._event_task is not None:
            self._event_task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._event_task
        self._events.close()

    async def _disconnect(self) -> None:
        """Release ports and connections."""

    async def _remove_files(self) -> None:
        if self.run.postmortem is not None:
            self.run.postmortem.finish = self._finish_postmortem
        try:
            may_need_data = self._node_files.limit_bytes and not self._keep_data
            if may_need_data and not self.files.move_data():
                await self._fetch_failed_data(
                    {
                        node: functools.partial(self._pack_data, node)
                        for node in self._own_programs()
                        if node not in self._node_files.fetched
                    }
                )
        finally:
            self.files.remove(keep_data=self._keep_data)

    async def _pack_data(self, node: str, path: str, limit_bytes: int) -> Mapping[str, str]:
        return await asyncio.to_thread(pack_data, self.files.data(node), path, limit_bytes)

    def _own_programs(self) -> Mapping[str, Sequence[Program]]:
        """Return the programs that each node has run, if splitbrain has started it."""
        return {
            name: node.programs
            for name, node in self.nodes.items()
            if node.programs and not node.host.is_borrowed
        }

    def _finish_postmortem(self, failed_run: Path | None) -> None:
        try:
            if failed_run is not None:
                self._node_files.save(failed_run, self._own_programs())
        except (OSError, HostError) as error:  # the verdict must still be reported
            _logger.warning("splitbrain: warning: cannot keep the nodes' files: %s", error)
        finally:
            if not self._keep_data:
                self.files.remove_data()


async def gather_all(awaitables: Iterable[Awaitable[T]]) -> list[T]:
    """Await everything concurrently, and raise the first failure only after all have finished."""
    results = await asyncio.gather(*awaitables, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return cast("list[T]", results)


@functools.cache
def _why_no_mounts() -> str | None:
    """Check whether lossy disks can be mounted. This starts a process, so the result is cached."""
    from splitbrain.substrates.lossy_disk.client import why_impossible

    return why_impossible()


def fuse_row(problem: str | None) -> DoctorRow:
    """Report on lossy disks for ``splitbrain doctor``, given the result of ``why_no_mounts``."""
    if problem:
        return ("FUSE", "no", problem)
    return ("FUSE", "yes", "power loss and slow, failing or full disks work with any program")


_STALE_UNSUPPORTED = (
    "only the simulator can hold back individual messages for seconds. Use --on sim"
)


class RealSubstrate(RunsProcesses, ChangesProgramClocks, abc.ABC):
    """The part of ``contracts.testbed.Substrate`` that is common to substrates with real nodes."""

    name: str

    @property
    def supports(self) -> frozenset[Fault]:
        """The faults that this substrate can inject on this machine."""
        return frozenset(Fault) - self.missing.keys()

    @property
    def missing(self) -> Mapping[Fault, str]:
        """The unavailable faults, each with a reason and a remedy."""
        if problem := platform_problem(f"the substrate {self.name}"):
            return dict.fromkeys(Fault, problem)
        return {Fault.STALE: _STALE_UNSUPPORTED, **self.missing_here}

    @property
    @abc.abstractmethod
    def missing_here(self) -> Mapping[Fault, str]:
        """The faults that only other substrates with real nodes can inject, each with a remedy."""

    @abc.abstractmethod
    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the supported faults that this spec's options rule out, each with a remedy."""

    def why_no_mounts(self, spec: TestSpec) -> str | None:
        """Return the reason why lossy disks cannot be mounted and a remedy, or None if they can.

        By default this checks the local machine. See ``substrates.lossy_disk``.
        """
        return platform_problem("injecting disk faults") or _why_no_mounts()

    def impossible_clock_faults(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the clock faults that a program without a control socket cannot have, and why.

        By default this checks the local machine. See ``substrates.clocks``.
        """
        if problem := platform_problem("changing a program's clocks"):
            return dict.fromkeys(CLOCK_FAULTS, problem)
        return impossible_faults(spec, problems_here())

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        """Run ``main`` to completion on a new asyncio event loop."""
        return run_loop(cast("Coroutine[Any, Any, T]", main()))

    async def open(self, run: RunInfo) -> RealTestbed[Any]:
        """Create and open the testbed. Call ``heal`` first, to clean up after dead runs.

        Raises:
            HostError: a prerequisite is missing or has failed.
            RequestError: a substrate option is invalid.
        """
        testbed = await self._testbed(run)
        return await testbed.open()

    @abc.abstractmethod
    async def _testbed(self, run: RunInfo) -> RealTestbed[Any]:
        """Create the testbed without opening it."""
