"""Simulated file descriptors, and the byte streams behind pipes and sockets.

Each simulated descriptor reserves a real one that cannot be read or written. Numbers therefore
never collide with those of real files, and C code cannot use them unnoticed.
"""

from __future__ import annotations

import errno
import fcntl
import os
import posix
import stat
from collections.abc import Callable
from select import POLLERR, POLLHUP, POLLIN, POLLOUT
from typing import Any, Final

from splitbrain.guest import channel, scheduler
from splitbrain.guest.patching import os_error, replace_functions
from splitbrain.guest.scheduler import WaitQueue

_PIPE_CAPACITY: Final = 65536
_PIPE_BUF: Final = 4096


class Description:
    """The object behind one or more descriptors.

    Attributes:
        waiters: the threads that are waiting for a change of ``events``.
        version: the number of such changes, for edge-triggered polling.
    """

    file_type = 0

    def __init__(self) -> None:
        self.waiters: WaitQueue = {}
        self.version = 0
        self.is_blocking = True
        self.references = 0

    def events(self) -> int:
        """Return the poll events that are currently true."""
        raise NotImplementedError

    def queues(self) -> list[WaitQueue]:
        """Return the queues that are woken when ``events`` may have changed."""
        return [self.waiters]

    def read(self, size: int) -> bytes:
        raise os_error(errno.EBADF)

    def write(self, data: bytes) -> int:
        raise os_error(errno.EBADF)

    def close(self) -> None:
        """Release the object. This is called when its last descriptor is closed."""

    def notify(self) -> None:
        self.version += 1
        if self.waiters:
            scheduler.wake_all(self.waiters)

    def wait_for(self, mask: int, timeout: float | None) -> None:
        """Wait for an event or an error.

        Raises:
            BlockingIOError: the timeout is 0, or the descriptor is non-blocking.
            TimeoutError: the timeout has expired.
        """
        mask |= POLLERR | POLLHUP
        if self.events() & mask:
            return
        if timeout == 0 or (timeout is None and not self.is_blocking):
            raise os_error(errno.EAGAIN)
        deadline_ns = scheduler.deadline_after(timeout)
        while not self.events() & mask:
            if scheduler.has_passed(deadline_ns):
                raise TimeoutError("timed out")
            scheduler.wait((self.waiters,), deadline_ns)


table: Final[dict[int, Description]] = {}
"""The open simulated descriptors."""

_duplicate: Final = posix.dup
_close: Final = posix.close


def open_descriptor(description: Description, fd: int | None = None) -> int:
    """Return a new descriptor for ``description``. If ``fd`` is given, it must be reserved."""
    if fd is None:
        fd = _duplicate(channel.ROOT_FD)
    table[fd] = description
    description.references += 1
    return fd


def close_descriptor(fd: int) -> None:
    _close(fd)
    _forget(fd)


def _forget(fd: int) -> None:
    description = table.pop(fd, None)
    if description is not None:
        description.references -= 1
        if not description.references and scheduler.state.can_switch:
            description.close()


def fd_of(file: Any) -> int:
    """Return the number of a descriptor, or of an object with a ``fileno`` method."""
    if not isinstance(file, int) and not hasattr(file, "fileno"):
        raise TypeError("argument must be an int, or have a fileno() method.")
    fd: int = file if isinstance(file, int) else file.fileno()
    if fd < 0:
        raise ValueError(f"file descriptor cannot be a negative integer ({fd})")
    return fd


class PipeReader(Description):
    file_type = stat.S_IFIFO

    def __init__(self) -> None:
        super().__init__()
        self.data = bytearray()
        self.writer: PipeWriter | None = None

    def events(self) -> int:
        return (POLLIN if self.data else 0) | (POLLHUP if self.writer is None else 0)

    def read(self, size: int) -> bytes:
        if size:
            self.wait_for(POLLIN, None)
        data = bytes(self.data[:size])
        del self.data[:size]
        if self.writer is not None:
            self.writer.notify()
        return data

    def close(self) -> None:
        if self.writer is not None:
            self.writer.reader = None
            self.writer.notify()


