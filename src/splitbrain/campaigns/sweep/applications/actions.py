"""Finds what the test's own actions send outside the application.

A command runs under a recorder, like a program. A function runs in this process, where an audit hook
shows the connections and datagrams of Python's sockets, a sampler shows the connections of native
libraries, and the kernel shows the data on every TCP connection that stays open. After an action, the
other threads remain observed. A server is not outside if this process or a descendant runs it.
"""

from __future__ import annotations

import contextlib
import functools
import os
import select
import shutil
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final, NamedTuple

from splitbrain.campaigns.sweep.applications.application import (
    Bypass,
    SweptApplication,
    late_timeout_remark,
)
from splitbrain.campaigns.sweep.applications.destinations import RecordFile, SocketRecord
from splitbrain.campaigns.sweep.applications.probing import with_descendants
from splitbrain.campaigns.sweep.calls import CLIENT
from splitbrain.campaigns.sweep.remarks import COUNTED, Remark
from splitbrain.errors import CannotError
from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.real.testbed import HOST
from splitbrain.substrates.sockets import listeners, recorder
from splitbrain.substrates.sockets.diagnostics import TcpConnection, open_connections
from splitbrain.substrates.sockets.native import Peer, SocketSampler, connecting_libraries
from splitbrain.substrates.tools.procfs import socket_inodes

_SENDING_EVENTS: Final = frozenset(["socket.connect", "socket.sendto", "socket.sendmsg"])
_STARTING_EVENTS: Final = frozenset(
    ["subprocess.Popen", "os.system", "os.posix_spawn", "os.fork"]
)

_CHILDREN_GAP: Final = "those that a function starts are not observed"
_WATCHED_MAX: Final = 64

_observers: Final[list[ActionTraffic]] = []
"""Those whose first action has begun. An audit hook cannot be removed, so they share one."""
_is_exempt: Final = ContextVar("is_exempt", default=False)
"""True in the test's thread outside its actions, and in the sweep's tasks, which inherit it."""


class _Children(NamedTuple):
    """The kernel's evidence of child processes.

    Attributes:
        page_faults: the total of those that have been reaped.
        pids: the others, except those of the calling thread, which is that of the sweep's loop.
    """

    page_faults: int
    pids: frozenset[str]

    @classmethod
    def now(cls) -> _Children:
        import resource  # the pytest plugin also loads this module on Windows

        pids = set[str]()
        for thread in set(os.listdir("/proc/self/task")) - {str(threading.get_native_id())}:
            with contextlib.suppress(OSError):  # it may have ended
                pids.update(Path(f"/proc/self/task/{thread}/children").read_text().split())
        return cls(resource.getrusage(resource.RUSAGE_CHILDREN).ru_minflt, frozenset(pids))


def _is_worker(pid: str) -> bool:
    """Whether ``multiprocessing`` has spawned a process, which can serve a later action."""
    try:
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False
    return b"multiprocessing.spawn" in command or b"multiprocessing.forkserver" in command


