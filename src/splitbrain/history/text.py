"""Reads UTF-8 files, with or without a byte-order mark, and with any common line ending.

``read_text`` returns a string, ``read_utf8`` returns bytes for a JSON decoder, and ``open_text``
returns a stream for files that may not fit in memory.
"""

from __future__ import annotations

import codecs
import contextlib
import gzip
import io
import os
import shutil
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final, TextIO

import msgspec

from splitbrain.env.removal import temporary_directory
from splitbrain.errors import HostError, MalformedFile

_HEAD: Final = 1 << 16
_COMPRESSIONS: Final = {
    b"\x1f\x8b": "gzip",
    b"PK\x03\x04": "zip",
    b"BZh": "bzip2",
    b"\xfd7zXZ": "xz",
    b"\x28\xb5\x2f\xfd": "zstd",
}


@contextlib.contextmanager
def _reporting_errors(path: str | os.PathLike[str]) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise MalformedFile(path, None, f"cannot read the file: {error.strerror}") from error


def read_text(path: str | os.PathLike[str]) -> str:
    """Return the text of a file.

    Raises:
        MalformedFile: the file cannot be read, or is not text.
    """
    with _reporting_errors(path):
        return text_of(Path(path).read_bytes(), path)


def read_utf8(path: str | os.PathLike[str]) -> bytes:
    """Return the contents of a file as UTF-8 without a byte-order mark.

    Invalid bytes are left for the decoder to report. CR LF is preserved, because it is whitespace in
    JSON.

    Raises:
        MalformedFile: the file cannot be read, or is UTF-16.
    """
    with _reporting_errors(path):
        return utf8_of(Path(path).read_bytes(), path)


def utf8_of(data: bytes, path: str | os.PathLike[str]) -> bytes:
    """Like ``read_utf8``, but from the file's bytes. ``path`` is used only in messages."""
    _reject_utf16(data, path)
    if b"\n" not in data:
        data = data.replace(b"\r", b"\n")
    return data.removeprefix(codecs.BOM_UTF8)


def text_of(data: bytes, path: str | os.PathLike[str]) -> str:
    """Decode the bytes of a file. ``path`` is used only in messages.

    Raises:
        MalformedFile: the data is not UTF-8.
    """
    _reject_utf16(data, path)
    try:
        return io.TextIOWrapper(io.BytesIO(data), encoding="utf-8-sig").read()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        byte = f"byte 0x{error.object[error.start]:02x}"
        problem = f"invalid UTF-8 ({byte}). Save the file as UTF-8"
        raise MalformedFile(path, line, problem) from error


def head_of(path: str | os.PathLike[str], size: int = _HEAD, *, gunzip: bool = False) -> str:
    """Return the complete lines among the first ``size`` bytes of a file.

    Raises:
        MalformedFile: the file cannot be read, or is compressed. ``gunzip`` allows gzip.
    """
    is_gzip = gunzip and _has_mark(path, (_GZIP,))
    with _reporting_errors(path), _reporting_gzip_errors(path), Path(path).open("rb") as file:
        head = (gzip.GzipFile(fileobj=file) if is_gzip else file).read(size)
    if head.startswith(b"JEPSEN"):
        raise MalformedFile(
            path,
            None,
            "the file is in Jepsen's binary format, which splitbrain cannot read. Use the "
            "history.edn file in the same directory instead",
        )
    compression = next(
        (name for mark, name in _COMPRESSIONS.items() if head.startswith(mark)), None
    )
    if compression is not None:
        raise MalformedFile(
            path, None, f"the file is compressed with {compression}. Decompress it first"
        )
    _reject_utf16(head, path)
    text = io.TextIOWrapper(io.BytesIO(head), encoding="utf-8-sig", errors="replace").read()
    complete_length = text.rfind("\n") + 1 if len(head) == size else 0
    return text[:complete_length] if complete_length else text


def open_text(path: str | os.PathLike[str]) -> TextIO:
    """Open a file as a text stream, which raises UnicodeDecodeError on invalid bytes.

    Raises:
        MalformedFile: the file cannot be read.
    """
    with _reporting_errors(path):
        return Path(path).open(encoding="utf-8-sig")


