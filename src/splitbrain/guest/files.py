"""Reports a program's changes to its data directory, and simulates the duration of ``fsync``.

Files are real, so reads, ``mmap`` and locks work as usual. The simulator repeats each reported
change on a lossy disk, which determines what survives a power loss. While a fault waits for a disk
call, there is a trigger point before and after each call.
"""

from __future__ import annotations

import builtins
import contextlib
import errno
import fcntl
import io
import mmap
import os
import posix
import stat
import sys
from collections.abc import Callable, Iterator
from select import POLLIN
from typing import Any, Final

from splitbrain.guest import channel, descriptors, scheduler
from splitbrain.guest.buffers import shareable_io
from splitbrain.guest.channel import effects
from splitbrain.guest.patching import os_error, replace, replace_functions
from splitbrain.guest.scheduler import WaitQueue, state

_WRITING: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_LOCK_RETRY_S: Final = 0.001
_RANDOM_DEVICES: Final = ("/dev/urandom", "/dev/random")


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
    """The data directory's real path, and whether the disk is full."""

    path = "\0"
    is_full = False


_disk: Final = _Disk()
_files: Final[dict[int, _File]] = {}
_syncs: Final[dict[int, tuple[WaitQueue, list[int]]]] = {}
"""The waiting thread and the result of each unfinished sync."""
_real_open: Final = io.open


def _tracked(path: Any, dir_fd: int | None = None, *, follow: bool = False) -> str | None:
    """Return a path relative to the data directory, with a leading slash, or None if it is outside."""
    name = os.fsdecode(path)
    if dir_fd is not None:
        name = os.path.join(f"/proc/self/fd/{dir_fd}", name)
    directory, last = os.path.split(name.rstrip("/"))
    try:
        directory_fd = posix.open(directory or ".", os.O_PATH)
    except OSError:
        return None
    real = os.path.normpath(f"{posix.readlink(f'/proc/self/fd/{directory_fd}')}/{last}")
    posix.close(directory_fd)
    if follow and os.path.islink(real):
        real = os.path.realpath(real)
    if real == _disk.path:
        return "/"
    return real[len(_disk.path) :] if real.startswith(f"{_disk.path}/") else None


def _real_proc_path(path: Any) -> Any:
    """Translate a path in ``/proc`` that has the simulated process ID, as psutil uses."""
    name = os.fspath(path) if isinstance(path, os.PathLike) else path
    if isinstance(name, str) and name.startswith("/proc/"):
        process, slash, rest = name.removeprefix("/proc/").partition("/")
        if process == str(os.getpid()):
            return f"/proc/self{slash}{rest}"
    return path


def _point(side: str, kind: str, target: int | str, source: str = "") -> None:
    """Offer a trigger point. ``target`` is a path or the handle of an open file."""
    if state.observer_generation:
        key = (side, kind, target) if isinstance(target, int) else None
        scheduler.offer(key, "disk-call", side, kind, target, source)


def _touch(target: int | str) -> None:
    """Set the modification time of a descriptor or a real path to the simulated time."""
    now_ns = state.now_ns + state.wall_offset_ns
    posix.utime(target, ns=(now_ns, now_ns), follow_symlinks=isinstance(target, int))


def _touch_parent(name: str) -> None:
    _touch(_disk.path + os.path.dirname(name))


def _set_times(path: Any, times: Any = None, **named: Any) -> None:
    if times is None and "ns" not in named:
        named["ns"] = (state.now_ns + state.wall_offset_ns,) * 2
    posix.utime(path, times, **named)


def _check_space() -> None:
    if _disk.is_full:
        effects.append(("disk", "no_space"))
        raise os_error(errno.ENOSPC)


