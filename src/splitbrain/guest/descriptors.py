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
import struct
import termios
from collections.abc import Callable, Mapping
from select import POLLERR, POLLHUP, POLLIN, POLLOUT
from typing import Any, Final

from splitbrain.guest import channel, scheduler
from splitbrain.guest.patching import os_error, replace_functions
from splitbrain.guest.scheduler import WaitQueue

_PIPE_CAPACITY: Final = 65536
_PIPE_BUF: Final = 4096
_COPY_BYTES_MAX: Final = 1 << 20
_CLONE_REQUESTS: Final = (0x40049409, 0x4020940D)
"""FICLONE and FICLONERANGE. ``Path.copy`` tries the first, and then copies the data."""


class Description:
    """The object behind one or more descriptors.

    A blocking call uses it as a context manager. As on Linux, it then stays open until the call
    returns, even if another thread closes its last descriptor.

    Attributes:
        waiters: the threads that are waiting for a change of ``events``.
        watchers: the functions to call after such a change, one for each epoll registration.
        timeouts: the seconds after which a blocking call fails with EAGAIN, by awaited event.
    """

    file_type = 0
    timeouts: Mapping[int, float | None] = {}

    def __init__(self) -> None:
        self.waiters: WaitQueue = {}
        self.watchers: tuple[Callable[[], None], ...] = ()
        self.is_blocking = True
        self.references = 0

    def __enter__(self) -> None:
        self.references += 1

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        self.references -= 1
        if not self.references and scheduler.state.can_switch:
            self.close()

    def available(self) -> int:
        """Return the number of bytes that the next read can return."""
        return 0

    def events(self) -> int:
        """Return the poll events that are currently true."""
        raise NotImplementedError

    def read(self, size: int) -> bytes:
        raise os_error(errno.EBADF)

    def write(self, data: bytes) -> int:
        raise os_error(errno.EBADF)

    def close(self) -> None:
        """Release the object. This is called when its last descriptor is closed."""

    def notify(self) -> None:
        """Report that ``events`` may have gained an event."""
        if self.waiters:
            scheduler.wake_all(self.waiters)
        for watcher in self.watchers:
            watcher()

    def wait_for(self, mask: int, timeout: float | None) -> None:
        """Wait for an event or an error.

        Raises:
            BlockingIOError: the timeout is 0, or the descriptor is non-blocking.
            TimeoutError: the timeout has expired.
        """
        awaited = mask | POLLERR | POLLHUP
        if self.events() & awaited:
            return
        if timeout == 0 or (timeout is None and not self.is_blocking):
            raise os_error(errno.EAGAIN)
        deadline_ns = scheduler.deadline_after(timeout or self.timeouts.get(mask))
        with self:
            while not self.events() & awaited:
                if scheduler.has_passed(deadline_ns):
                    raise TimeoutError("timed out") if timeout else os_error(errno.EAGAIN)
                scheduler.wait((self.waiters,), deadline_ns)
        if not self.references:  # Python polls if there is a timeout, and then makes the call
            raise os_error(errno.EBADF)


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
        description.release()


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

    def available(self) -> int:
        return len(self.data)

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
        scheduler.reject_in_child("wrote to a pipe")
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


class _Counter(Description):
    """The result of ``os.eventfd``."""

    def __init__(self, value: int, flags: int) -> None:
        super().__init__()
        self.is_blocking = not flags & os.EFD_NONBLOCK
        self._value = value
        self._is_semaphore = flags & os.EFD_SEMAPHORE

    def events(self) -> int:
        return POLLOUT | (POLLIN if self._value else 0)

    def read(self, size: int) -> bytes:
        if size < 8:
            raise os_error(errno.EINVAL)
        self.wait_for(POLLIN, None)
        taken = 1 if self._is_semaphore else self._value
        self._value -= taken
        return taken.to_bytes(8, "little")

    def write(self, data: bytes) -> int:
        if len(data) != 8:
            raise os_error(errno.EINVAL)
        scheduler.reject_in_child("wrote to an eventfd")
        self._value += int.from_bytes(data, "little")
        self.notify()
        return 8


def _write_counter(fd: Any, value: int) -> None:
    os.write(fd_of(fd), value.to_bytes(8, "little"))


def _pipe(flags: int = 0) -> tuple[int, int]:
    reader = PipeReader()
    writer = PipeWriter(reader)
    reader.is_blocking = writer.is_blocking = not flags & os.O_NONBLOCK
    return open_descriptor(reader), open_descriptor(writer)


def _read(fd: int, size: int) -> bytes:
    description = table[fd]
    with description:
        scheduler.preempt()
        return description.read(size)


