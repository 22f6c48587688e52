"""Reports a program's changes to files to the proxy, which can hold each one like a request.

``tracer`` stops a thread before and after each system call that changes a file. The thread
continues when the proxy has echoed the number of the report. ``proxy.files`` defines the reports.
A call that cannot change anything, such as creating a directory that exists, is not reported.

``sidecar`` imports this file as a top-level module, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import socket
import stat
import struct
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any

if __package__:
    from splitbrain.substrates.sandbox import busy_lock, seccomp
else:
    import busy_lock  # type: ignore[import-not-found,no-redef]
    import seccomp  # type: ignore[import-not-found,no-redef]

_ON_DESCRIPTORS = {
    "write": ("write", 0), "pwrite64": ("write", 0), "writev": ("write", 0),
    "pwritev": ("write", 0), "pwritev2": ("write", 0), "sendfile": ("write", 0),
    "copy_file_range": ("write", 2), "splice": ("write", 2), "ftruncate": ("truncate", 0),
    "fallocate": ("allocate", 0), "fsync": ("sync", 0), "fdatasync": ("sync", 0),
    "mmap": ("map", 4), "fchmod": ("chmod", 0), "fsetxattr": ("setxattr", 0),
}  # fmt: skip
"""The kind of each call, and the position of its descriptor among the arguments."""
_ON_PATHS = {
    "open": ("create", 0), "creat": ("create", 0), "openat": ("create", 1),
    "openat2": ("create", 1), "truncate": ("truncate", 0), "mkdir": ("mkdir", 0),
    "mkdirat": ("mkdir", 1), "unlink": ("delete", 0), "unlinkat": ("delete", 1),
    "rmdir": ("delete", 0), "rename": ("rename", 1), "renameat": ("rename", 3),
    "renameat2": ("rename", 3), "link": ("link", 1), "linkat": ("link", 3),
    "symlink": ("link", 1), "symlinkat": ("link", 2), "chmod": ("chmod", 0),
    "fchmodat": ("chmod", 1), "fchmodat2": ("chmod", 1), "setxattr": ("setxattr", 0),
    "lsetxattr": ("setxattr", 0),
}  # fmt: skip
"""The same for the path that a call changes. For a rename, that is the new one."""
_NOT_STORAGE = ("/proc/", "/sys/")
_CURRENT_DIRECTORY = -100 & 0xFFFFFFFF
_PROT_WRITE = 2
_F_WRLCK, _F_UNLCK = 1, 2
_PATH_BYTES_MAX = 4096
_EXCERPT_BYTES = 512
_TEMPORARY_DIRECTORY_MODE = 0o700
_SQLITE_MAGIC = b"SQLite format 3\0"
_WAL_WRITER_BYTE = 120
"""The byte of the ``-shm`` file that SQLite's writer locks."""
_RESERVED_BYTE = 0x40000001
"""The byte of the database that it locks instead, if there is no write-ahead log."""
_INDEX_READY_BYTE = 12
"""It is 0 in the ``-shm`` file until a recovery, which also takes the writer's lock, has ended."""
_LOCK = struct.Struct("hhq")
"""The type, origin and start in ``struct flock``."""
_VECTOR = struct.Struct("PN")

Report = dict[str, Any]