class ActionTraffic:
    """Observes the actions on one application.

    Attributes:
        is_tracing: whether commands start under a recorder.
        uses_ptrace: whether that recorder uses ptrace, or only seccomp.
        has_tracer: whether a command has started under one.
        has_leftovers: whether a command has left background processes, which were killed.
        has_rerun: whether a command has been run again after a kill or a lock.
        failed_rerun: the error of the first one that then failed.
    """

    def __init__(self, application: SweptApplication, *, is_command: bool = False) -> None:
        self._application = application
        self._began_ns = time.time_ns()
        self._records: set[SocketRecord] = set()
        """Those of commands."""
        self._escapes: set[Bypass] = set()
        self._is_own: dict[SocketRecord, bool] = {}
        self._connections: dict[int, TcpConnection] = {}
        self._audited: set[int] = set()
        """The inodes of Python's sockets, which the sampler leaves to the audit hook."""
        self._watched: list[tuple[int, select.epoll, SocketRecord]] = []
        self._sampler: SocketSampler | None = None
        self._children = _Children(0, frozenset())
        self._libraries: set[str] = set()
        self._is_command = is_command
        self._gap = ""
        self._late_call = ""
        self.is_tracing = True
        self.uses_ptrace = True
        self.has_tracer = False
        self.has_leftovers = False
        self.has_rerun = False
        self.has_racing_commands = False
        self.failed_rerun = ""
        self._is_acting = False
        _is_exempt.set(True)

    def begin_action(self) -> None:
        if self._is_acting:
            return
        if self not in _observers:
            _install_hook()
            _observers.append(self)
        self._connections = self._open_connections()
        self._children = _Children.now()
        self._is_acting = True
        if not self._is_command:
            self._sampler = SocketSampler(self._observe_sample)

    def end_action(self, *, has_faults: bool) -> set[Bypass]:
        """Return what has left the application. With faults, the sweep itself reaps processes."""
        if self._is_acting:
            self._is_acting = False
            if self._sampler is not None:
                self._sampler.stop()
                self._sampler = None
            before, after = self._connections, self._open_connections()
            for inode in before.keys() - after.keys():  # a closed one may have sent
                self._add(SocketRecord.of("tcp", before[inode].host, before[inode].port))
            self._add_sends(after)
            if not self._is_command:
                self._note_gaps(has_faults=has_faults)
        return self._take_escapes()

    @property
    def has_run_function(self) -> bool:
        """Whether an action has run in this process, where it may have left work to a thread."""
        return self in _observers and not self._is_command

    def end_attempt(self) -> set[Bypass]:
        """Stop observing, and return what else has left the application."""
        if self not in _observers:
            return set()
        _observers.remove(self)
        while self._watched:
            self._end_oldest_watch()
        escapes = self.end_action(has_faults=True)
        self._is_own.clear()
        self._audited.clear()
        self._escapes.clear()
        return escapes

    @contextlib.contextmanager
    def acting(self) -> Iterator[None]:
        """Enclose a function, so that the tasks that it leaves behind remain observed."""
        _is_exempt.set(False)
        try:
            yield
        finally:
            _is_exempt.set(True)

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Enclose a wait of the test's thread, during which only another thread can send data."""
        is_needed = self in _observers and bool(self._connections) and not self._is_acting
        if is_needed:
            self._connections = self._open_connections()
        yield
        if is_needed:
            self._add_sends(self._open_connections())

    def _add_sends(self, connections: dict[int, TcpConnection]) -> None:
        before, self._connections = self._connections, connections
        for inode, connection in connections.items():
            if connection.sent > (before[inode].sent if inode in before else 0):
                self._add(SocketRecord.of("tcp", connection.host, connection.port))

    def _note_gaps(self, *, has_faults: bool) -> None:
        before, after = self._children, _Children.now()
        has_reaped = after.page_faults > before.page_faults and not has_faults
        if has_reaped or after.pids - before.pids or any(map(_is_worker, after.pids)):
            self._gap = _CHILDREN_GAP
        if not has_faults:
            self._libraries |= connecting_libraries()

    def _take_escapes(self) -> set[Bypass]:
        records, self._records = self._records, set()
        bound = [record for record in records if record.kind == "bind"]
        own = {key for record in bound for key in (record.socket, record.address) if key}
        for record in records:
            if own.isdisjoint([record.listener, record.address]):
                self._add(record)
        return self._escapes.copy()  # a thread may still add one

    def _add(self, record: SocketRecord) -> None:
        """Find the owner of a server at once, because it may exit before the action ends."""
        if not self._may_be_outside(record):
            return
        if record not in self._is_own:
            inodes = set[int]().union(*map(socket_inodes, with_descendants([os.getpid()])))
            names = listeners.unix_names(inodes)
            self._is_own[record] = record.listener in inodes or record.address in names
        if not self._is_own.get(record):
            self._escapes.add(record.to_outside(CLIENT))

    @contextlib.contextmanager
    def recording(
        self, argv: Sequence[str], *, reports_files: bool, guards_files: bool
    ) -> Iterator[Sequence[str]]:
        """Yield the arguments with which to run the command of an action.

        Raises:
            CannotError: with ``guards_files``, it has tried to remove one of the user's files.
        """
        self._is_command = True
        if not (self.is_tracing and shutil.which(argv[0])):
            yield argv
            return
        files = self._application.action_files if reports_files else None
        if files and guards_files:
            files = {**files, "guarded_before_ns": self._began_ns}
        with tempfile.NamedTemporaryFile() as file:
            try:
                prefix = recorder.exec_prefix(
                    file.name,
                    self._application.ports,
                    files=files,
                    uses_ptrace=self.uses_ptrace,
                )
                yield [*prefix, *argv]
            finally:
                records = RecordFile(Path(file.name)).read()
                self._records.update(records)
                self.has_tracer |= all(record.kind != "off" for record in records)
                for record in records:
                    if record.kind == "late":
                        self._late_call = record.reason
                    else:
                        self._gap = self._gap or record.reason
        if paths := [record.reason for record in records if record.kind == "refusal"]:
            raise CannotError(
                f"the action was stopped before it removed {paths[0]!r}, which is outside {{data}} "
                "and could not be restored. Copy the action's input into {data} with --prepare, and "
                "point its other files there, for example with 'env HOME={data}'"
            )

    def remarks(self) -> list[Remark]:
        remarks = []
        if self._gap:
            summary = "the processes of the actions sent nothing outside the stack"
            if self._application.action_files is not None:
                summary += ", and made no unrecorded change to files"
            remarks.append(Remark(Label.ASSUMED, f"{summary} ({self._gap})", summary))
        if self.has_leftovers:
            text = (
                "the action left background processes, which were killed when it exited; "
                "to test their work, make it wait for them"
            )
            remarks.append(Remark(Label.WARNING, text))
        if self.has_racing_commands and self._application.action_files is not None:
            remarks.append(Remark(Label.UNTESTED, "kills at the files of racing commands"))
        if self.has_rerun:
            text = "the files between a kill and the next run of the action"
            remarks.append(Remark(Label.UNCHECKED, text))
        if self.failed_rerun:
            text = (
                f"the action failed when it was run again after its fault: {self.failed_rerun}"
            )
            remarks.append(Remark(Label.WARNING, text))
        if self._libraries:
            text = (
                f"native code in the test's process ({', '.join(sorted(self._libraries))}) sent "
                "nothing unobserved outside the stack; its connections are only sampled"
            )
            remarks.append(Remark(Label.ASSUMED, text, COUNTED))
        if self._late_call:
            remarks.append(late_timeout_remark("an action", self._late_call))
        return remarks

    def observe(self, event: str, arguments: Sequence[Any]) -> None:
        if _is_exempt.get() and not self._is_acting:
            return
        if event in _STARTING_EVENTS:
            if not self._is_command:
                self._gap = _CHILDREN_GAP
            return
        endpoint, address = arguments
        if address is None:  # sendmsg on a connected socket
            return
        if endpoint.family == socket.AF_UNIX:
            name = os.fsdecode(address if isinstance(address, str) else bytes(address))
            if name.startswith("\0") or os.path.exists(name):
                self._add_unix(name)
        elif endpoint.family in (socket.AF_INET, socket.AF_INET6):
            protocol = "tcp" if endpoint.type == socket.SOCK_STREAM else "udp"
            *_, resolved = socket.getaddrinfo(address[0] or None, None, endpoint.family)[0]
            packed = socket.inet_pton(endpoint.family, str(resolved[0]).partition("%")[0])
            host = listeners.destination_of(packed)
            if self._is_inside(host, address[1]):
                return
            record = SocketRecord.of(protocol, host, address[1])
            if (event, protocol) == ("socket.connect", "udp") and not endpoint.getsockname()[1]:
                self._watch(endpoint, record)
            else:
                self._add(record)

    def ignore(self, endpoint: socket.socket) -> None:
        """Keep the sampler from reporting one of Python's sockets."""
        self._audited.add(os.fstat(endpoint.fileno()).st_ino)

    def _watch(self, endpoint: socket.socket, record: SocketRecord) -> None:
        """Connecting a UDP socket sends nothing. Each later datagram causes an edge in epoll.

        A duplicate preserves that edge if the socket is closed.
        """
        if len(self._watched) >= _WATCHED_MAX:
            self._end_oldest_watch()
        duplicate, events = os.dup(endpoint.fileno()), select.epoll()
        events.register(duplicate, select.EPOLLOUT | select.EPOLLET)
        events.poll(0)
        self._watched.append((duplicate, events, record))

    def _end_oldest_watch(self) -> None:
        duplicate, events, record = self._watched.pop(0)
        with events:
            has_sent = bool(events.poll(0))
        os.close(duplicate)
        if has_sent:
            self._add(record)

    def _observe_sample(self, inode: int, own_port: int, peer: Peer) -> None:
        if inode in self._audited or self._is_command:
            return
        if isinstance(peer, str):
            self._add_unix(peer)
        elif not self._is_inside(*peer):
            is_accepted = any(port == own_port for _, port, _ in listeners.listeners("tcp"))
            if not is_accepted:
                self._add(SocketRecord.of("tcp", *peer))

    def _add_unix(self, name: str) -> None:
        address = "@" + name.strip("\0") if name.startswith("\0") else os.path.realpath(name)
        self._add(SocketRecord("connect", "unix", address))

    def _is_inside(self, host: str, port: int) -> bool:
        return host == HOST and port in self._application.ports

    def _may_be_outside(self, record: SocketRecord) -> bool:
        return bool(record.protocol) and not (record.is_lookup or record.leads_nowhere)

    def _open_connections(self) -> dict[int, TcpConnection]:
        try:
            connections = open_connections(socket_inodes(os.getpid()))
        except OSError:  # the application's remarks state that the kernel has no diagnostics
            return {}
        return {
            connection.inode: connection
            for connection in connections
            if not self._is_inside(connection.host, connection.port)
        }


@functools.cache
def _install_hook() -> None:
    sys.addaudithook(_audit)


def _audit(event: str, arguments: Sequence[Any]) -> None:
    if _observers and (event in _SENDING_EVENTS or event in _STARTING_EVENTS):
        caller = sys._getframe().f_back
        # A fault can kill or restart a container.
        is_docker = caller and caller.f_globals.get("__name__", "").startswith("docker.")
        for observer in _observers:
            with contextlib.suppress(
                OSError, TypeError, ValueError
            ):  # the call itself will fail
                if event == "socket.connect":
                    observer.ignore(arguments[0])
                if not is_docker:
                    observer.observe(event, arguments)