def _open(path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
    name = _tracked(path, dir_fd, follow=True)
    if name is None:
        if os.fspath(path) in _RANDOM_DEVICES:
            return descriptors.open_descriptor(_RandomDevice())
        return posix.open(_real_proc_path(path), flags, mode, dir_fd=dir_fd)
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
        _point("before", kind, name)
    if kind == "create":
        _check_space()
    fd = posix.open(path, flags, mode, dir_fd=dir_fd)
    file = _files[fd] = _File(scheduler.next_number(), flags)
    effects.append(("disk", "open", file.handle, name, kind, posix.fstat(fd).st_mode))
    if kind == "create":
        _touch_parent(name)
    if kind:
        _touch(fd)
        _point("after", kind, name)
    return fd


def _forget(fd: int) -> None:
    file = _files.pop(fd, None)
    if file is not None:
        file.references -= 1
        if not file.references and state.can_switch:
            effects.append(("disk", "close", file.handle))


def _write(fd: int, data: Any, offset: int | None = None) -> int:
    """Write to a tracked file. No other thread may run, because C code may be holding a lock."""
    file, data = _files[fd], bytes(memoryview(data))
    if not data or not file.flags & _WRITING:
        return posix.write(fd, data)
    if file.flags & os.O_APPEND:
        position = posix.fstat(fd).st_size
    else:
        position = posix.lseek(fd, 0, os.SEEK_CUR) if offset is None else offset
    _point("before", "write", file.handle)
    if _disk.is_full and position + len(data) > posix.fstat(fd).st_size:
        _check_space()
    written = posix.write(fd, data) if offset is None else posix.pwrite(fd, data, offset)
    _touch(fd)
    effects.append(("disk", "write", file.handle, position, data[:written]))
    _point("after", "write", file.handle)
    if file.flags & os.O_DSYNC:
        is_data_only = file.flags & os.O_SYNC != os.O_SYNC
        span = position, position + written
        if code := scheduler.call("sync", 0, file.handle, is_data_only, span):
            raise os_error(code)
    return written


def _write_buffers(fd: int, buffers: Any, offset: int, flags: int = 0) -> int:
    if flags:
        scheduler.escape("called os.pwritev with flags")
    return _write(fd, b"".join(buffers), offset)


def _truncate_open_file(fd: int, size: int) -> None:
    handle = _files[fd].handle
    _point("before", "truncate", handle)
    if size > posix.fstat(fd).st_size:
        _check_space()
    posix.ftruncate(fd, size)
    _touch(fd)
    effects.append(("disk", "truncate", handle, size))
    _point("after", "truncate", handle)


def _truncate(path: Any, length: int) -> None:
    if isinstance(path, int):
        (_truncate_open_file if path in _files else posix.ftruncate)(path, length)
        return
    fd = os.open(path, os.O_WRONLY)
    try:
        _truncate(fd, length)
    finally:
        os.close(fd)


def _allocate(fd: int, offset: int, length: int) -> None:
    if offset + length > posix.fstat(fd).st_size:
        _truncate_open_file(fd, offset + length)


def _sync(fd: Any, *, is_data_only: bool = False) -> None:
    fd = descriptors.fd_of(fd)
    if fd in descriptors.table:
        raise os_error(errno.EINVAL)
    if fd in _files:
        _sync_handle(_files[fd].handle, is_data_only)
    elif posix.fstat(fd).st_nlink and posix.readlink(f"/proc/self/fd/{fd}").startswith(
        f"{_disk.path}/"
    ):
        _sync_handle(0, False)  # C code has opened it, so its changes are unknown


def _sync_handle(handle: int, is_data_only: bool) -> None:
    """Block the calling thread until the simulated disk has synced a file, or all files for 0."""
    _point("before", "fsync", handle or "/")
    if state.can_switch:
        number = scheduler.next_number()
        waiters, result = _syncs[number] = {}, []
        effects.append(("sync", number, handle, is_data_only, None))
        while not result:
            scheduler.wait((waiters,))
        code = result[0]
    else:
        code = scheduler.call("sync", 0, handle, is_data_only, None)
    if code:
        raise os_error(code)
    _point("after", "fsync", handle or "/")


def _on_synced(number: int, code: int) -> None:
    waiters, result = _syncs.pop(number)
    result.append(code)
    scheduler.wake_all(waiters)


def _change_entry(kind: str, name: str, perform: Callable[[], None], *effect: Any) -> None:
    source = effect[1] if kind == "rename" else ""
    scheduler.preempt()
    _point("before", kind, name, source)
    if kind == "create":
        _check_space()
    perform()
    if effect[0] == "create":
        _touch(_disk.path + name)
    for changed in filter(None, (name, source)):
        _touch_parent(changed)
    effects.append(("disk", *effect))
    _point("after", kind, name, source)


def _removing(remove: Callable[..., None]) -> Callable[..., None]:
    def call(path: Any, *, dir_fd: int | None = None) -> None:
        name = _tracked(path, dir_fd)
        if name is None or not os.path.lexists(_disk.path + name):
            return remove(path, dir_fd=dir_fd)
        return _change_entry(
            "unlink", name, lambda: remove(path, dir_fd=dir_fd), "unlink", name
        )

    return call


def _mkdir(path: Any, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
    name = _tracked(path, dir_fd)
    if name is None or os.path.lexists(_disk.path + name):
        return posix.mkdir(path, mode, dir_fd=dir_fd)
    effect = "create", name, stat.S_IFDIR | mode & 0o755, ""
    return _change_entry(
        "create", name, lambda: posix.mkdir(path, mode, dir_fd=dir_fd), *effect
    )


def _symlink(
    src: Any, dst: Any, target_is_directory: bool = False, *, dir_fd: int | None = None
) -> None:
    name = _tracked(dst, dir_fd)
    if name is None:
        return posix.symlink(src, dst, dir_fd=dir_fd)
    effect = "create", name, stat.S_IFLNK | 0o777, os.fsdecode(src)
    return _change_entry(
        "create", name, lambda: posix.symlink(src, dst, dir_fd=dir_fd), *effect
    )


def _linking(real: Callable[..., None], kind: str, effect: str) -> Callable[..., None]:
    """Wrap ``rename`` or ``link``. The data directory is a file system of its own."""

    def call(src: Any, dst: Any, **named: Any) -> None:
        old, new = (
            _tracked(src, named.get("src_dir_fd")),
            _tracked(dst, named.get("dst_dir_fd")),
        )
        if old is None or new is None:
            if old != new and all(
                os.path.isdir(os.path.dirname(it) or ".") for it in (src, dst)
            ):
                raise os_error(errno.EXDEV)
            return real(src, dst, **named)
        return _change_entry(kind, new, lambda: real(src, dst, **named), effect, old, new)

    return call


class _FileIO(io.FileIO):
    """A raw file in the data directory, or one that a custom opener has opened anywhere."""

    def write(self, data: Any) -> int:
        if not self.writable() or self.fileno() not in _files:
            return super().write(data)
        return _write(self.fileno(), data)

    def truncate(self, size: int | None = None) -> int:
        if not self.writable() or self.fileno() not in _files:
            return super().truncate(size)
        size = self.tell() if size is None else size
        _truncate_open_file(self.fileno(), size)
        return size

    def close(self) -> None:
        if not self.closed and self.closefd:
            _forget(self.fileno())
        super().close()


class _SimulatedIO(io.RawIOBase):
    """A raw file for a simulated pipe or socket. ``os.dup2`` may redirect it to a real file."""

    def __init__(self, fd: int, mode: str, closefd: bool) -> None:
        self.name, self.mode, self.closefd = fd, mode, closefd

    def fileno(self) -> int:
        return self.name

    def readable(self) -> bool:
        return "r" in self.mode

    def writable(self) -> bool:
        return "r" not in self.mode or "+" in self.mode

    def readinto(self, buffer: Any) -> int | None:
        description = descriptors.table.get(self.name)
        if description is None:
            return posix.readv(self.name, [buffer])
        try:
            data = description.read(len(buffer))
        except BlockingIOError:
            return None
        buffer[: len(data)] = data
        return len(data)

    def write(self, data: Any) -> int | None:
        description = descriptors.table.get(self.name)
        if description is None:
            return os.write(self.name, data)
        try:
            return description.write(bytes(data))
        except BlockingIOError:
            return None

    def close(self) -> None:
        if not self.closed and self.closefd:
            os.close(self.name)
        super().close()


def open_file(
    file: Any,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: Callable[[str, int], int] | None = None,
) -> Any:
    """Open a file as the built-in ``open`` does."""
    raw_mode = mode.replace("t", "").replace("b", "")
    raw: Any
    _check_mode(mode, encoding, errors, newline)
    if not isinstance(file, int) and os.fspath(file) in _RANDOM_DEVICES:
        file = _open(file, os.O_RDONLY)
    if isinstance(file, int) and file in descriptors.table:
        raw = _SimulatedIO(file, raw_mode, closefd)
    elif opener is None and not (
        file in _files if isinstance(file, int) else _tracked(file, follow=True)
    ):
        file = _real_proc_path(file)
        return _real_open(file, mode, buffering, encoding, errors, newline, closefd)
    else:
        name = file if isinstance(file, int) else os.fspath(file)
        raw = _FileIO(name, raw_mode, closefd, opener or _open_for_io)
    return _buffered(raw, mode, buffering, encoding, errors, newline)


def _check_mode(mode: str, *text_options: str | None) -> None:
    if len(set(mode) & set("rwxabt+")) != len(mode):
        raise ValueError(f"invalid mode: {mode!r}")
    if "b" in mode and ("t" in mode or any(it is not None for it in text_options)):
        raise ValueError("binary mode doesn't take text mode options")


def _open_for_io(path: str, flags: int) -> int:
    return _open(path, flags, 0o666)


def _buffered(raw: Any, mode: str, buffering: int, *text_options: Any) -> Any:
    if buffering == 0:
        if "b" not in mode:
            raw.close()
            raise ValueError("can't have unbuffered text I/O")
        return raw
    size = buffering if buffering > 1 else 4096  # the block size of ext4
    module = shareable_io if isinstance(raw, _SimulatedIO) else io
    layer: Any = module.BufferedReader if "r" in mode else module.BufferedWriter
    buffer = (io.BufferedRandom if "+" in mode else layer)(raw, size)
    if "b" in mode:
        return buffer
    encoding, errors, newline = text_options
    text = io.TextIOWrapper(buffer, encoding, errors, newline, buffering == 1)
    replace(text, mode=mode)
    return text


class _Map(mmap.mmap):
    """A memory map. The simulator finds its changes by comparing the file with its own copy."""

    def __init__(self, fileno: int, *_: Any, **__: Any) -> None:
        self._handle = 0
        if fileno in _files:
            self._handle = scheduler.next_number()
            effects.append(("disk", "map", self._handle, _files[fileno].handle))

    def flush(self, *span: int) -> None:
        if self.closed:
            raise ValueError("mmap closed or invalid")
        if self._handle:
            _sync_handle(self._handle, True)


class _SortedEntries:
    """The result of ``os.scandir``, in an order that does not depend on the real file system."""

    def __init__(self, path: Any = ".") -> None:
        with posix.scandir(path) as entries:
            self._entries = iter(sorted(entries, key=lambda entry: entry.name))

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        return next(self._entries)

    def __enter__(self) -> _SortedEntries:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._entries = iter(())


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
    return lambda fd, *arguments: (tracked if fd in _files else other)(fd, *arguments)


def install() -> None:
    """Replace the file functions. ``descriptors.install`` must have been called."""
    close, duplicate, duplicate_to = os.close, os.dup, os.dup2

    def share(fd: int, copy: int) -> int:
        if fd != copy:
            _forget(copy)
            if fd in _files:
                _files[copy] = _files[fd]
                _files[fd].references += 1
        return copy

    def forget_and_close(fd: int) -> None:
        if channel.ROOT_FD <= fd <= channel.COVERAGE_FD:
            raise os_error(errno.EBADF)
        _forget(fd)
        close(fd)

    def close_range(low: int, high: int, /) -> None:
        for fd in map(int, posix.listdir("/proc/self/fd")):
            if low <= fd < high:
                with contextlib.suppress(OSError):
                    forget_and_close(fd)

    tracked: dict[str, Callable[..., Any]] = {
        "write": _write,
        "pwrite": _write,
        "writev": lambda fd, buffers: _write(fd, b"".join(buffers)),
        "pwritev": _write_buffers,
        "ftruncate": _truncate_open_file,
        "posix_fallocate": _allocate,
    }
    replace_functions(
        os,
        open=_open,
        close=forget_and_close,
        closerange=close_range,
        dup=lambda fd: share(fd, duplicate(fd)),
        dup2=lambda fd, *rest, **named: share(fd, duplicate_to(fd, *rest, **named)),
        truncate=_truncate,
        utime=_set_times,
        fsync=_sync,
        fdatasync=lambda fd: _sync(fd, is_data_only=True),
        sync=lambda: _sync_handle(0, False),
        mkdir=_mkdir,
        symlink=_symlink,
        link=_linking(posix.link, "create", "link"),
        rename=_linking(posix.rename, "rename", "rename"),
        replace=_linking(posix.replace, "rename", "rename"),
        unlink=_removing(posix.unlink),
        remove=_removing(posix.unlink),
        rmdir=_removing(posix.rmdir),
        listdir=lambda path=".": sorted(posix.listdir(_real_proc_path(path))),
        stat=lambda path, **named: posix.stat(_real_proc_path(path), **named),
        readlink=lambda path, **named: posix.readlink(_real_proc_path(path), **named),
        scandir=_SortedEntries,
        **{name: _on_tracked_files(it, getattr(os, name)) for name, it in tracked.items()},
    )
    replace_functions(fcntl, flock=_flock)
    replace(mmap, mmap=_Map)
    replace_functions(io, open=open_file)
    replace(builtins, open=io.open)


def _set_full(is_full: bool) -> None:
    _disk.is_full = is_full


def start(is_full: bool) -> None:
    """Begin to track the node's data directory."""
    _disk.path, _disk.is_full = os.path.realpath(f"{channel.ROOT}/data"), is_full
    for directory, _, names in os.walk(_disk.path):
        for path in (directory, *(f"{directory}/{name}" for name in names)):
            status = posix.lstat(path)
            if abs(status.st_mtime - status.st_ctime) < 60:  # the real clock has set it
                _touch(path)
    channel.handlers.update(synced=_on_synced, disk_full=_set_full)


def flush_all() -> None:
    """Flush the buffers of all open files, as the interpreter does when it exits."""
    import gc

    for buffer in (sys.stdout, sys.stderr, *gc.get_objects()):
        if issubclass(type(buffer), io.TextIOWrapper | io.BufferedWriter | io.BufferedRandom):
            with contextlib.suppress(OSError, ValueError):
                buffer.flush()