class FileChanges:
    """Implements ``tracer.Holder``.

    Args:
        address: the Unix socket of the program's link in the proxy.
        roots: the directories with data, each with the prefix that replaces it in reports.
        ignored: the beginnings of the paths of splitbrain's own files.
        on_gap: called with the reason if a change may have been missed.
    """

    calls = (
        *_ON_DESCRIPTORS,
        *_ON_PATHS,
        "fcntl",
        "io_submit",
        "io_uring_setup",
        "sync",
        "syncfs",
    )

    def __init__(
        self,
        address: str,
        roots: Mapping[str, str],
        ignored: Sequence[str],
        on_gap: Callable[[str], None],
    ) -> None:
        self._proxy = socket.socket(socket.AF_UNIX)
        self._proxy.connect(address)
        self._roots = roots
        self._ignored = (*_NOT_STORAGE, *ignored)
        self._on_gap = on_gap
        self._numbers = itertools.count(1)
        self._held: dict[int, int] = {}
        """The waiting threads, by the numbers of their reports."""
        self._unread = b""
        self._locked: set[str] = set()
        """The SQLite databases whose writer has locked the index of the write-ahead log."""
        self._wanted: dict[int, tuple[str, str, int]] = {}
        """The database, the file and the byte that a thread is about to lock."""
        self._busy: dict[str, busy_lock.BusyLock] = {}
        self._openings: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """How often each process has opened each data file as an SQLite connection does."""

    def before(self, thread: int, name: str, arguments: Sequence[int]) -> bool:
        try:
            change = self._describe(thread, name, arguments)
        except (FileNotFoundError, NotADirectoryError, ProcessLookupError):
            return False  # the process was killed, or the call is about to fail
        except Exception as error:  # noqa: BLE001 - without this thread, the node would hang
            reason = getattr(error, "strerror", None) or repr(error)
            self._on_gap(f"a call could not be examined: {reason}")
            return False
        if change is None:
            return False
        if change["is_outside"]:
            self._send({"thread": thread, "change": change})
            return False
        self._hold(thread, {"change": change})
        return True

    def after(self, thread: int, result: int) -> None:
        self._hold(thread, {"result": result})

    def forget(self, thread: int) -> None:
        self._held = {number: held for number, held in self._held.items() if held != thread}
        self._send({"thread": thread})

    def fileno(self) -> int:
        return self._proxy.fileno()

    def close(self) -> None:
        for lock in self._busy.values():
            lock.release()
        self._proxy.close()

    def released(self) -> list[int]:
        data = b""
        with contextlib.suppress(OSError):
            data = self._proxy.recv(1 << 16)
        if not data:  # the proxy has exited
            raise EOFError
        *lines, self._unread = (self._unread + data).split(b"\n")
        threads = []
        for number, *times_s in map(bytes.split, lines):
            if thread := self._held.pop(int(number), 0):
                threads.append(thread)
                wanted = self._wanted.pop(thread, None)
                if wanted and times_s:
                    self._lock_first(thread, wanted, *map(float, times_s))
        return threads

    def _lock_first(
        self, thread: int, wanted: tuple[str, str, int], least_s: float, most_s: float
    ) -> None:
        database, path, byte = wanted
        path = _seen_by(thread, path)
        try:
            lock = busy_lock.BusyLock(path, byte, least_s, most_s, self._report_unlock)
        except OSError:
            self._report_unlock(False)
        else:
            lock.note_try(thread)
            self._busy[database] = lock

    def _report_unlock(self, is_awaited: bool) -> None:
        self._send({"thread": 0, "is_unlocked": True, "is_awaited": is_awaited})

    def _hold(self, thread: int, report: Report) -> None:
        number = next(self._numbers)
        self._held[number] = thread
        self._send({"number": number, "thread": thread, **report})

    def _send(self, report: Report) -> None:
        with contextlib.suppress(OSError):  # ``released`` notices that the proxy has exited
            self._proxy.sendall(json.dumps(report).encode() + b"\n")

    def _describe(self, thread: int, name: str, arguments: Sequence[int]) -> Report | None:
        if name in ("io_submit", "io_uring_setup"):
            self._on_gap("it uses asynchronous I/O")
            return None
        if name in ("sync", "syncfs"):
            for root in self._roots:
                _sync_lossy_disk(_seen_by(thread, root))
            return None
        if name == "fcntl":
            return self._describe_lock(thread, arguments)
        describe = _descriptor_change if name in _ON_DESCRIPTORS else _path_change
        change = describe(thread, name, arguments)
        if change is None:
            return None
        path = change["path"]
        if change.pop("is_like_sqlite", False) and self._within_data(path):
            self._openings[path][_process_of(thread)] += 1
        if change["kind"] == "open" or self._is_ignored(path):
            return None
        database = _sqlite_database(thread, path)
        if database and path.endswith("-shm"):  # SQLite rebuilds it after a crash
            return None
        return self._completed(change, database)

    def _completed(self, change: Report, database: str) -> Report:
        change["is_locked"] = database in self._locked
        paths = {
            "path": change["path"],
            "source": change.get("source", ""),
            "database": database,
        }
        change["is_outside"] = not any(map(self._within_data, paths.values()))
        return change | {field: self._shown(path) for field, path in paths.items()}

    def _shown(self, path: str) -> str:
        return os.fsencode(self._within_data(path) or path).decode(errors="backslashreplace")

    def _describe_lock(self, thread: int, arguments: Sequence[int]) -> Report | None:
        """Describe the beginning of SQLite's write transaction, or its end in a write-ahead log."""
        kind, _, start = _LOCK.unpack(seccomp.read_memory(thread, arguments[2], _LOCK.size))
        if start not in (_WAL_WRITER_BYTE, _RESERVED_BYTE):
            return None
        path = os.readlink(f"/proc/{thread}/fd/{arguments[0] & 0xFFFFFFFF}")
        is_wal = start == _WAL_WRITER_BYTE
        if self._is_ignored(path) or is_wal != path.endswith("-shm"):
            return None
        database = _sqlite_database(thread, path) if is_wal else path
        if not database:
            return None
        if is_wal and kind == _F_UNLCK:
            self._locked.discard(database)
            return self._completed({"kind": "unlock", "path": path}, database)
        if kind != _F_WRLCK:
            return None
        if database in self._busy and self._busy[database].is_held:
            self._busy[database].note_try(thread)
            return None
        if is_wal:
            self._locked.add(database)
        if not self._within_data(database) or (is_wal and _needs_recovery(thread, path)):
            return None
        self._wanted[thread] = database, path, start
        is_shared = self._connections(database) != 1
        return self._completed({"kind": "lock", "path": path, "is_shared": is_shared}, database)

    def _connections(self, database: str) -> int:
        """Return how often the processes that still exist have opened a database."""
        openings = self._openings[database]
        for pid in [pid for pid in openings if not os.path.exists(f"/proc/{pid}")]:
            del openings[pid]
        return sum(openings.values())

    def _is_ignored(self, path: str) -> bool:
        return path.startswith(self._ignored) or "/__pycache__" in path

    def _within_data(self, path: str) -> str:
        """Return the name of a path in reports, or "" if it is outside the data."""
        for root, prefix in self._roots.items():
            if path and f"{path}/".startswith(f"{root}/"):
                return prefix + (path[len(root) + 1 :] or ".")
        return ""


