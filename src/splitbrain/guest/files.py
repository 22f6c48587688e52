"""Reports a program's writes to its data directory, and simulates the duration of ``fsync``.

Files are real, so reads, ``mmap`` and locks work as usual. The simulator repeats each reported
change on a lossy disk, which determines what survives a power loss. While a fault waits for a disk
call, there is a trigger point before and after each call.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import posix
import stat
from collections.abc import Callable, Iterator
from select import POLLIN
from typing import Any, Final

from splitbrain.guest import channel, descriptors, outside, paths, scheduler
from splitbrain.guest.channel import effects, has_real_time
from splitbrain.guest.patching import os_error, replace_functions
from splitbrain.guest.scheduler import WaitQueue, state

_WRITING: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_LOCK_RETRY_S: Final = 0.001
RANDOM_DEVICES: Final = ("/dev/urandom", "/dev/random")


class _File:
    """An open file or directory in the data directory. ``handle`` names it in effects."""

    def __init__(self, handle: int, flags: int) -> None:
        self.handle = handle
        self.flags = flags
        self.references = 1


class _RandomDevice(descriptors.Description):
    file_type = stat.S_IFCHR

    def events(self) -> int:
        return POLLIN

    def read(self, size: int) -> bytes:
        return os.getrandom(size)


class _Disk:
    is_full = False


_disk: Final = _Disk()
table: Final[dict[int, _File]] = {}
"""The open files and directories in the data directory, by descriptor."""
_syncs: Final[dict[int, tuple[WaitQueue, list[int]]]] = {}
"""The waiting thread and the result of each unfinished sync."""


def point(side: str, kind: str, target: int | str, source: str = "") -> None:
    """Offer a trigger point. ``target`` is a path or the handle of an open file."""
    if state.observer_generation:
        key = (side, kind, target) if isinstance(target, int) else None
        scheduler.offer(key, "disk-call", side, kind, target, source)


def touch(target: int | str) -> None:
    """Set the modification time of a descriptor or a real path to the simulated time."""
    now_ns = state.now_ns + state.wall_offset_ns
    posix.utime(target, ns=(now_ns, now_ns), follow_symlinks=isinstance(target, int))


def touch_parent(name: str) -> None:
    touch(paths.data.path + os.path.dirname(name))


def _set_times(path: Any, times: Any = None, **named: Any) -> None:
    if times is None and "ns" not in named:
        named["ns"] = (state.now_ns + state.wall_offset_ns,) * 2
    real = (
        paths.of_descriptor(path)
        if isinstance(path, int)
        else paths.locate(path, named.get("dir_fd"), follow=True)
    )
    if paths.in_data(real) and os.path.isfile(real) and has_real_time(posix.stat(real)):
        scheduler.call("disk", "catch_up", 0)
    posix.utime(path, times, **named)


def _catch_up(fd: int) -> None:
    """Make the simulator find any writes by C code, before ``touch`` removes the evidence."""
    if has_real_time(posix.fstat(fd)):
        scheduler.call("disk", "catch_up", table[fd].handle)


def check_space() -> None:
    if _disk.is_full:
        effects.append(("disk", "no_space"))
        raise os_error(errno.ENOSPC)


def open_path(path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
    name = paths.tracked(path, dir_fd, follow=True)
    if name is None:
        if os.fspath(path) in RANDOM_DEVICES:
            return descriptors.open_descriptor(_RandomDevice())
        fd = posix.open(paths.real_proc_path(path), flags, mode, dir_fd=dir_fd)
        outside.on_open(fd)
        return fd
    scheduler.preempt()
    if flags & os.O_TMPFILE == os.O_TMPFILE:
        return posix.open(path, flags, mode, dir_fd=dir_fd)
    exists = posix.access(path, os.F_OK, dir_fd=dir_fd)
    kind = ""
    if not exists and flags & os.O_CREAT:
        kind = "create"
    elif exists and flags & os.O_TRUNC and not flags & os.O_EXCL:
        kind = "truncate"
    if kind:
        point("before", kind, name)
    if kind == "create":
        check_space()
    fd = posix.open(path, flags, mode, dir_fd=dir_fd)
    file = table[fd] = _File(scheduler.next_number(), flags)
    effects.append(("disk", "open", file.handle, name, kind, posix.fstat(fd).st_mode))
    if flags & os.O_DSYNC:
        effects.append(("disk", "write_through", file.handle))
    if kind == "create":
        touch_parent(name)
    if kind:
        touch(fd)
        point("after", kind, name)
    return fd


def forget(fd: int) -> None:
    file = table.pop(fd, None)
    if file is not None:
        file.references -= 1
        if not file.references and state.can_switch:
            effects.append(("disk", "close", file.handle))


def write(fd: int, data: Any, offset: int | None = None) -> int:
    """Write to a tracked file. No other thread may run, because C code may be holding a lock."""
    file, data = table[fd], bytes(memoryview(data))
    if not data or not file.flags & _WRITING:
        return posix.write(fd, data)
    if file.flags & os.O_APPEND:
        position = posix.fstat(fd).st_size
    else:
        position = posix.lseek(fd, 0, os.SEEK_CUR) if offset is None else offset
    point("before", "write", file.handle)
    if _disk.is_full and position + len(data) > posix.fstat(fd).st_size:
        check_space()
    _catch_up(fd)
    written = posix.write(fd, data) if offset is None else posix.pwrite(fd, data, offset)
    touch(fd)
    effects.append(("disk", "write", file.handle, position, data[:written]))
    point("after", "write", file.handle)
    if file.flags & os.O_DSYNC:
        is_data_only = file.flags & os.O_SYNC != os.O_SYNC
        span = position, position + written
        if code := scheduler.call("sync", 0, file.handle, is_data_only, span):
            raise os_error(code)
    return written


def _write_buffers(fd: int, buffers: Any, offset: int, flags: int = 0) -> int:
    if flags:
        scheduler.escape("called os.pwritev with flags")
    return write(fd, b"".join(buffers), offset)


def truncate_open_file(fd: int, size: int) -> None:
    handle = table[fd].handle
    point("before", "truncate", handle)
    if size > posix.fstat(fd).st_size:
        check_space()
    _catch_up(fd)
    posix.ftruncate(fd, size)
    touch(fd)
    effects.append(("disk", "truncate", handle, size))
    point("after", "truncate", handle)


def _truncate(path: Any, length: int) -> None:
    if isinstance(path, int):
        (truncate_open_file if path in table else posix.ftruncate)(path, length)
        return
    fd = os.open(path, os.O_WRONLY)
    try:
        _truncate(fd, length)
    finally:
        os.close(fd)


def _allocate(fd: int, offset: int, length: int) -> None:
    if offset + length > posix.fstat(fd).st_size:
        truncate_open_file(fd, offset + length)


def _name_of(fd: int) -> str | None:
    return paths.in_data(paths.of_descriptor(fd)) if posix.fstat(fd).st_nlink else None


@contextlib.contextmanager
def handle_of(fd: int) -> Iterator[int]:
    """Yield a descriptor's handle, or 0 outside the data directory.

    A descriptor that C code has opened gets a temporary handle, because its closing is not reported.
    """
    if fd in table:
        yield table[fd].handle
    elif fd >= 0 and (name := _name_of(fd)):
        handle = scheduler.next_number()
        scheduler.call("disk", "open", handle, name, "", 0)
        try:
            yield handle
        finally:
            effects.append(("disk", "close", handle))
    else:
        yield 0


def _sync(fd: Any, *, is_data_only: bool = False) -> None:
    fd = descriptors.fd_of(fd)
    if fd in descriptors.table:
        raise os_error(errno.EINVAL)
    with handle_of(fd) as handle:
        if handle:
            sync_handle(handle, is_data_only)
        else:
            outside.on_sync(fd)


def sync_handle(handle: int, is_data_only: bool, span: tuple[int, int] | None = None) -> None:
    """Block the calling thread until the simulated disk has synced a file, or all files for 0."""
    point("before", "fsync", handle or "/")
    if state.can_switch:
        number = scheduler.next_number()
        waiters, result = _syncs[number] = {}, []
        # The simulator reads the file, so no thread may change it meanwhile.
        scheduler.call("sync", number, handle, is_data_only, span)
        while not result:
            scheduler.wait((waiters,))
        code = result[0]
    else:
        code = scheduler.call("sync", 0, handle, is_data_only, span)
    if code:
        raise os_error(code)
    point("after", "fsync", handle or "/")


def _on_synced(number: int, code: int) -> None:
    waiters, result = _syncs.pop(number)
    result.append(code)
    scheduler.wake_all(waiters)


def _flock(file: Any, operation: int, real: Callable[[Any, int], None] = fcntl.flock) -> None:
    """Wait for a lock in virtual time, because its holder is another thread of this process."""
    while True:
        try:
            return real(file, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
            scheduler.wait((), scheduler.deadline_after(_LOCK_RETRY_S))


def _on_tracked_files(tracked: Callable[..., Any], other: Callable[..., Any]) -> Any:
    return lambda fd, *arguments: (tracked if fd in table else other)(fd, *arguments)


def install() -> None:
    """Replace the file functions. ``descriptors.install`` must have been called."""
    paths.install()
    close, duplicate, duplicate_to = os.close, os.dup, os.dup2

    def share(fd: int, copy: int) -> int:
        if fd != copy:
            forget(copy)
            if fd in table:
                table[copy] = table[fd]
                table[fd].references += 1
        return copy

    def forget_and_close(fd: int) -> None:
        if channel.ROOT_FD <= fd <= channel.COVERAGE_FD:
            raise os_error(errno.EBADF)
        forget(fd)
        close(fd)

    def close_range(low: int, high: int, /) -> None:
        for fd in map(int, posix.listdir("/proc/self/fd")):
            if low <= fd < high:
                with contextlib.suppress(OSError):
                    forget_and_close(fd)

    tracked: dict[str, Callable[..., Any]] = {
        "write": write,
        "pwrite": write,
        "writev": lambda fd, buffers: write(fd, b"".join(buffers)),
        "pwritev": _write_buffers,
        "ftruncate": truncate_open_file,
        "posix_fallocate": _allocate,
    }
    replace_functions(
        os,
        open=open_path,
        close=forget_and_close,
        closerange=close_range,
        dup=lambda fd: share(fd, duplicate(fd)),
        dup2=lambda fd, *rest, **named: share(fd, duplicate_to(fd, *rest, **named)),
        truncate=_truncate,
        utime=_set_times,
        fsync=_sync,
        fdatasync=lambda fd: _sync(fd, is_data_only=True),
        sync=lambda: sync_handle(0, False),
        **{
            name: _on_tracked_files(function, getattr(os, name))
            for name, function in tracked.items()
        },
    )
    replace_functions(fcntl, flock=_flock)


def _set_full(is_full: bool) -> None:
    _disk.is_full = is_full


def start(is_full: bool) -> None:
    """Begin to track the node's data directory."""
    paths.data.path, paths.data.exists = paths.locate(f"{channel.ROOT}/data"), True
    _disk.is_full = is_full
    for directory, _, names in os.walk(paths.data.path):
        for path in (directory, *(f"{directory}/{name}" for name in names)):
            if has_real_time(posix.lstat(path)):
                touch(path)
    channel.handlers.update(synced=_on_synced, disk_full=_set_full)