def _read_into(fd: int, buffers: Any) -> int:
    views = [memoryview(buffer).cast("B") for buffer in buffers]
    return scatter(_read(fd, sum(map(len, views))), views)


def scatter(data: bytes, views: list[memoryview]) -> int:
    """Copy data into consecutive buffers that have room for it, and return its size."""
    start = 0
    for view in views:
        part = data[start : start + len(view)]
        view[: len(part)] = part
        start += len(part)
    return start


def _write(fd: int, data: Any) -> int:
    description = table[fd]
    with description:
        scheduler.preempt()
        return description.write(bytes(memoryview(data)))


def _send_file(out_fd: int, in_fd: int, offset: int | None, count: int) -> int:
    return _copy_range(in_fd, out_fd, count, offset)


def _copy_range(
    src: int, dst: int, count: int, offset_src: int | None = None, offset_dst: int | None = None
) -> int:
    start = os.lseek(src, 0, os.SEEK_CUR) if offset_src is None else offset_src
    data = os.pread(src, min(count, _COPY_BYTES_MAX), start)
    if not data:
        return 0
    written = os.write(dst, data) if offset_dst is None else os.pwrite(dst, data, offset_dst)
    if offset_src is None:
        os.lseek(src, start + written, os.SEEK_SET)
    return written


def _reject_offset(*_: object) -> None:
    raise os_error(errno.ESPIPE)


def _set_blocking(fd: int, is_blocking: bool) -> None:
    table[fd].is_blocking = bool(is_blocking)


def _status(fd: int) -> os.stat_result:
    return os.stat_result((table[fd].file_type | 0o600, fd, 0, 1, 0, 0, 0, 0, 0, 0))


_fcntl: Final = fcntl.fcntl
_ioctl: Final = fcntl.ioctl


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


def _control_device(file: Any, request: int, argument: Any = 0, mutates: bool = True) -> Any:
    description = table.get(fd := fd_of(file))
    if request in _CLONE_REQUESTS:  # the simulated disk would miss the data
        raise os_error(errno.EOPNOTSUPP)
    if description is None:
        return _ioctl(fd, request, argument, mutates)
    if request in (termios.TCGETS, termios.TIOCGWINSZ):
        raise os_error(errno.ENOTTY)
    if request != termios.FIONREAD:
        scheduler.escape(f"called ioctl with request {request:#x} on a socket or pipe")
    result = struct.pack("i", description.available())
    if isinstance(argument, str | bytes) or not mutates:
        return result
    memoryview(argument).cast("B")[:4] = result
    return 0


def _dispatching(simulated: Callable[..., Any], real: Callable[..., Any]) -> Any:
    def call(fd: Any, *arguments: Any, **named: Any) -> Any:
        return (simulated if fd in table else real)(fd, *arguments, **named)

    return call


def install() -> None:
    """Make the functions of ``os`` accept simulated descriptors."""
    duplicate_to = os.dup2

    def dup2(fd: int, fd2: int, inheritable: bool = True) -> int:
        duplicate_to(fd, fd2, inheritable)
        if fd != fd2:
            _forget(fd2)
            if fd in table:
                open_descriptor(table[fd], fd2)
        return fd2

    simulated: dict[str, Callable[..., Any]] = {
        "read": _read,
        "readv": _read_into,
        "write": _write,
        **dict.fromkeys(("lseek", "pread", "pwrite"), _reject_offset),
        "writev": lambda fd, buffers: _write(fd, b"".join(buffers)),
        "close": close_descriptor,
        "dup": lambda fd: open_descriptor(table[fd]),
        "fstat": _status,
        "get_blocking": lambda fd: table[fd].is_blocking,
        "set_blocking": _set_blocking,
    }
    if hasattr(os, "readinto"):  # since Python 3.14
        simulated["readinto"] = lambda fd, buffer: _read_into(fd, [buffer])
    replace_functions(
        os,
        pipe=_pipe,
        pipe2=_pipe,
        dup2=dup2,
        eventfd=lambda initval, flags=0: open_descriptor(_Counter(initval, flags)),
        eventfd_read=lambda fd: int.from_bytes(os.read(fd_of(fd), 8), "little"),
        eventfd_write=_write_counter,
        sendfile=_send_file,
        copy_file_range=_copy_range,
        splice=lambda *_, **__: scheduler.escape("called os.splice"),
        **{
            name: _dispatching(function, getattr(os, name))
            for name, function in simulated.items()
        },
    )
    replace_functions(fcntl, fcntl=_control, ioctl=_control_device)
