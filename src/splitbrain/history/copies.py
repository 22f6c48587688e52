"""Temporary plain copies of compressed files and of pipes, because readers need a file more than once.

A copy has the name of its original in messages, and line numbers refer to the decompressed text.
"""

from __future__ import annotations

import contextlib
import gzip
import os
import shutil
import tempfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final

import msgspec

from splitbrain.errors import HostError, MalformedFile

EXPANDED_BYTES_MAX: Final = 1 << 30
EXPANSION_MAX: Final = 200
"""The limit on decompressed bytes per compressed byte.  Histories usually expand 5 to 30 times."""
_ANY_EXPANSION_BYTES: Final = 32 << 20
"""Up to this size, a file may expand by any factor."""
_BLOCK: Final = 1 << 20
_GZIP: Final = b"\x1f\x8b"


class _Copy(msgspec.Struct, frozen=True):
    """A path that opens the copy and prints as the original."""

    original: str
    copy: str

    def __fspath__(self) -> str:
        return self.copy

    def __str__(self) -> str:
        return self.original


@contextlib.contextmanager
def plain_file(path: str | os.PathLike[str]) -> Iterator[str | os.PathLike[str]]:
    """The path itself, or a temporary copy if it is a pipe or is compressed with gzip.

    Raises:
        MalformedFile: the compressed data are truncated or damaged, or expand beyond the limits.
        HostError: the copy cannot be written.
    """
    with contextlib.ExitStack() as stack:
        try:
            if Path(path).is_fifo():
                copy = stack.enter_context(tempfile.NamedTemporaryFile())
                with Path(path).open("rb") as pipe:
                    shutil.copyfileobj(pipe, copy)
                copy.flush()
                path = _Copy(str(path), copy.name)
            if not isinstance(path, _Decompressed) and _is_gzip(path):
                copy = stack.enter_context(tempfile.NamedTemporaryFile())
                _decompress(path, copy)
                path = _Decompressed(str(path), copy.name)
        except OSError as error:
            raise HostError(
                f"{path}: cannot make a temporary copy: {error.strerror}; set TMPDIR to a "
                "directory with enough space"
            ) from error
        yield path


class _Decompressed(_Copy, frozen=True):
    """A copy that is not decompressed again, so that the limits cannot be multiplied."""


def _is_gzip(path: str | os.PathLike[str]) -> bool:
    try:
        with Path(path).open("rb") as file:
            return file.read(len(_GZIP)) == _GZIP
    except OSError:
        return False  # the reader reports the error


def _decompress(path: str | os.PathLike[str], copy: IO[bytes]) -> None:
    size = 0
    try:
        with Path(path).open("rb") as file, gzip.GzipFile(fileobj=file) as stream:
            while block := stream.read(_BLOCK):
                size += len(block)
                _check_expansion(path, size, file.tell())
                copy.write(block)
    except EOFError:
        problem = "the gzip data are truncated; copy or download the file again"
        raise MalformedFile(path, None, problem) from None
    except (gzip.BadGzipFile, zlib.error) as error:
        raise MalformedFile(path, None, f"the gzip data are damaged ({error})") from None
    copy.flush()


def _check_expansion(path: str | os.PathLike[str], size: int, compressed_size: int) -> None:
    if size > EXPANDED_BYTES_MAX:
        limit = f"{EXPANDED_BYTES_MAX >> 20:,} MiB"
    elif size > max(_ANY_EXPANSION_BYTES, EXPANSION_MAX * compressed_size):
        limit = f"{EXPANSION_MAX} times its compressed size"
    else:
        return
    problem = f"expands to more than {limit}; if you trust the file, decompress it with gunzip"
    raise MalformedFile(path, None, problem)