class PipeWriter(Description):
    file_type = stat.S_IFIFO

    def __init__(self, reader: PipeReader) -> None:
        super().__init__()
        self.reader: PipeReader | None = reader
        reader.writer = self

    def events(self) -> int:
        if self.reader is None:
            return POLLOUT | POLLERR
        return POLLOUT if len(self.reader.data) <= _PIPE_CAPACITY - _PIPE_BUF else 0

    def write(self, data: bytes) -> int:
        written = 0
        while written < len(data):
            if self.reader is None:
                raise os_error(errno.EPIPE)
            space = _PIPE_CAPACITY - len(self.reader.data)
            if space < (len(data) if len(data) <= _PIPE_BUF else 1):  # small writes are atomic
                if written and not self.is_blocking:
                    break
                self.wait_for(POLLOUT, None)
                continue
            self.reader.data += data[written : written + space]
            written = min(len(data), written + space)
            self.reader.notify()
        return written

    def close(self) -> None:
        if self.reader is not None:
            self.reader.writer = None
            self.reader.notify()


def _pipe(flags: int = 0) -> tuple[int, int]:
    reader = PipeReader()
    writer = PipeWriter(reader)
    reader.is_blocking = writer.is_blocking = not flags & os.O_NONBLOCK
    return open_descriptor(reader), open_descriptor(writer)


def _read(fd: int, size: int) -> bytes:
    description = table[fd]
    scheduler.preempt()
    return description.read(size)


def _write(fd: int, data: Any) -> int:
    description = table[fd]
    scheduler.preempt()
    return description.write(bytes(memoryview(data)))


def _set_blocking(fd: int, is_blocking: bool) -> None:
    table[fd].is_blocking = bool(is_blocking)


def _status(fd: int) -> os.stat_result:
    return os.stat_result((table[fd].file_type | 0o600, fd, 0, 1, 0, 0, 0, 0, 0, 0))


_fcntl: Final = fcntl.fcntl


def _control(file: Any, command: int, argument: Any = 0) -> Any:
    description = table.get(fd := fd_of(file))
    if description is None or command in (fcntl.F_GETFD, fcntl.F_SETFD):
        return _fcntl(fd, command, argument)
    if command == fcntl.F_GETFL:
        return os.O_RDWR | (0 if description.is_blocking else os.O_NONBLOCK)
    if command != fcntl.F_SETFL:
        scheduler.escape(f"called fcntl with command {command} on a socket or pipe")
    description.is_blocking = not argument & os.O_NONBLOCK
    return 0


def _dispatching(simulated: Callable[..., Any], real: Callable[..., Any]) -> Any:
    def call(fd: Any, *arguments: Any, **named: Any) -> Any:
        return (simulated if fd in table else real)(fd, *arguments, **named)

    return call


def install() -> None:
    """Make the functions of ``os`` accept simulated descriptors."""
    duplicate_to = os.dup2

    def dup2(fd: int, target: int, inheritable: bool = True) -> int:
        duplicate_to(fd, target, inheritable)
        if fd != target:
            _forget(target)
            if fd in table:
                open_descriptor(table[fd], target)
        return target

    simulated: dict[str, Callable[..., Any]] = {
        "read": _read,
        "write": _write,
        "writev": lambda fd, buffers: _write(fd, b"".join(buffers)),
        "close": close_descriptor,
        "dup": lambda fd: open_descriptor(table[fd]),
        "fstat": _status,
        "get_blocking": lambda fd: table[fd].is_blocking,
        "set_blocking": _set_blocking,
    }
    replace_functions(
        os,
        pipe=_pipe,
        pipe2=_pipe,
        dup2=dup2,
        **{name: _dispatching(it, getattr(os, name)) for name, it in simulated.items()},
    )
    replace_functions(fcntl, fcntl=_control)
    for name in ("sendfile", "eventfd", "splice", "copy_file_range"):
        delattr(os, name)  # their callers fall back to read and write
