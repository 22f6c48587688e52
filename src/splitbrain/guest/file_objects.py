"""Replaces the built-in ``open``, so that file objects use ``files`` and simulated descriptors."""

from __future__ import annotations

import builtins
import contextlib
import io
import os
import posix
import sys
from collections.abc import Callable
from typing import Any, Final

from splitbrain.guest import descriptors, files, outside, paths
from splitbrain.guest.buffers import shareable_io
from splitbrain.guest.patching import replace, replace_functions

_real_open: Final = io.open
_BUFFER_BYTES: Final = io.DEFAULT_BUFFER_SIZE if sys.version_info >= (3, 14) else 4096
"""The default size of a file's buffer. Before Python 3.14, it is the block size of ext4."""


class _FileIO(io.FileIO):
    """A raw file in the data directory, or one that a custom opener has opened anywhere."""

    def write(self, data: Any) -> int:
        if not self.writable() or self.fileno() not in files.table:
            return super().write(data)
        return files.write(self.fileno(), data)

    def truncate(self, size: int | None = None) -> int:
        if not self.writable() or self.fileno() not in files.table:
            return super().truncate(size)
        size = self.tell() if size is None else size
        files.truncate_open_file(self.fileno(), size)
        return size

    def close(self) -> None:
        if not self.closed and self.closefd:
            files.forget(self.fileno())
        super().close()


class _SimulatedIO(io.RawIOBase):
    """A raw file for a simulated pipe or socket. ``os.dup2`` may redirect it to a real file."""

    def __init__(self, fd: int, mode: str, closefd: bool) -> None:
        self.name = fd
        self.mode = mode
        self.closefd = closefd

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
    if not isinstance(file, int) and os.fspath(file) in files.RANDOM_DEVICES:
        file = files.open_path(file, os.O_RDONLY)
    if isinstance(file, int) and file in descriptors.table:
        raw = _SimulatedIO(file, raw_mode, closefd)
    elif opener is None and not _is_tracked(file):
        file = paths.real_proc_path(file)
        opened = _real_open(file, mode, buffering, encoding, errors, newline, closefd)
        if not isinstance(file, int):
            outside.on_open(opened.fileno())
        return opened
    else:
        name = file if isinstance(file, int) else os.fspath(file)
        raw = _FileIO(name, raw_mode, closefd, opener or _open_for_io)
    return _buffered(raw, mode, buffering, encoding, errors, newline)


def _is_tracked(file: Any) -> bool:
    if isinstance(file, int):
        return file in files.table
    return paths.tracked(file, follow=True) is not None


def _check_mode(mode: str, *text_options: str | None) -> None:
    if len(set(mode) & set("rwxabt+")) != len(mode):
        raise ValueError(f"invalid mode: {mode!r}")
    if "b" in mode and ("t" in mode or any(option is not None for option in text_options)):
        raise ValueError("binary mode doesn't take text mode options")


def _open_for_io(path: str, flags: int) -> int:
    return files.open_path(path, flags, 0o666)


def _buffered(raw: Any, mode: str, buffering: int, *text_options: Any) -> Any:
    if buffering == 0:
        if "b" not in mode:
            raw.close()
            raise ValueError("can't have unbuffered text I/O")
        return raw
    size = buffering if buffering > 1 else _BUFFER_BYTES
    module = shareable_io if isinstance(raw, _SimulatedIO) else io
    buffer: Any
    if "+" in mode:
        buffer = io.BufferedRandom(raw, size)
    elif "r" in mode:
        buffer = module.BufferedReader(raw, size)
    else:
        buffer = module.BufferedWriter(raw, size)
    if "b" in mode:
        return buffer
    encoding, errors, newline = text_options
    text = io.TextIOWrapper(buffer, encoding, errors, newline, buffering == 1)
    replace(text, mode=mode)
    return text


def flush_all() -> None:
    """Flush the buffers of all open files, as the interpreter does when it exits."""
    import gc

    for buffer in (sys.stdout, sys.stderr, *gc.get_objects()):
        if issubclass(type(buffer), io.TextIOWrapper | io.BufferedWriter | io.BufferedRandom):
            with contextlib.suppress(OSError, ValueError):
                buffer.flush()


def install() -> None:
    replace_functions(io, open=open_file)
    replace(builtins, open=io.open)