def _process_of(thread: int) -> str:
    with open(f"/proc/{thread}/status", errors="replace") as status:
        return next(line.split()[1] for line in status if line.startswith("Tgid:"))


def _descriptor_change(thread: int, name: str, arguments: Sequence[int]) -> Report | None:
    kind, position = _ON_DESCRIPTORS[name]
    link = f"/proc/{thread}/fd/{arguments[position] & 0xFFFFFFFF}"
    path = os.readlink(link)
    if not path.startswith("/"):  # a socket or a pipe
        return None
    if kind == "map" and not arguments[2] & _PROT_WRITE:
        return None
    status = os.stat(link)
    if not status.st_nlink or stat.S_IFMT(status.st_mode) not in (stat.S_IFREG, stat.S_IFDIR):
        return None
    change: Report = {"kind": kind, "path": path}
    if "write" in name:
        pointer, size = arguments[1:3]
        if not size:
            return None
        if "writev" in name:
            pointer, size = _VECTOR.unpack(seccomp.read_memory(thread, pointer, _VECTOR.size))
        change["excerpt"] = seccomp.read_memory(
            thread, pointer, min(size, _EXCERPT_BYTES)
        ).hex()
    if name == "pwrite64":
        change["offset"] = arguments[3]
    return change


def _path_change(thread: int, name: str, arguments: Sequence[int]) -> Report | None:
    kind, position = _ON_PATHS[name]
    has_directory = name.endswith(("at", "at2")) and name != "creat"

    def path_at(index: int) -> str:
        directory = arguments[index - 1] & 0xFFFFFFFF if has_directory else _CURRENT_DIRECTORY
        return _resolve(thread, directory, arguments[index])

    path = path_at(position)
    if kind == "create":
        return _opening(thread, path, _open_flags(thread, name, arguments[position + 1]))
    exists = os.path.lexists(_seen_by(thread, path))
    if kind == "rename":
        return {"kind": kind, "path": path, "source": path_at(1 if has_directory else 0)}
    must_exist = kind not in ("mkdir", "link")
    if exists != must_exist:
        return None
    is_private = kind == "mkdir" and arguments[position + 1] == _TEMPORARY_DIRECTORY_MODE
    return {"kind": kind, "path": path, "is_exclusive": is_private}


