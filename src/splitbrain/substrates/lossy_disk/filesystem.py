"""The libfuse adapter for a :class:`~splitbrain.substrates.lossy_disk.disk.LossyDisk`.

The kernel checks permissions (``default_permissions``), manages locks, and caches file data. Its
caches stay valid because files change only through the mount, and a power loss remounts the file
system. The kernel forwards each write immediately. The exception is writes to a shared mapping,
which it forwards on ``msync``, ``fsync``, ``munmap`` or process exit.

libfuse treats each hard link as a separate file. Both names have the same contents, but a program
that reads through one name may see stale data while another program writes through the other.

The kernel does not forward ``sync`` and ``syncfs`` to FUSE, so they make nothing durable on this
file system. ``sync_file_range`` gives no durability either, as its man page warns.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import stat
import threading
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import mfusepy

from splitbrain.substrates.lossy_disk.calls import Call, Calls
from splitbrain.substrates.lossy_disk.disk import Faults, LossyDisk
from splitbrain.substrates.lossy_disk.inode import Inode

_CACHE_TIMEOUT_S = 3600.0
_HIDDEN_PREFIX = ".fuse_hidden"
"""Instead of removing an open file, libfuse renames it to a name with this prefix."""
_DROP_CACHE_OF_NEWER_FILES = 1 << 12  # FUSE_CAP_AUTO_INVAL_DATA
_KEEP_SIZE, _PUNCH_HOLE, _ZERO_RANGE = 0x01, 0x02, 0x10  # of fallocate(2)
_NO_REPLACE = 1
"""The RENAME_NOREPLACE flag. The kernel enforces it before the request reaches FUSE."""


class _Handle(NamedTuple):
    """An open file.

    Attributes:
        synced_threads: the threads whose last request was a synchronous write. The kernel follows
            each such write with an fsync request. That request has no range, and must not make the
            rest of the file durable.
    """

    inode: Inode
    synced_threads: set[int]


class FileSystem(mfusepy.Operations):  # type: ignore[misc]
    """The FUSE callbacks for one mount.

    Args:
        lock: held while ``disk`` is in use.
        on_mounted: called once the mount is ready.

    Attributes:
        mounted: whether the mount has become ready.
    """

    use_ns = True

    def __init__(
        self,
        disk: LossyDisk,
        faults: Faults,
        calls: Calls,
        lock: threading.Lock,
        on_mounted: Callable[[], None],
    ) -> None:
        self._disk = disk
        self._faults = faults
        self._calls = calls
        self._lock = lock
        self._on_mounted = on_mounted
        self.mounted = False
        self._handles: dict[int, _Handle] = {}
        self._removed_inodes: dict[str, Inode] = {}  # unlinked but open files, by hidden name
        self._paths: dict[Inode, str] = {}  # a cache, in which unlinked files have no path
        self._last_handle = 0
        # libfuse hides an open file both when it is unlinked and when another file is renamed over
        # it. If the rename is a separate system call, it starts by looking up its target, which
        # resets this attribute.
        self._just_hidden: str | None = None

    def init_with_config(self, conn_info: Any, config_3: Any) -> None:
        conn_info.want &= ~_DROP_CACHE_OF_NEWER_FILES
        config_3.use_ino = 1
        config_3.nullpath_ok = 1
        config_3.kernel_cache = 1
        config_3.entry_timeout = config_3.attr_timeout = _CACHE_TIMEOUT_S
        self.mounted = True
        self._on_mounted()

    # --- names ---

    def getattr(self, path: str | None, fh: int | None = None) -> dict[str, int]:
        with self._lock:
            if path == self._just_hidden:
                self._just_hidden = None
            return _stat(self._inode(path, fh))

    def readdir(self, path: str | None, fh: int) -> Iterator[tuple[str, dict[str, int], int]]:
        with self._lock:
            entries = list(self._handles[fh].inode.entries.items())
        for name in (".", ".."):
            yield name, {"st_mode": stat.S_IFDIR}, 0
        for name, inode in entries:
            yield name, {"st_mode": inode.mode, "st_ino": inode.number}, 0

    def readlink(self, path: str) -> str:
        with self._lock:
            return self._disk.inode(path).target

    def mkdir(self, path: str, mode: int) -> None:
        self._create(path, stat.S_IFDIR | mode)

    def mknod(self, path: str, mode: int, dev: int) -> None:
        if stat.S_ISCHR(mode) or stat.S_ISBLK(mode):
            raise OSError(errno.EPERM, "device files are not supported")
        self._create(path, mode)

    def symlink(self, target: str, source: str) -> None:
        self._create(target, stat.S_IFLNK | 0o777, source)

    def link(self, target: str, source: str) -> None:
        self._faults.check_call("create")
        with self._lock:
            self._disk.link(source, target)

    def unlink(self, path: str) -> None:
        if path in self._removed_inodes:
            with self._lock:
                self._disk.close(self._removed_inodes.pop(path))
            return
        with self._call("unlink", path):
            self._disk.unlink(path)
            self._paths.clear()

    rmdir = unlink

    def rename(self, old: str, new: str) -> None:
        """Rename a file, or hide an open file.

        Hiding may be the first half of a rename over that file. A crash must not separate the two
        halves, so the program is never held between them.
        """
        self._paths.clear()
        if new.rpartition("/")[2].startswith(_HIDDEN_PREFIX):
            self._faults.check_call("rename")
            self._faults.check_call("unlink")
            self._calls.discard_if_crashing(_calling_thread())
            with self._lock:
                inode = self._disk.inode(old)
                self._disk.open(inode)
                self._disk.unlink(old)
                self._removed_inodes[new] = inode
                self._just_hidden = old
            return
        has_begun, self._just_hidden = self._just_hidden == new, None
        with self._call("rename", new, old, has_begun=has_begun):
            self._disk.rename(old, new, includes_unlink=has_begun)

    def chmod(self, path: str, mode: int) -> None:
        self._set_attributes(path, mode=mode)

    def chown(self, path: str, uid: int, gid: int) -> None:
        self._set_attributes(path, uid=uid, gid=gid)

    def utimens(self, path: str, times: tuple[int, int] | None = None) -> None:
        self._set_attributes(path, times_ns=times)

    def statfs(self, path: str) -> dict[str, int]:
        status = os.statvfs(self._disk.backing)
        return {name: getattr(status, name) for name in dir(status) if name.startswith("f_")}

    # --- files ---

    def create(self, path: str, mode: int, fi: int = 0) -> int:
        inode = self._create(path, stat.S_IFREG | mode)
        with self._lock:
            return self._open(inode, fi)

    def open(self, path: str, flags: int) -> int:
        with self._call("truncate", path) if flags & os.O_TRUNC else self._lock:
            return self._open(self._inode(path), flags)

    def opendir(self, path: str) -> int:
        return self.open(path, 0)

    def release(self, path: str | None, fh: int) -> None:
        with self._lock:
            self._disk.close(self._handles.pop(fh).inode)

    releasedir = release

    def read(self, path: str | None, size: int, offset: int, fh: int) -> bytes:
        with self._lock:
            return self._disk.read(self._handles[fh].inode, size, offset)

    def write(self, path: str | None, data: bytes, offset: int, fh: int, flags: int = 0) -> int:
        """Write data. ``flags`` apply to this write: they reflect RWF_DSYNC, and are 0 for mmap."""
        inode, synced_threads = self._handles[fh]
        with self._call("write", inode):
            if offset + len(data) > inode.content.size:
                self._faults.check_space()
            self._disk.write(inode, data, offset)
            if flags & os.O_DSYNC:  # O_SYNC includes this bit
                data_only = flags & os.O_SYNC != os.O_SYNC
                span = range(offset, offset + len(data))
                self._faults.sync(self._disk, inode, data_only=data_only, span=span)
                # No fsync request follows asynchronous direct I/O. A thread ID of 0 means unknown.
                if not flags & os.O_DIRECT and (thread := _calling_thread()):
                    synced_threads.add(thread)
        return len(data)

    def truncate(self, path: str | None, length: int, fh: int | None = None) -> None:
        inode = self._inode(path, fh)
        with self._call("truncate", inode):
            self._disk.truncate(inode, length)

    def fallocate(self, path: str | None, mode: int, offset: int, size: int, fh: int) -> None:
        if mode & ~(_KEEP_SIZE | _PUNCH_HOLE | _ZERO_RANGE):
            raise OSError(errno.EOPNOTSUPP, "unsupported fallocate mode")
        self._faults.check_call("write")
        with self._lock:
            inode = self._handles[fh].inode
            if mode & (_PUNCH_HOLE | _ZERO_RANGE):
                self._disk.zero_range(inode, offset, size)
            if not mode & _KEEP_SIZE and offset + size > inode.content.size:
                self._faults.check_space()
                self._disk.truncate(inode, offset + size)
            if not mode & _PUNCH_HOLE:
                inode.content.allocate(offset + size)

    def fsync(self, path: str | None, datasync: int, fh: int) -> None:
        inode, synced_threads = self._handles[fh]
        if synced_threads and (thread := _calling_thread()) in synced_threads:
            synced_threads.remove(thread)
            return
        with self._call("fsync", inode):
            self._faults.sync(self._disk, inode, data_only=bool(datasync))

    fsyncdir = fsync

    def _call(
        self, kind: str, file: str | Inode, source: str = "", *, has_begun: bool = False
    ) -> contextlib.AbstractContextManager[Any]:
        """Lock the disk for a call before or after which the program can be held."""
        if kind != "fsync" and not has_begun:  # a failed sync also affects the data
            self._faults.check_call(kind)
        if not self._calls.is_enabled:
            return self._lock
        if isinstance(file, Inode) and file not in self._paths:
            self._paths = {file: "", **self._paths, **self._disk.paths()}
        path = self._paths[file] if isinstance(file, Inode) else file
        if not path:  # no crash can expose an unlinked file
            return self._lock
        call = Call(kind, _relative(path), source and _relative(source))
        return self._held_call(call, has_begun)

    @contextlib.contextmanager
    def _held_call(self, call: Call, has_begun: bool) -> Iterator[None]:
        thread = _calling_thread()
        self._calls.count(call)
        if not has_begun:
            self._calls.reach(call, "before", thread)
        with self._lock:
            yield
        self._calls.reach(call, "after", thread)

    def _inode(self, path: str | None, fh: int | None = None) -> Inode:
        if fh is not None:
            return self._handles[fh].inode
        assert path is not None
        return (
            self._removed_inodes[path]
            if path in self._removed_inodes
            else self._disk.inode(path)
        )

    def _create(self, path: str, mode: int, target: str = "") -> Inode:
        uid, gid, _ = mfusepy.fuse_get_context()
        with self._call("create", path):
            self._faults.check_space()
            return self._disk.create(path, mode, uid=uid, gid=gid, target=target)

    def _open(self, inode: Inode, flags: int) -> int:
        if flags & os.O_TRUNC:
            self._disk.truncate(inode, 0)
        self._disk.open(inode)
        self._last_handle += 1
        self._handles[self._last_handle] = _Handle(inode, set())
        return self._last_handle

    def _set_attributes(self, path: str, **attributes: Any) -> None:
        with self._lock:
            self._disk.set_attributes(self._inode(path), **attributes)


class Mount(mfusepy.FUSE):  # type: ignore[misc]
    """libfuse's main loop, with overrides for three arguments that mfusepy discards."""

    def write(self, path: bytes | None, buffer: Any, size: int, offset: int, fip: Any) -> int:
        data, file = ctypes.string_at(buffer, size), fip.contents
        written: int = self.operations.write(None, data, offset, file.fh, file.flags)
        return written

    def truncate_fuse_3(self, path: bytes | None, length: int, fip: Any) -> None:
        self.ftruncate(path, length, fip)

    def rename_fuse_3(self, old: bytes, new: bytes, flags: int) -> None:
        # Programs must already handle file systems without these flags
        if flags & ~_NO_REPLACE:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        self.rename_fuse_2(old, new)


def _calling_thread() -> int:
    thread: int = mfusepy.fuse_get_context()[2]
    return thread


def _relative(path: str) -> str:
    """Return a path relative to the mount point, with ``?`` for each byte that is not UTF-8."""
    return path[1:].encode(errors="replace").decode() or "."


def _stat(inode: Inode) -> dict[str, int]:
    size = len(os.fsencode(inode.target)) or inode.content.size
    return {
        "st_ino": inode.number,
        "st_mode": inode.mode,
        "st_nlink": inode.link_count,
        "st_uid": inode.uid,
        "st_gid": inode.gid,
        "st_size": size,
        "st_blocks": -(-size // 512),
        "st_blksize": 4096,
        "st_atime": inode.accessed_ns,
        "st_mtime": inode.modified_ns,
        "st_ctime": inode.changed_ns,
    }
