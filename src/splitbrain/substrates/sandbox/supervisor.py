"""The process that creates a sandbox, decides its held calls, traces its programs, and removes it.

Its standard input is a connection to the launcher, which sends a ``Request`` and then the numbers
of signals to forward. The last message to the launcher is an ``Ending``. If the connection closes
first, the supervisor kills everything, so a sweep never outlives the process that started it.

Processes in the sandbox send one request on each connection to the supervisor's socket. It is the
name of a method that begins with ``_serve_``, followed by its arguments.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import glob
import os
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from splitbrain.env.removal import remove_directory
from splitbrain.errors import HostError
from splitbrain.substrates.sandbox import first_process, messages, network, seccomp
from splitbrain.substrates.sandbox.file_changes import FileChanges
from splitbrain.substrates.sandbox.messages import (
    CALLER,
    CLIENT,
    NODE,
    OWN,
    OWN_SIGNAL,
    SETUP,
    ClockUsage,
    Description,
    Ending,
    Event,
    Permissions,
    Request,
)
from splitbrain.substrates.sandbox.paths import OverlaidPaths, Paths, is_within
from splitbrain.substrates.sandbox.resumption import status_of
from splitbrain.substrates.sandbox.skipping.calls import Role
from splitbrain.substrates.sandbox.skipping.service import Skipping
from splitbrain.substrates.sandbox.tracer import RESTART, Tracer
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.private import data_parent

_PR_SET_CHILD_SUBREAPER: Final = 36
_CREDENTIALS_BYTES: Final = 12
_POLL_S: Final = 0.01


class _Supervisor:
    """Implements ``network.Surroundings``."""

    _description: Description
    _listener: int
    _paths: Paths

    def __init__(self, launcher: socket.socket, request: Request, directory: str) -> None:
        self._launcher = launcher
        self._request = request
        self._directory = directory
        self._permissions = Permissions(*request.permissions)
        self._selector = selectors.DefaultSelector()
        self._tracer = Tracer(self._selector, self._on_exit)
        self._skipping = Skipping(self._tracer, self._selector)
        self._network = network.Network(
            self._permissions, request.system_sockets, self, self._selector
        )
        self._events: dict[Event, None] = {}
        self._identities: dict[int, tuple[str, str, str]] = {}
        """The caller, the program and the node of each thread."""
        """That of the thread whose call is being decided."""
        self._others: dict[int, subprocess.Popen[bytes]] = {}
        """The supervisors that this one has started for processes in its sandbox."""
        self._code: int | None = None
        self._is_abandoned = False

    def run(self, descriptors: Sequence[int]) -> Ending:
        with socket.create_server(f"{self._directory}/socket", family=socket.AF_UNIX) as server:
            problem = self._start(descriptors, has_mounts=True)
            if problem:  # namespaces cannot be left, so this takes a new process
                problem = self._start(descriptors, has_mounts=False)
            if problem:
                return Ending(problem=problem)
            for descriptor in descriptors:
                os.close(descriptor)
            self._watch(self._listener, self._decide)
            self._watch(self._launcher, self._forward_signal)
            self._watch(server, functools.partial(self._accept, server))
            while self._code is None and not self._is_abandoned:
                self._tracer.step(self._skipping.step())
            self._selector.unregister(self._listener)
            self._kill_all()
        self._clean_up()
        refusals = [str(event) for event in self._events if event.is_refusal]
        return Ending(self._code or 0, list(dict.fromkeys(refusals)))

    def _watch(self, source: int | socket.socket, on_readable: object) -> None:
        self._selector.register(source, selectors.EVENT_READ, on_readable)

    def _start(self, descriptors: Sequence[int], *, has_mounts: bool) -> str:
        """Start the first process, and return the reason if that has failed."""
        own_end, child_end = socket.socketpair()
        pid = os.fork()
        if not pid:
            first_process.become(
                self._request, descriptors, self._directory, child_end, has_mounts=has_mounts
            )
        child_end.close()
        with own_end:
            try:
                message, listeners = messages.receive(own_end)
            except EOFError:  # a filter of this machine may kill instead of refusing
                message, listeners = "its process has exited", []
        if not listeners:
            os.waitpid(pid, 0)
            return str(message)
        self._description = Description(*message)
        policy = OverlaidPaths if has_mounts else Paths
        writable = [self._directory, *self._permissions.writable]
        self._paths = policy(writable, self._description.layers, self._refuse_change)
        (self._listener,) = listeners
        os.set_inheritable(self._listener, False)
        return ""

    def _on_exit(self, pid: int, status: int) -> None:
        if pid == self._description.pid:
            self._code = os.waitstatus_to_exitcode(status)
        elif other := self._others.pop(pid, None):
            other.returncode = 0  # it has been reaped

    def _forward_signal(self) -> None:
        """As from a terminal, SIGINT also reaches the children in the foreground."""
        numbers = b""
        with contextlib.suppress(ConnectionError):
            numbers = self._launcher.recv(64)
        if not numbers:
            self._is_abandoned = True
            self._selector.unregister(self._launcher)
        if self._code is not None:
            return
        for number in numbers:
            send = os.killpg if number == signal.SIGINT else os.kill
            with contextlib.suppress(ProcessLookupError):
                send(self._description.pid, number)

    # --- held calls -------------------------------------------------------------------------------

    def _decide(self) -> None:
        try:
            call = seccomp.HeldCall(self._listener)
        except FileNotFoundError:
            return
        self._identities.clear()
        try:
            error = self._decision(call)
        except PermissionError:
            error = errno.EPERM
            with contextlib.suppress(OSError):
                caller, program = self.identify(call.thread)
                subject = "an unknown address or file"
                route = f"in a call to {call.name} that splitbrain may not read"
                self.record(Event("refused", caller, subject, route, program))
        except OSError as failure:  # such as a bad descriptor or a missing file
            error = failure.errno or errno.EINVAL
        except ValueError:  # a truncated address
            error = errno.EINVAL
        except OverflowError:
            error = errno.EFAULT
        if error is None and call.name in ("connect", "listen"):
            self._skipping.on_socket(call, self._network.foreign_peer)
        if error is None and self._tracer.claims(call.thread, call.name):
            error = RESTART
        call.respond(error)

    def _decision(self, call: seccomp.HeldCall) -> int | None:
        decide = self._network.decide if call.name in network.CALLS else self._paths.decide
        try:
            return decide(call)
        except PermissionError:
            self.identify(call.thread)  # its ancestors may belong to root
            with _as_owner_of(call.thread):
                return decide(call)

    def identify(self, thread: int) -> tuple[str, str]:
        caller, program, _ = self._identity(thread)
        return caller, program

    def node_of(self, thread: int) -> str:
        caller, _, node = self._identity(thread)
        return "" if caller.endswith(SETUP) else node

    def _identity(self, thread: int) -> tuple[str, str, str]:
        while thread not in self._identities:
            status = status_of(thread)
            with contextlib.suppress(
                FileNotFoundError, ProcessLookupError
            ):  # an ancestor exited
                self._identities[thread] = self._identity_of(status)
        return self._identities[thread]

    def _identity_of(self, status: Mapping[str, str]) -> tuple[str, str, str]:
        first = self._description.pid
        pid, program = int(status["Tgid"]), status["Name"]
        if pid == first:
            program = ""
        while pid != first:
            environment = procfs.environment_of(pid)
            if caller := environment.get(CALLER):
                return caller, "", environment.get(NODE, "")
            pid = int(status["PPid"])
            if pid in (first, os.getpid()):
                break
            status = status_of(pid)
        is_own = int(status["SigBlk"], 16) >> (OWN_SIGNAL - 1) & 0b11 == 0b01
        caller = OWN if is_own else CLIENT
        return caller, program, caller

    def is_own_file(self, path: str) -> bool:
        if is_within(path, [self._directory]):
            return True
        layers = self._description.layers.items()
        return any(
            os.path.lexists(f"{upper}/{path.removeprefix(root)}")
            and not os.path.lexists(path)  # a real socket is exposed over a file of the layer
            for root, upper in layers
            if is_within(path, [root])
        )

    def decide_creation(self, thread: int, path: str) -> int | None:
        return self._paths.create(thread, path)

    def _refuse_change(self, thread: int, path: str, route: str) -> None:
        caller, program = self.identify(thread)
        self.record(Event("unwritable", caller, path, route, program))

    def record(self, event: Event) -> None:
        if event.kind == "direct":
            self._skipping.on_direct_call(event.caller, event.callee)
        if event.kind != "nowhere":
            self._events[event if event.caller == CLIENT else event._replace(socket=0)] = None

    # --- requests from the sandbox ----------------------------------------------------------------

    def _accept(self, server: socket.socket) -> None:
        connection, _ = server.accept()
        self._watch(connection, functools.partial(self._serve, connection))

    def _serve(self, connection: socket.socket) -> None:
        self._selector.unregister(connection)
        with connection, contextlib.suppress(EOFError, ConnectionError):
            (name, *arguments), descriptors = messages.receive(connection)
            if name == "trace":
                peer = connection.getsockopt(
                    socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS_BYTES
                )
                arguments.append(int.from_bytes(peer[:4], sys.byteorder))
            messages.send(connection, getattr(self, f"_serve_{name}")(*arguments, *descriptors))

    def _serve_events(self) -> list[Event]:
        events, self._events = list(self._events), {}
        return events

    def _serve_redirect(self, ports: Mapping[str, tuple[str, int]], node: str) -> None:
        for targets in self._network.redirections.values():
            targets.pop(node, None)
        for port, (host, target) in ports.items():
            self._network.redirections.setdefault(("", int(port)), {})[node] = host, target

    def _serve_permit(self, pattern: str) -> None:
        self._paths.writable.append(pattern)

    def _serve_forbid(self, pattern: str) -> None:
        self._paths.writable.remove(pattern)

    def _serve_processes(self) -> list[int]:
        return [process.pid for process in self._members()]

    def _serve_traced_with(self, pid: int) -> list[int]:
        return self._tracer.threads_with(pid)

    def _serve_trace(
        self, caller: str, files: Mapping[str, Any] | None, role: Role | None, pid: int
    ) -> list[str]:
        """Return the filters that the process must install, in hexadecimal."""

        def on_gap(reason: str) -> None:
            if files is not None:
                self.record(Event("gap", caller, reason))

        def on_late(call: str) -> None:
            if files is not None:
                self.record(Event("late", caller, call))

        share = self._skipping.share(caller, role) if role else None
        if files is None and share is None:
            return []
        filters = [share.seccomp_filter] if share else []
        with contextlib.ExitStack() as on_failure:
            try:
                holder = None
                if files is not None:
                    holder = FileChanges(**files, on_gap=on_gap)
                    on_failure.callback(holder.close)
                    filters.append(seccomp.tracing_filter(holder.calls))
                self._tracer.attach(pid, holder, on_late, share)
            except OSError as error:
                on_gap(f"it could not be traced: {error.strerror}")
                if share:
                    share.give_up(error)
                return []
            on_failure.pop_all()
        return [program.hex() for program in filters]

    def _serve_start_clock(self, proxy: int, connection: int) -> str:
        return self._skipping.start(self._description.pid, proxy, connection)

    def _serve_clock_obstacle(self) -> str:
        return self._skipping.obstacle

    def _serve_clock_usage(self) -> ClockUsage:
        return self._skipping.clock.usage()

    def _serve_rewind_clock(self) -> None:
        self._skipping.clock.rewind()

    def _serve_launch(self, connection: int) -> None:
        """Sandboxes cannot be nested, because a process has only one listener."""
        other = messages.start_supervisor(connection)
        os.close(connection)
        self._others[other.pid] = other

    # --- the end ----------------------------------------------------------------------------------

    def _members(self) -> list[procfs.Process]:
        """Return the live processes in the sandbox."""
        children: dict[int, list[procfs.Process]] = {}
        for process in procfs.processes():
            children.setdefault(process.parent, []).append(process)
        members = [
            each for each in children.get(os.getpid(), ()) if each.pid not in self._others
        ]
        for process in members:  # the loop also visits those that it appends
            members += children.get(process.pid, ())
        return members

    def _kill_all(self) -> None:
        """The other supervisors then lose their launchers, and end by themselves."""
        unkillable = set[procfs.Process]()
        while members := set(self._members()) - unkillable:
            for process in members:
                try:
                    procfs.send_signal(process.pid, process.start, signal.SIGKILL)
                except PermissionError:
                    unkillable.add(process)
            self._tracer.step(_POLL_S)
        while self._others or self._code is None:
            self._tracer.step()
        self._tracer.step(0)  # reaps the last ones, which a container's init may never do

    def _clean_up(self) -> None:
        for path in self._paths.shared_memory:
            remove_directory(path, ignore_errors=True)
        for root, upper in self._description.layers.items():
            for pattern in self._paths.writable[1:]:
                if root != upper and is_within(pattern, [root]):
                    _deliver(pattern, root, upper)
        if glob.glob(f"{glob.escape(self._directory)}/splitbrain-*"):  # its sweep was killed
            subprocess.run(
                [sys.executable, "-P", "-m", "splitbrain", "heal"],
                env=self._request.environment,
                stdout=subprocess.DEVNULL,
                check=False,
            )


def _deliver(pattern: str, root: str, upper: str) -> None:
    """Copy the writable files of a layer to their real places."""
    relative = glob.escape(os.path.relpath(pattern, root)).replace("[*]", "*")
    for name in glob.glob(relative, root_dir=upper, include_hidden=True):
        match = Path(upper, name)
        for path in (match, *match.rglob("*")):
            real = Path(root, path.relative_to(upper))
            if path.is_file() and not path.is_symlink():
                try:
                    real.parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy2(path, real)
                except OSError as error:
                    sys.stderr.write(f"splitbrain: cannot write {real}: {error.strerror}\n")


@contextlib.contextmanager
def _as_owner_of(thread: int) -> Iterator[None]:
    """In a container, root may inspect a process only with the IDs of its user."""
    status, libc = status_of(thread), seccomp.libc()
    libc.setfsgid(int(status["Gid"].split()[0]))
    libc.setfsuid(int(status["Uid"].split()[0]))
    try:
        yield
    finally:
        libc.setfsuid(os.geteuid())
        libc.setfsgid(os.getegid())


def main() -> None:
    launcher = socket.socket(fileno=os.dup(0))
    os.dup2(1, 0)
    seccomp.call("prctl", _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    fields, descriptors = messages.receive(launcher)
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    messages.send(launcher, None)
    request = Request(*fields)
    try:
        directory = os.path.realpath(tempfile.mkdtemp(prefix="splitbrain-", dir=data_parent()))
    except (OSError, HostError) as error:
        ending = Ending(problem=str(error))
    else:
        try:
            os.chmod(directory, 0o711)  # noqa: S103 - root starts servers as other users
            ending = _Supervisor(launcher, request, directory).run(descriptors)
        finally:
            remove_directory(directory, ignore_errors=True)
    with contextlib.suppress(ConnectionError):
        messages.send(launcher, ending)
