"""Gives each process that opens a path its own file, so that none can erase the output of another.

The path always names an empty file on which the spool holds a *lease* (see fcntl(2)). When a process
opens it for writing, the kernel suspends that process and signals the spool. The spool puts a new
file at the path, and releases the lease. The process then continues with a file that has no name any
more, which the spool reads through its own descriptor.

A FIFO or a terminal would be simpler, but Antithesis's SDK for Go discards its output unless it can
truncate the file. This module also runs on SSH hosts, with only the Python 3.9 standard library.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import stat
import struct
import threading

from splitbrain.substrates.tools.forks import Forks
from splitbrain.substrates.tools.pieces import Piece, Tail
from splitbrain.substrates.tools.stdio_buffers import StdioBuffers

_SIGNAL = signal.SIGURG
"""Unlike SIGIO, which leases send by default, this signal is ignored unless it is awaited."""
_F_SETOWN_EX, _F_OWNER_TID = 15, 0
_MODE = 0o666  # an image may run its program as any user
_CLOSED_FILES_MAX = 32
"""Closed files are kept for a while, in case a process has resolved the path but not opened it."""


class _File:
    def __init__(self, number: int, fd: int) -> None:
        self.fd = fd
        self.state = Piece(number)
        self.first_status = os.fstat(fd)
        self.opener: int | None = None
        self.forks: Forks | None = None
        self._stdio: StdioBuffers | None = None
        self._version: tuple[object, ...] = ()
        self._tail = Tail()

    def read(self, *, is_open: bool) -> Piece | None:
        """Return what has changed. ``is_open`` must have been determined before this call."""
        status = os.fstat(self.fd)
        has_new_mode = status.st_mode != self.first_status.st_mode
        buffers = self._buffers(status) if is_open and has_new_mode else ()
        if self.forks and is_open and has_new_mode and not self.state.has_forked:
            has_forked = self.forks.may_have_ended(self._stdio.pids if self._stdio else ())
            self.state = self.state._replace(has_forked=has_forked)
        content = status.st_size, status.st_mtime_ns, status.st_mode, buffers
        version = is_open, self.state.has_forked, *content
        if version == self._version:
            return None
        self._version = version
        self.state = self.state._replace(is_open=is_open, has_new_mode=has_new_mode)
        data = self._tail.advance(self._content(status.st_size))
        was_overwritten = data is None
        if data is None:
            self._tail = Tail()
            data = self._tail.advance(self._content(status.st_size)) or b""
        # A process that writes at its old offset after a truncation leaves a hole.
        was_overwritten |= len(data) == status.st_size and data.startswith(b"\0")
        return self.state._replace(data=data, was_overwritten=was_overwritten, buffers=buffers)

    def _buffers(self, status: os.stat_result) -> tuple[str, ...]:
        """Return what the SDK for C++ will write after the content that has this status."""
        if self.opener is not None:
            self._stdio, self.opener = StdioBuffers.find(self.opener, status), None
        buffers = self._stdio.read() if self._stdio else []
        if os.fstat(self.fd).st_size != status.st_size:
            return ()
        return tuple(buffer.decode("latin-1") for buffer in buffers)

    def _content(self, size: int) -> bytes:
        start = self._tail.start
        return os.pread(self.fd, max(0, size - start), start)


class Spool:
    """Serves one path from a thread, until it is closed.

    Raises:
        OSError: the file cannot be created.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._files: list[_File] = []
        self._pieces: list[Piece] = []
        self._file_count = 0
        self._is_closed = self._has_leases = False
        self._thread = threading.Thread(target=self._serve, name="spool", daemon=True)
        is_ready = self._is_ready = threading.Event()
        self._thread.start()
        is_ready.wait()
        try:
            with self._lock:
                self._current = self._install()
        except OSError:
            self._end_thread()
            raise

    def take(self) -> list[Piece]:
        """Return all that has happened since the previous call."""
        with self._lock:
            self._update(reads=True)
            pieces, self._pieces = self._pieces, []
        return pieces

    def close(self) -> None:
        if not self._is_closed:
            self._end_thread()
            for file in (self._current, *self._files):
                os.close(file.fd)

    def _end_thread(self) -> None:
        with self._lock:
            self._is_closed = True
            signal.pthread_kill(self._thread.ident or 0, _SIGNAL)
        self._thread.join()

    def _serve(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, {_SIGNAL})
        self._is_ready.set()
        while True:
            signal.sigwait({_SIGNAL})
            with self._lock:
                if self._is_closed:
                    return
                self._update(reads=len(self._files) > 2 * _CLOSED_FILES_MAX)

    def _update(self, *, reads: bool) -> None:
        if self._is_closed:
            return
        try:
            self._adopt_replacement()
            if self._is_in_use():
                self._hand_over()
            if reads:
                self._read_files()
        except OSError as error:
            self._pieces.append(Piece(0, error=error.strerror or str(error)))

    def _is_in_use(self) -> bool:
        file = self._current
        if self._has_leases:
            return fcntl.fcntl(file.fd, fcntl.F_GETLEASE) != fcntl.F_RDLCK
        status = os.fstat(file.fd)
        return (status.st_size, status.st_mtime_ns) != (0, file.first_status.st_mtime_ns)

    def _hand_over(self) -> None:
        """Leave the current file to the processes that are opening it."""
        file = self._current
        try:
            self._current = self._install()
            self._files.append(file)
            pids = _waiting_pids(file.first_status.st_ino)
            file.opener = min(pids) if len(pids) == 1 else None
            file.forks = None if file.opener is None else Forks(file.opener)
            file.state = file.state._replace(
                is_open=True,
                is_shared=len(pids) > 1 or not self._has_leases,
                is_foreign=file.opener is not None and not _give_to(file.opener, file.fd),
            )
            self._pieces.append(file.state)
        finally:
            _release(file.fd)

    def _adopt_replacement(self) -> None:
        """Follow a file that a program has put at the path, after removing that of the spool."""
        try:
            status = os.lstat(self._path)
        except FileNotFoundError:  # the program will create it
            return
        if os.path.samestat(status, self._current.first_status):
            return
        if not stat.S_ISREG(status.st_mode):
            raise OSError("it is not a regular file")
        self._file_count += 1
        fd = os.open(self._path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        file = _File(self._file_count, fd)
        file.state = file.state._replace(is_open=True, is_shared=True)
        self._files.append(file)
        self._hand_over()

    def _install(self) -> _File:
        """Put a new file at the path."""
        temporary = f"{self._path}.new"
        fd = os.open(temporary, os.O_RDONLY | os.O_CREAT | os.O_EXCL)
        try:
            os.fchmod(fd, _MODE)
            self._has_leases = self._lease(fd)
            self._file_count += 1
            file = _File(self._file_count, fd)
            os.rename(temporary, self._path)
        except OSError:
            os.close(fd)
            raise
        return file

    def _lease(self, fd: int) -> bool:
        """Try to lease a file. This fails if it is open for writing, or leases are unsupported."""
        try:
            owner = struct.pack("ii", _F_OWNER_TID, self._thread.native_id)
            fcntl.fcntl(fd, _F_SETOWN_EX, owner)
            fcntl.fcntl(fd, fcntl.F_SETSIG, _SIGNAL)
            fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        except OSError:
            return False
        return True

    def _read_files(self) -> None:
        for file in self._files:
            is_open = not self._lease(file.fd)
            if not is_open:
                _release(file.fd)
            if piece := file.read(is_open=is_open):
                self._pieces.append(piece)
        closed = [file for file in self._files if not file.state.is_open]
        for file in closed[:-_CLOSED_FILES_MAX]:
            self._files.remove(file)
            os.close(file.fd)


def _release(fd: int) -> None:
    with contextlib.suppress(OSError):  # it has no lease
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)


def _waiting_pids(inode: int) -> set[int]:
    """Return the processes that wait for this process's lease on a file.

    ``/proc/locks`` lists them with the number of the lease::

        1: LEASE  BREAKING  UNLCK 25849 fe:00:10085256 0 EOF
        1: -> LEASE  BREAKER   WRITE 25890 <none>:0 0 EOF
    """
    try:
        with open("/proc/locks", encoding="ascii") as file:
            rows = [line.split() for line in file]
    except OSError:
        return set()
    own = [
        row[0] for row in rows if row[4] == str(os.getpid()) and row[5].endswith(f":{inode}")
    ]
    return {int(row[5]) for row in rows if row[0] in own and row[1] == "->"}


def _give_to(pid: int, fd: int) -> bool:
    """Let a process change a file's mode, without which the SDK for C++ discards its output."""
    try:
        with open(f"/proc/{pid}/status", "rb") as file:
            uid = next(int(line.split()[4]) for line in file if line.startswith(b"Uid:"))
    except OSError:  # the process has been killed
        return True
    try:
        if uid != 0:
            os.fchown(fd, uid, -1)
    except OSError:
        return False
    return True
