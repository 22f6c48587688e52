"""Records the sockets that a node's processes bind, and the addresses to which they connect or send.

The kernel's tables do not show who opened a connection once it is closed, and keep nothing at all
about a Unix socket or a datagram. The recorder therefore intercepts the system calls. It is a thread
of the node's keeper, because under Yama only an ancestor may read the memory of a process. It
appends JSON objects to a file, each before the call executes::

    {"kind": "bind", "socket": INODE, "address": PATH}      the path only for a Unix socket
    {"kind": "listen", "socket": INODE}
    {"kind": "connect", "protocol": "tcp", "address": HOST, "port": PORT, "socket": INODE,
     "listener": INODE}                                     the listener is 0 if it is not local
    {"kind": "send", ...}                                   the same fields, for UDP or Unix
    {"kind": "unwatched", "reason": TEXT, ...}              sends on this connection are missing
    {"kind": "off", "reason": TEXT}                         nothing is recorded
    {"kind": "gap", "reason": TEXT}                         something may be missing
    {"kind": "late", "reason": CALL}                        the tracer has extended a timeout
    {"kind": "refusal", "reason": PATH}                     it has kept a file from being removed

A program's ``connect`` on an unbound UDP socket sends nothing, so it is recorded as ``bind``.
Calls to the proxy, and to local addresses at which nothing listens, are left out. Keepers import
this file as a top-level module, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import importlib
import json
import os
import select
import signal
import socket
import stat
import struct
import sys
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, MutableMapping, Sequence
from typing import Any

if __package__:
    from splitbrain.substrates.sockets import (
        file_changes,
        interception,
        listeners,
        notification,
        resumption,
    )
else:
    import file_changes  # type: ignore[import-not-found,no-redef]
    import interception  # type: ignore[import-not-found,no-redef]
    import listeners  # type: ignore[import-not-found,no-redef]
    import notification  # type: ignore[import-not-found,no-redef]
    import resumption  # type: ignore[import-not-found,no-redef]

SWITCH = "SPLITBRAIN_RECORD_CONNECTIONS"
"""An environment variable that disables the recorder if it is 0."""

_BOOTSTRAP = "import sys; sys.path.append(sys.argv.pop(1)); import recorder; recorder.{}()"
_CALLS = {
    "server": ("bind", "listen", "connect"),
    "program": ("bind", "listen", "connect", "sendto", "sendmsg", "sendmmsg", "io_uring_setup"),
}
TRACERS = ("dlv", "gdb", "gdbserver", "lldb", "ltrace", "proot", "py-spy", "rr", "strace")
_ADDRESS_BYTES_MAX = 128
_MESSAGE = struct.Struct("PI52x")
"""The address and its length in ``struct mmsghdr``, which begins with a ``struct msghdr``."""
_MESSAGES_MAX = 1024
_EPOLL_CTL_ADD = 1
_KEPT_MAX = 64
_PR_SET_PTRACER = 0x59616D61
_CANNOT_EXECUTE = 126

Record = dict[str, "str | int"]


def command_prefix(
    path: str,
    proxy_ports: Collection[int],
    *,
    is_server: bool,
    files: Mapping[str, object] | None = None,
    uses_ptrace: bool = True,
) -> list[str]:
    """Return the words that, before the command of a keeper, make it append records to a file.

    With ``files``, the arguments of ``FileChanges``, it also reports the changes to files.
    That requires ``uses_ptrace``.
    """
    role = "server" if is_server else "program"
    ports = ",".join(map(str, proxy_ports))
    directory = os.path.dirname(__file__)
    arguments = (directory, path, role, ports, json.dumps([files, uses_ptrace]))
    return [sys.executable, "-I", "-S", "-c", _BOOTSTRAP.format("main"), *arguments]


def exec_prefix(
    path: str,
    proxy_ports: Collection[int],
    *,
    files: Mapping[str, object] | None = None,
    uses_ptrace: bool = True,
) -> list[str]:
    """Return the words that record a command without a keeper. It keeps its parent and its PID."""
    options = json.dumps([list(proxy_ports), files, uses_ptrace])
    arguments = (os.path.dirname(__file__), path, options)
    return [sys.executable, "-I", "-S", "-c", _BOOTSTRAP.format("execute"), *arguments]


class _Recorder:
    def __init__(self, path: str, proxy_ports: Collection[int], *, watches_sends: bool) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        self._proxy_ports = proxy_ports
        self._watches_sends = watches_sends
        self._events = select.epoll()
        self._keys: dict[str, int] = {}
        self._sends: dict[int, Record] = {}
        self._polling = threading.Lock()
        self._kept: list[int] = []
        self._libc = ctypes.CDLL(None, use_errno=True)

    def write(self, record: Record) -> None:
        with contextlib.suppress(OSError):  # a full disk must not block the node's calls
            os.write(self._file, json.dumps(record).encode() + b"\n")

    def write_off(self, reason: str) -> None:
        self.write({"kind": "off", "reason": reason})

    def write_gap(self, reason: str) -> None:
        self.write({"kind": "gap", "reason": reason})

    def write_refusal(self, path: str) -> None:
        self.write({"kind": "refusal", "reason": os.fsencode(path).decode(errors="replace")})

    def write_late(self, call: str) -> None:
        self.write({"kind": "late", "reason": call})

    def record_sends(self) -> None:
        readiness = select.poll()
        readiness.register(self._events, select.POLLIN)
        while readiness.poll():
            with self._polling:
                self._write_sends(self._events.poll(0))

    def _write_sends(self, edges: Sequence[tuple[int, int]]) -> None:
        for key, events in edges:
            if not events & select.EPOLLHUP:
                self.write(self._sends[key])

    def record_call(self, thread: int, name: str, arguments: Sequence[int]) -> None:
        try:
            self._examine(thread, name, arguments)
        except (FileNotFoundError, ProcessLookupError):
            pass  # the process was killed, or the call is about to fail
        except Exception as error:  # noqa: BLE001 - without this thread, the node would hang
            reason = getattr(error, "strerror", None) or repr(error)
            self.write_gap(f"a call could not be examined: {reason}")

    def _examine(self, thread: int, name: str, arguments: Sequence[int]) -> None:
        if name == "io_uring_setup":
            self.write_gap("it uses io_uring")
            return
        fd = arguments[0] & 0xFFFFFFFF
        link = f"/proc/{thread}/fd/{fd}"
        if name == "listen":
            self.write({"kind": name, "socket": os.stat(link).st_ino})
            return
        for address in _addresses(thread, name, arguments):
            if name == "bind":
                path = _unix_path(thread, address) if _family(address) == socket.AF_UNIX else ""
                self.write({"kind": name, "socket": os.stat(link).st_ino, "address": path})
            elif destination := self._destination(thread, link, address):
                is_tcp = destination["protocol"] == "tcp"  # sendto can also open a connection
                kind = "connect" if name == "connect" or is_tcp else "send"
                record: Record = {"kind": kind, "socket": os.stat(link).st_ino, **destination}
                if kind == "connect" and self._watches_sends and not is_tcp:
                    try:
                        if self._watch_sends(thread, fd, {"kind": "send", **destination}):
                            record = {"kind": "bind", "socket": record["socket"]}
                    except OSError as error:
                        reason = f"pidfd_getfd: {error.strerror}"
                        self.write({"kind": "unwatched", "reason": reason, **destination})
                self.write(record)

    def _destination(self, thread: int, link: str, address: bytes) -> Record | None:
        family = _family(address)
        if family in (socket.AF_UNSPEC, socket.AF_NETLINK):
            return None
        if family == socket.AF_UNIX:
            path = _unix_path(thread, address)
            if path.startswith("@") or stat.S_ISSOCK(os.stat(path).st_mode):
                return {"protocol": "unix", "address": path}
            return None
        if family not in (socket.AF_INET, socket.AF_INET6):
            return {"protocol": "other", "address": f"an address of family {family}"}
        # The offsets are those of struct sockaddr_in and struct sockaddr_in6.
        port = int.from_bytes(address[2:4], "big")
        host = listeners.destination_of(
            address[4:8] if family == socket.AF_INET else address[8:24]
        )
        is_tcp = b"TCP" in os.getxattr(link, "system.sockprotoname")
        if is_tcp and host == "127.0.0.1" and port in self._proxy_ports:
            return None
        protocol = "tcp" if is_tcp else "udp"
        listener = listeners.find_listener(protocol, host, port)
        if not listener and listeners.is_loopback(host):
            return None
        return {"protocol": protocol, "address": host, "port": port, "listener": listener}

    def _watch_sends(self, thread: int, fd: int, record: Record) -> bool:
        """Write the record whenever the process sends on this socket, which has no counters.

        Each delivered message frees buffer space, which causes an edge in epoll. The registration
        outlives the borrowed descriptor, and does not keep the socket open. Closing the socket discards
        an edge, so the latest UDP sockets without a port of their own are kept open. Return whether
        this is one of them.
        """
        key = self._keys.setdefault(json.dumps(record), len(self._keys))
        self._sends[key] = record
        # The key is there twice, because struct epoll_event is packed only on x86.
        event = struct.pack("4I", select.EPOLLOUT | select.EPOLLET, key, key, 0)
        with resumption.borrowed(thread, fd) as borrowed, self._polling:
            if self._libc.epoll_ctl(self._events.fileno(), _EPOLL_CTL_ADD, borrowed, event):
                return False
            if record["protocol"] != "udp" or self._has_port(borrowed):
                return False
            edges = self._events.poll(0)
            with contextlib.suppress(ValueError):
                edges.remove((key, select.EPOLLOUT))  # the registration itself causes one
            self._write_sends(edges)
            self._kept.append(os.dup(borrowed))
            if len(self._kept) > _KEPT_MAX:
                os.close(self._kept.pop(0))
            return True

    def _has_port(self, fd: int) -> bool:
        address = ctypes.create_string_buffer(_ADDRESS_BYTES_MAX)
        self._libc.getsockname(fd, address, ctypes.byref(ctypes.c_uint(len(address))))
        return any(address.raw[2:4])


def _addresses(thread: int, name: str, arguments: Sequence[int]) -> Iterator[bytes]:
    """Yield the socket addresses among the arguments of a call."""
    memory = os.open(f"/proc/{thread}/mem", os.O_RDONLY)
    try:
        if name in ("bind", "connect"):  # (fd, address, length)
            locations = {(arguments[1], arguments[2])}
        elif name == "sendto":  # (fd, data, size, flags, address, length)
            locations = {(arguments[4], arguments[5])}
        else:  # sendmsg(fd, message, flags) or sendmmsg(fd, messages, count, flags)
            count = min(arguments[2] & 0xFFFFFFFF, _MESSAGES_MAX) if name == "sendmmsg" else 1
            messages = os.pread(memory, count * _MESSAGE.size, arguments[1])
            locations = set(_MESSAGE.iter_unpack(messages.ljust(count * _MESSAGE.size, b"\0")))
        for pointer, length in locations:
            if pointer and length:
                yield os.pread(memory, min(length & 0xFFFFFFFF, _ADDRESS_BYTES_MAX), pointer)
    finally:
        os.close(memory)


def _family(address: bytes) -> int:
    return int.from_bytes(address[:2], sys.byteorder)


def _unix_path(thread: int, address: bytes) -> str:
    """Return the real path of a Unix socket, or ``@NAME`` if it is abstract."""
    name = address[2:]
    if not name or name.startswith(b"\0"):
        return "@" + name.strip(b"\0").decode(errors="backslashreplace")
    path = os.fsdecode(name.partition(b"\0")[0]).replace("/proc/self/", f"/proc/{thread}/")
    return os.path.realpath(os.path.join(f"/proc/{thread}/cwd", path))


def _reason_to_abstain(program: str) -> str:
    """A traced program cannot trace its children, and without root it cannot gain privileges."""
    if os.environ.get(SWITCH) == "0":
        return f"{SWITCH} is 0"
    if os.path.basename(program) in TRACERS:
        return f"{program} traces its own processes"
    if os.geteuid() == 0:
        return ""
    for directory in os.get_exec_path():
        path = os.path.realpath(os.path.join(directory, program))
        if os.path.isfile(path):
            if os.path.basename(path) == "snap" or os.stat(path).st_mode & stat.S_ISUID:
                return f"{program} needs privileges"
            break
    return ""


def main() -> None:
    """Run with the arguments of ``command_prefix``, followed by the command of a keeper."""
    path, role, ports, options, *command = sys.argv[1:]
    files, uses_ptrace = json.loads(options)
    _, directory, *program = command[command.index("-c") + 1 :]
    sys.path.append(directory)
    keeper = importlib.import_module("keeper")
    sys.argv[1:] = program
    proxy_ports = {int(port) for port in ports.split(",") if port}
    recorder = _Recorder(path, proxy_ports, watches_sends=role == "program")
    reason = _reason_to_abstain(program[0])
    if not reason and uses_ptrace:
        try:
            interceptor = _interceptor(role, recorder, files)
        except OSError as error:
            reason = str(error.strerror)
    if reason:
        recorder.write_off(reason)
        keeper.main()
        return
    threading.Thread(target=recorder.record_sends, daemon=True).start()
    if uses_ptrace:
        _disable_leak_checks(os.environ)
        keeper.main(interceptor.enter, interceptor.wait)
    else:
        keeper.main(_serve_in_thread(_CALLS[role], recorder))


def _interceptor(
    role: str, recorder: _Recorder, files: Mapping[str, Any] | None
) -> interception.Interceptor:
    holder = None
    if files:
        holder = file_changes.FileChanges(
            **files, on_gap=recorder.write_gap, on_refusal=recorder.write_refusal
        )
    return interception.Interceptor(
        _CALLS[role], recorder.record_call, recorder.write_off, recorder.write_late, holder
    )


def _serve_in_thread(calls: Collection[str], recorder: _Recorder) -> Callable[[], None]:
    """Return the function with which a child begins to pass its calls to this process."""
    own_end, child_end = socket.socketpair()
    arguments = (calls, own_end, recorder.record_call)
    threading.Thread(target=notification.serve, args=arguments, daemon=True).start()

    def enter() -> None:
        try:
            notification.enter(calls, child_end)
        except OSError as error:
            recorder.write_off(str(error.strerror))

    return enter


def _disable_leak_checks(environment: MutableMapping[str, str]) -> None:
    """LeakSanitizer traces the process at its exit, and aborts if it cannot."""
    environment["LSAN_OPTIONS"] = f"{environment.get('LSAN_OPTIONS', '')}:detect_leaks=0"


def execute() -> None:
    """Run with the arguments of ``exec_prefix``, followed by the command that replaces this process."""
    path, options, *command = sys.argv[1:]
    ports, files, uses_ptrace = json.loads(options)
    with open("/proc/self/environ", "rb") as file:  # Python may have added a locale
        entries = os.fsdecode(file.read()).split("\0")
    environment = dict(entry.partition("=")[::2] for entry in entries if entry)
    recorder = _Recorder(path, ports, watches_sends=False)
    try:
        if reason := _reason_to_abstain(command[0]):
            recorder.write_off(reason)
        elif not uses_ptrace:
            if connection := _start_observer(_serve, recorder):
                notification.enter(_CALLS["program"], connection)
        else:
            connection = _start_observer(functools.partial(_trace, files), recorder)
            if connection and connection.recv(1):
                file_calls = file_changes.FileChanges.calls if files else ()
                interception.install([*_CALLS["program"], *file_calls])
                _disable_leak_checks(environment)
    except OSError as error:
        recorder.write_off(str(error.strerror))
    for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_by_python, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, environment)  # noqa: S606
    except OSError as error:
        os.write(2, os.fsencode(f"cannot run {command[0]!r}: {error.strerror}\n"))
        os._exit(_CANNOT_EXECUTE)


def _start_observer(
    observe: Callable[[int, socket.socket, _Recorder], None], recorder: _Recorder
) -> socket.socket | None:
    """Start a process that observes this one. It is no child, and exits after all that it observes."""
    traced = os.getpid()
    own_end, tracer_end = socket.socketpair()
    if child := os.fork():
        tracer_end.close()
        os.waitpid(child, 0)
        if tracer := own_end.recv(32):
            # With Yama, only an ancestor may trace a process, unless the process names its tracer.
            ctypes.CDLL(None).prctl(_PR_SET_PTRACER, int(tracer), 0, 0, 0)
            own_end.sendall(b"?")
            return own_end
        return None
    try:
        own_end.close()
        os.setsid()  # a fault signals the command's whole group
        if not os.fork():
            tracer_end.sendall(b"%d" % os.getpid())
            if tracer_end.recv(1):
                observe(traced, tracer_end, recorder)
    finally:
        os._exit(0)


def _serve(_pid: int, connection: socket.socket, recorder: _Recorder) -> None:
    os.closerange(0, 3)  # the command may be reaped only after its output has ended
    notification.serve(_CALLS["program"], connection, recorder.record_call)


def _trace(
    files: Mapping[str, Any] | None, pid: int, connection: socket.socket, recorder: _Recorder
) -> None:
    try:
        interceptor = _interceptor("program", recorder, files)
    except OSError as error:
        recorder.write_off(str(error.strerror))
        return
    if interceptor.attach(pid):
        connection.sendall(b"y")
        with contextlib.suppress(ChildProcessError):
            while True:
                interceptor.wait()
