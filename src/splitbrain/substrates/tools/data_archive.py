"""Packs a stopped node's data directory into a ``.tar.gz`` file of limited size, in limited time.

Each block is a separate gzip member. A file that does not fit can therefore be cut off again, and
the empty blocks of a preallocated or sparse file need no compression.

A file that contains one of the ``secrets`` is left out, because masking would corrupt it.

The functions return the reason for each file that they leave out, by its path. This module also
runs on SSH hosts, so it must use only the standard library of Python 3.9.
"""

from __future__ import annotations

import errno
import gzip
import os
import stat
import tarfile
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import IO

from splitbrain.env.removal import OutsideError, walk

TIME_LIMIT_S = 10.0
REST = "."
"""The path that stands for all files that were not reached."""

_BLOCK_BYTES = 1 << 20
_OVER_SIZE = "over the size limit"
_OVER_TIME = f"not reached within {TIME_LIMIT_S:.0f} s"
_NOT_A_FILE = "a link or a special file"


class _Omitted(Exception):
    """The reason why a file cannot be in the archive."""


class _Archive:
    def __init__(self, file: IO[bytes], limit_bytes: int, secrets: Sequence[bytes]) -> None:
        self._secrets = secrets
        self.omitted: dict[str, str] = {}
        self._file = file
        self._limit_bytes = limit_bytes - len(_compress(bytes(tarfile.RECORDSIZE)))
        self._deadline = time.monotonic() + TIME_LIMIT_S

    def has_time(self) -> bool:
        if time.monotonic() > self._deadline:
            self.omitted[REST] = _OVER_TIME
        return REST not in self.omitted

    def add(self, info: tarfile.TarInfo, blocks: Iterable[bytes] = ()) -> None:
        """Add a whole file or directory, or else record why it is missing."""
        start = self._file.tell()
        try:
            self._write(info.tobuf(tarfile.PAX_FORMAT))
            size = 0
            for block in self._without_secrets(blocks):
                size += len(block)
                self._write(block + bytes(-len(block) % tarfile.BLOCKSIZE))
            if size != info.size:
                raise _Omitted("its size has changed")
        except (_Omitted, OSError) as error:
            self.omitted[info.name] = _reason(error)
            self._file.seek(start)
            self._file.truncate()

    def _without_secrets(self, blocks: Iterable[bytes]) -> Iterator[bytes]:
        overlap = max(map(len, self._secrets), default=0)
        tail = b""
        for block in blocks:
            if overlap and block != _zeros():
                window = tail + block
                if any(secret in window for secret in self._secrets):
                    raise _Omitted("it contains a secret")
                tail = window[-overlap:]
            yield block

    def _write(self, block: bytes) -> None:
        self._file.write(_empty_block() if block == _zeros() else _compress(block))
        if self._file.tell() > self._limit_bytes:
            raise _Omitted(_OVER_SIZE)
        if not self.has_time():
            raise _Omitted(_OVER_TIME)

    def end(self) -> dict[str, str]:
        self._file.write(_compress(bytes(tarfile.RECORDSIZE)))
        return self.omitted


def pack_directory(
    directory: str, inside: str, path: str, limit_bytes: int, secrets: Sequence[bytes] = ()
) -> dict[str, str]:
    """Pack a directory, smallest files first. No link or mount below ``inside`` is followed."""
    with open(path, "wb") as file:
        archive = _Archive(file, limit_bytes, secrets)
        files = []
        for name, status in walk(directory, inside):
            if not archive.has_time():
                break
            if isinstance(status, OSError):
                archive.omitted[name] = _reason(status)
            elif stat.S_ISDIR(status.st_mode):
                archive.add(_info(name, status))
            elif stat.S_ISREG(status.st_mode):
                files.append(_info(name, status))
            else:
                archive.omitted[name] = _NOT_A_FILE
        for info in sorted(files, key=lambda info: info.size):
            if archive.has_time():
                archive.add(info, _file_blocks(os.path.join(directory, info.name), info.size))
        return archive.end()


def pack_stream(
    source: IO[bytes], path: str, limit_bytes: int, secrets: Sequence[bytes] = ()
) -> dict[str, str]:
    """Pack the directory in a tar stream, such as one from Docker."""
    with open(path, "wb") as file, tarfile.open(fileobj=source, mode="r|") as stream:
        archive = _Archive(file, limit_bytes, secrets)
        for info in stream:
            if not archive.has_time():
                break
            info.name, info.linkname = map(os.path.normpath, (info.name, info.linkname))
            if info.isreg():
                archive.add(info, _stream_blocks(stream, info))
            elif info.islnk() and info.linkname in archive.omitted:
                archive.omitted[info.name] = archive.omitted[info.linkname]
            elif not (info.isdir() or info.islnk()):
                archive.omitted[info.name] = _NOT_A_FILE
            elif info.name != REST:
                archive.add(info)
        return archive.end()


def _info(name: str, status: os.stat_result) -> tarfile.TarInfo:
    info = tarfile.TarInfo(name)
    info.mode, info.mtime = stat.S_IMODE(status.st_mode), int(status.st_mtime)
    if stat.S_ISDIR(status.st_mode):
        info.type = tarfile.DIRTYPE
    else:
        info.size = status.st_size
    return info


def _file_blocks(path: str, size: int) -> Iterator[bytes]:
    """Yield the content of a file, without reading its holes."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
    try:
        for offset in range(0, size, _BLOCK_BYTES):
            length = min(_BLOCK_BYTES, size - offset)
            if _next_data(descriptor, offset, size) >= offset + length:
                yield _zeros()[:length]
            else:
                yield os.pread(descriptor, length, offset)
    finally:
        os.close(descriptor)


def _next_data(descriptor: int, offset: int, size: int) -> int:
    try:
        return os.lseek(descriptor, offset, os.SEEK_DATA)
    except OSError as error:
        return size if error.errno == errno.ENXIO else offset


def _stream_blocks(stream: tarfile.TarFile, info: tarfile.TarInfo) -> Iterator[bytes]:
    content = stream.extractfile(info)
    while content is not None and (block := content.read(_BLOCK_BYTES)):
        yield block


def _reason(error: Exception) -> str:
    if isinstance(error, OutsideError):
        return "behind a link or a mount point"
    return str(error.strerror if isinstance(error, OSError) and error.strerror else error)


def _compress(block: bytes) -> bytes:
    return gzip.compress(block, compresslevel=1, mtime=0)


@cache
def _zeros() -> bytes:
    return bytes(_BLOCK_BYTES)


@cache
def _empty_block() -> bytes:
    return gzip.compress(_zeros(), mtime=0)
