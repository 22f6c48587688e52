"""Reads the data directory of a program on this machine, without disturbing its users."""

from __future__ import annotations

import contextlib
import os
import stat
import subprocess
from pathlib import Path
from typing import Final

from splitbrain.errors import CannotError
from splitbrain.sweeps.applications.application import FILE_BYTES_MAX

_FILES_MAX: Final = 10_000


def read_directory(directory: str) -> dict[str, bytes]:
    """Return the regular files by their relative paths. A program may be deleting some.

    Closing a file releases all locks that this process has on it, such as those of the test's own
    connection to SQLite. Another process therefore reads the files that this one has open.

    Raises:
        CannotError: the files are too many or too large.
    """
    files = _regular_files(directory)
    if sum(status.st_size for status in files.values()) > FILE_BYTES_MAX:
        raise CannotError(f"its files exceed {FILE_BYTES_MAX >> 20} MB")
    open_files = _open_files() if files else set()
    contents = {}
    for path, status in files.items():
        name = path.removeprefix(f"{directory}/")
        with contextlib.suppress(FileNotFoundError, subprocess.CalledProcessError):
            if (status.st_dev, status.st_ino) in open_files:
                contents[name] = subprocess.run(
                    ["cat", path], capture_output=True, check=True
                ).stdout
            else:
                contents[name] = Path(path).read_bytes()
    return contents


def _regular_files(directory: str) -> dict[str, os.stat_result]:
    files = {}
    for parent, _, names in os.walk(directory):
        for path in (f"{parent}/{name}" for name in names):
            with contextlib.suppress(FileNotFoundError):
                status = os.lstat(path)
                if stat.S_ISREG(status.st_mode):
                    files[path] = status
        if len(files) > _FILES_MAX:
            raise CannotError(f"it has more than {_FILES_MAX:,} files")
    return files


def _open_files() -> set[tuple[int, int]]:
    """Return the device and the inode of each file that this process has open."""
    files = set()
    for descriptor in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            status = os.fstat(int(descriptor))
            files.add((status.st_dev, status.st_ino))
    return files
