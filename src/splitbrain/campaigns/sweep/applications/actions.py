"""Finds what the test's own actions send outside the application.

A command runs under a recorder, like a program. A function runs in this process, where an audit hook
shows the connections and datagrams of Python's sockets, and the kernel shows the data on every TCP
connection that stays open. A server is not outside if this process or a descendant runs it.
"""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
import socket
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from splitbrain.campaigns.sweep.applications.application import (
    Bypass,
    SweptApplication,
    late_timeout_remark,
)
from splitbrain.campaigns.sweep.applications.destinations import RecordFile, SocketRecord
from splitbrain.campaigns.sweep.applications.probing import with_descendants
from splitbrain.campaigns.sweep.calls import CLIENT
from splitbrain.substrates.real.testbed import HOST
from splitbrain.substrates.sockets import listeners, recorder
from splitbrain.substrates.sockets.diagnostics import TcpConnection, open_connections
from splitbrain.substrates.tools.procfs import socket_inodes

_SENDING_EVENTS: Final = frozenset(["socket.connect", "socket.sendto", "socket.sendmsg"])
_STARTING_EVENTS: Final = frozenset(
    ["subprocess.Popen", "os.system", "os.posix_spawn", "os.fork"]
)

_observers: Final[list[ActionTraffic]] = []
"""Those whose actions are in progress. An audit hook cannot be removed, so they share one."""


class ActionTraffic:
    """Observes the actions on one application.

    Attributes:
        is_tracing: whether commands start under a recorder.
        uses_ptrace: whether that recorder uses ptrace, or only seccomp.
        has_tracer: whether a command has started under one.
    """

    def __init__(self, application: SweptApplication) -> None:
        self._application = application
        self._records: set[SocketRecord] = set()
        self._connections: dict[int, TcpConnection] = {}
        self._is_command = False
        self._gap = ""
        self._late_call = ""
        self.is_tracing = True
        self.uses_ptrace = True
        self.has_tracer = False

    def begin(self) -> None:
        if self not in _observers:
            _install_hook()
            self._connections = self._open_connections()
            _observers.append(self)

    def end(self) -> set[Bypass]:
        """Return what has left the application since ``begin``."""
        if self not in _observers:
            return set()
        _observers.remove(self)
        records, self._records = self._records.copy(), set()  # a thread may still add one
        before, after = self._connections, self._open_connections()
        for inode, connection in (before | after).items():
            sent_before = before[inode].sent if inode in before else 0
            if (
                inode not in after or connection.sent > sent_before
            ):  # a closed one may have sent
                records.add(SocketRecord.of("tcp", connection.host, connection.port))
        suspects = [record for record in records if self._may_be_outside(record)]
        if not suspects:
            return set()
        own: set[int | str] = {record.socket for record in records if record.kind == "bind"}
        own |= {record.address for record in records if record.kind == "bind"}
        inodes = set[int]().union(*map(socket_inodes, with_descendants([os.getpid()])))
        own |= inodes | set(listeners.unix_names(inodes))
        own -= {0, ""}
        return {
            record.to_outside(CLIENT)
            for record in suspects
            if own.isdisjoint([record.listener, record.address])
        }

    @contextlib.contextmanager
    def recording(self, argv: Sequence[str]) -> Iterator[Sequence[str]]:
        """Yield the arguments with which to run the command of an action."""
        self._is_command = True
        if not (self.is_tracing and shutil.which(argv[0])):
            yield argv
            return
        with tempfile.NamedTemporaryFile() as file:
            try:
                ports = self._application.ports
                yield [
                    *recorder.exec_prefix(file.name, ports, uses_ptrace=self.uses_ptrace),
                    *argv,
                ]
            finally:
                records = RecordFile(Path(file.name)).read()
                self._records.update(records)
                self.has_tracer |= all(record.kind != "off" for record in records)
                for record in records:
                    if record.kind == "late":
                        self._late_call = record.reason
                    else:
                        self._gap = self._gap or record.reason

    def remarks(self) -> list[tuple[str, str]]:
        text = f"the processes of the actions sent nothing outside the stack ({self._gap})"
        remarks = [("assumed", text)] if self._gap else []
        if self._late_call:
            remarks.append(late_timeout_remark("an action", self._late_call))
        return remarks

    def observe(self, event: str, arguments: Sequence[Any]) -> None:
        if event in _STARTING_EVENTS:
            if not self._is_command:
                self._gap = "those that a function starts are not observed"
            return
        endpoint, address = arguments
        if address is None:  # sendmsg on a connected socket
            return
        if endpoint.family == socket.AF_UNIX:
            name = os.fsdecode(address if isinstance(address, str) else bytes(address))
            if name.startswith("\0"):
                self._add_unix("@" + name.strip("\0"))
            elif os.path.exists(name):
                self._add_unix(os.path.realpath(name))
        elif endpoint.family in (socket.AF_INET, socket.AF_INET6):
            protocol = "tcp" if endpoint.type == socket.SOCK_STREAM else "udp"
            *_, resolved = socket.getaddrinfo(address[0] or None, None, endpoint.family)[0]
            packed = socket.inet_pton(endpoint.family, str(resolved[0]).partition("%")[0])
            host = listeners.destination_of(packed)
            if not self._is_inside(host, address[1]):
                self._records.add(SocketRecord.of(protocol, host, address[1]))

    def _add_unix(self, address: str) -> None:
        self._records.add(SocketRecord("connect", "unix", address))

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
        if caller and caller.f_globals.get("__name__", "").startswith("docker."):
            return  # a fault is killing or restarting a container
        for observer in _observers:
            with contextlib.suppress(
                OSError, TypeError, ValueError
            ):  # the call itself will fail
                observer.observe(event, arguments)
