"""Reads what another process has written to a ``FILE`` of glibc, but has not flushed yet.

The structure is found by its content, so this also works for static and stripped programs. Its
layout is part of glibc's ABI (``bits/types/struct_FILE.h``). The process is never stopped or changed.
This module also runs on SSH hosts, with only the Python 3.9 standard library.
"""

from __future__ import annotations

import contextlib
import os
import re
import struct
from collections.abc import Iterator
from typing import NamedTuple

_FILE = struct.Struct("I 3P P P P P P 5P i i l H b c P")
_LOCK = struct.Struct("i i P")
_MAGIC, _NO_READS = 0xFBAD, 4
_FLAGS = re.compile(rb"(?=..\xad\xfb)", re.DOTALL)  # on little-endian machines
_LOCK_OFFSET_MAX = 512
"""``fopen`` puts the lock directly after the structure."""
_BUFFER_BYTES_MAX = 1 << 22
_CHUNK_BYTES = 1 << 22
_SEARCHED_BYTES_MAX = 1 << 27


class _Stream(NamedTuple):
    """The fields of a ``FILE`` that locate its pending bytes and its lock."""

    start: int
    end: int
    lock: int


class StdioBuffers:
    """The buffers of one ``FILE``, in the process that has opened it and in its forks.

    Attributes:
        pids: the processes that had a buffer at the last successful ``read``.
    """

    def __init__(self, status: os.stat_result, fd: int, address: int, link: str) -> None:
        self._status = status
        self._fd = fd
        self._address = address
        self._link = link
        self.pids: list[int] = []

    @classmethod
    def find(cls, pid: int, status: os.stat_result) -> StdioBuffers | None:
        """Search a process for the ``FILE`` of the file that has this status."""
        with contextlib.suppress(OSError), open(f"/proc/{pid}/mem", "rb", 0) as memory:
            links = _links_to(pid, status)
            for start, chunk in _allocated_chunks(pid, memory.fileno()):
                for match in _FLAGS.finditer(chunk):
                    address = start + match.start()
                    for fd, link in links.items():
                        if _stream_at(memory.fileno(), address, fd):
                            return cls(status, fd, address, link)
        return None

    def read(self) -> list[bytes]:
        """Return the buffer of each process, or nothing if any of them cannot be read now."""
        try:
            buffers = {int(pid): self._read(pid) for pid in self._holders()}
        except OSError:
            return []
        self.pids = [pid for pid, buffer in buffers.items() if buffer is not None]
        return [buffer for buffer in buffers.values() if buffer is not None]

    def _holders(self) -> Iterator[str]:
        for pid in filter(str.isdigit, os.listdir("/proc")):
            path = f"/proc/{pid}/fd/{self._fd}"
            with contextlib.suppress(OSError):
                # Only the link of an unrelated file is read, since its file system may hang.
                is_similar = os.readlink(path).startswith(self._link)
                if is_similar and os.path.samestat(os.stat(path), self._status):
                    yield pid

    def _read(self, pid: str) -> bytes | None:
        """Return None for a process that has only inherited the descriptor through ``exec``."""
        with open(f"/proc/{pid}/mem", "rb", 0) as file:
            memory = file.fileno()
            stream = _stream_at(memory, self._address, self._fd)
            if stream is None:
                return None
            # During a flush, the buffer still has bytes that are already in the file.
            is_locked = any(os.pread(memory, _LOCK.size, stream.lock))
            data = os.pread(memory, stream.end - stream.start, stream.start)
            if is_locked or _stream_at(memory, self._address, self._fd) != stream:
                raise BlockingIOError
            return data


def _links_to(pid: int, status: os.stat_result) -> dict[int, str]:
    """Return a process's descriptors for a deleted file, with that file's former path."""
    links = {}
    for entry in os.listdir(f"/proc/{pid}/fd"):
        path = f"/proc/{pid}/fd/{entry}"
        with contextlib.suppress(FileNotFoundError):
            link = os.readlink(path)
            if link.endswith(" (deleted)") and os.path.samestat(os.stat(path), status):
                links[int(entry)] = link
    return links


def _allocated_chunks(pid: int, memory: int) -> Iterator[tuple[int, bytes]]:
    """Yield the memory in which an early allocation can be, which is both ends of each mapping."""
    with open(f"/proc/{pid}/maps", "rb") as file:
        rows = [line.split() for line in file]
    mappings = []
    for row in rows:
        if row[1] == b"rw-p" and row[4] == b"0":  # it belongs to no file
            start, end = (int(address, 16) for address in row[0].split(b"-"))
            mappings.append((row[-1] != b"[heap]", start, end))
    searched_bytes = 0
    for _, start, end in sorted(mappings):
        size = min(_CHUNK_BYTES, end - start)
        for address in sorted({start, end - size}):
            searched_bytes += size
            if searched_bytes > _SEARCHED_BYTES_MAX:
                return
            with contextlib.suppress(OSError):  # it has just been unmapped
                yield address, os.pread(memory, size, address)


def _stream_at(memory: int, address: int, fd: int) -> _Stream | None:
    """Return the ``FILE`` at an address, if there is one that writes to this descriptor."""
    try:
        fields = _FILE.unpack(os.pread(memory, _FILE.size, address))
    except (OSError, struct.error):
        return None
    flags, _, _, _, start, end, _, buffer_start, buffer_end = fields[:9]
    own_fd, lock = fields[14], fields[-1]
    is_valid = (
        flags >> 16 == _MAGIC
        and flags & _NO_READS
        and own_fd == fd
        and 0 < lock - address < _LOCK_OFFSET_MAX
        and buffer_start <= start <= end <= buffer_end <= buffer_start + _BUFFER_BYTES_MAX
    )
    return _Stream(start, end, lock) if is_valid else None