def _reject_utf16(data: bytes, path: str | os.PathLike[str]) -> None:
    """Without its byte-order mark, UTF-16 would be valid UTF-8 with a NUL beside each letter."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or data[:2].count(0) == 1:
        raise MalformedFile(path, None, "the file appears to be UTF-16. Save it as UTF-8")


# --- compressed files and pipes ---------------------------------------------------------------


EXPANDED_BYTES_MAX: Final = 1 << 30
EXPANSION_MAX: Final = 200
"""The maximum compression ratio. Histories usually have a ratio of 5 to 30."""
_ANY_EXPANSION_BYTES: Final = 32 << 20
"""The compression ratio is not limited up to this decompressed size."""
_BLOCK: Final = 1 << 20
_GZIP: Final = b"\x1f\x8b"
_TAR: Final = (b"ustar\0", b"ustar  \0")
_TAR_OFFSET: Final = 257


class _Copy(msgspec.Struct, frozen=True):
    """A path that opens a temporary copy but is displayed as the original."""

    original: str
    copy: str

    def __fspath__(self) -> str:
        return self.copy

    def __str__(self) -> str:
        return self.original


@contextlib.contextmanager
def plain_file(path: str | os.PathLike[str]) -> Iterator[str | os.PathLike[str]]:
    """Yield the path itself, or a temporary copy if it is a pipe or gzip-compressed.

    The readers need to read a file more than once. Messages show the original name, and line
    numbers refer to the decompressed text.

    Raises:
        MalformedFile: the compressed data is truncated or corrupt, or exceeds the size limits.
        HostError: the copy cannot be written.
    """
    with contextlib.ExitStack() as stack:
        try:
            if Path(path).is_fifo():
                with _temporary_file(stack) as copy, Path(path).open("rb") as pipe:
                    shutil.copyfileobj(pipe, copy)
                path = _Copy(str(path), copy.name)
            if not isinstance(path, _Decompressed) and _has_mark(path, (_GZIP,)):
                with _temporary_file(stack) as copy:
                    _decompress(path, copy)
                path = _Decompressed(str(path), copy.name)
        except OSError as error:
            raise HostError(
                f"{path}: cannot create a temporary copy: {error.strerror}. Set TMPDIR to a "
                "directory with enough space"
            ) from error
        if _has_mark(path, _TAR, _TAR_OFFSET):
            problem = "the file is a tar archive. Extract it, and specify the test's directory"
            raise MalformedFile(path, None, problem)
        yield path


def _temporary_file(stack: contextlib.ExitStack) -> IO[bytes]:
    """Create a file that exists until the stack is closed, even if the file is closed earlier.

    Windows cannot open a ``NamedTemporaryFile`` a second time.
    """
    return Path(stack.enter_context(temporary_directory()), "history").open("wb")


class _Decompressed(_Copy, frozen=True):
    """A decompressed copy. It is never decompressed again, so nesting cannot multiply the limits."""


def _has_mark(path: str | os.PathLike[str], marks: tuple[bytes, ...], offset: int = 0) -> bool:
    try:
        with Path(path).open("rb") as file:
            return file.read(offset + max(map(len, marks))).startswith(marks, offset)
    except OSError:
        return False  # the reader reports the error


def _decompress(path: str | os.PathLike[str], copy: IO[bytes]) -> None:
    size = 0
    with (
        _reporting_gzip_errors(path),
        Path(path).open("rb") as file,
        gzip.GzipFile(fileobj=file) as stream,
    ):
        while block := stream.read(_BLOCK):
            size += len(block)
            _check_expansion(path, size, file.tell())
            copy.write(block)
    copy.flush()


@contextlib.contextmanager
def _reporting_gzip_errors(path: str | os.PathLike[str]) -> Iterator[None]:
    try:
        yield
    except EOFError:
        problem = "the gzip data is truncated. Copy or download the file again"
        raise MalformedFile(path, None, problem) from None
    except (gzip.BadGzipFile, zlib.error) as error:
        raise MalformedFile(path, None, f"the gzip data is corrupt ({error})") from None


def _check_expansion(path: str | os.PathLike[str], size: int, compressed_size: int) -> None:
    if size > EXPANDED_BYTES_MAX:
        limit = f"{EXPANDED_BYTES_MAX >> 20:,} MiB"
    elif size > max(_ANY_EXPANSION_BYTES, EXPANSION_MAX * compressed_size):
        limit = f"{EXPANSION_MAX} times its compressed size"
    else:
        return
    problem = (
        f"the file decompresses to more than {limit}. If you trust it, decompress it with "
        "gunzip first"
    )
    raise MalformedFile(path, None, problem)