def _open_flags(thread: int, name: str, argument: int) -> int:
    if name == "creat":
        return os.O_CREAT | os.O_TRUNC
    if name == "openat2":
        return int.from_bytes(seccomp.read_memory(thread, argument, 8), "little")
    return argument


def _opening(thread: int, path: str, flags: int) -> Report | None:
    if path.startswith(("/dev/std", "/dev/fd/")):  # they would lead to this process's files
        return None
    is_exclusive = bool(flags & os.O_EXCL)
    opening = {"kind": "open", "path": path, "is_like_sqlite": bool(flags & os.O_RDWR)}
    try:
        status = os.stat(_seen_by(thread, path))
    except FileNotFoundError:
        if flags & os.O_CREAT:
            return opening | {"kind": "create", "is_exclusive": is_exclusive}
        return None
    has_data = stat.S_ISREG(status.st_mode) and status.st_size > 0
    if has_data and flags & os.O_TRUNC and not is_exclusive:
        return {"kind": "truncate", "path": path}
    return opening


def _resolve(thread: int, directory: int, pointer: int) -> str:
    """Return an absolute path, without symbolic links among its directories."""
    path = os.fsdecode(
        seccomp.read_memory(thread, pointer, _PATH_BYTES_MAX).partition(b"\0")[0]
    )
    if path.startswith("/"):
        base = "root"
    else:
        base = "cwd" if directory == _CURRENT_DIRECTORY else f"fd/{directory}"
    parent, name = os.path.split(path.rstrip("/"))
    opened = os.open(f"/proc/{thread}/{base}/{parent}", os.O_PATH)
    try:
        return os.path.join(os.readlink(f"/proc/self/fd/{opened}"), name)
    finally:
        os.close(opened)


def _sqlite_database(thread: int, path: str) -> str:
    """Return the SQLite database to which a file belongs, or "" if it has no journal or log."""
    database, _, suffix = path.rpartition("-")
    if suffix not in ("journal", "wal", "shm"):
        database = path
        journals = (_seen_by(thread, path + ending) for ending in ("-wal", "-journal"))
        if not any(map(os.path.exists, journals)):
            return ""
    location = _seen_by(thread, database)
    if not os.path.isfile(location):
        return ""
    with open(location, "rb", buffering=0) as file:
        start = file.read(len(_SQLITE_MAGIC))
    return database if start in (_SQLITE_MAGIC, b"") else ""


def _needs_recovery(thread: int, index: str) -> bool:
    with open(_seen_by(thread, index), "rb", buffering=0) as file:
        return not any(os.pread(file.fileno(), 1, _INDEX_READY_BYTE))


def _sync_lossy_disk(root: str) -> None:
    """Sync each file, because the kernel does not pass a sync of all files on to FUSE."""
    if os.stat(root).st_dev == os.stat(f"{root}/..").st_dev:
        return
    for directory, _, names in os.walk(root):
        for name in (*names, "."):
            with contextlib.suppress(OSError):
                flags = os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW
                file = os.open(os.path.join(directory, name), flags)
                try:
                    os.fsync(file)
                finally:
                    os.close(file)


def _seen_by(thread: int, path: str) -> str:
    """The thread may be in a container."""
    return f"/proc/{thread}/root{path}"
