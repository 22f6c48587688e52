"""Masks the secrets in files that other programs have written or read, once those have stopped."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final

from splitbrain.env.removal import walk
from splitbrain.masking import mask

_BLOCK_BYTES: Final = 1 << 20


def mask_files(directory: Path, *, is_config_in_use: bool = False) -> None:
    """Mask the logs and the nodes' configuration in the directory of a run or a sweep.

    The files are changed in place and keep their size, so a server may still append to its log.
    Links and mounts are not followed, because they may lead to the user's own files.
    """
    for name in ("logs",) if is_config_in_use else ("logs", "config"):
        for path, status in walk(directory / name, directory):
            if not isinstance(status, OSError):
                _mask_file(directory / name / path)
    for log in directory.glob("*.log"):
        _mask_file(log)
    for copy in directory.glob("copies/*"):
        if not (copy.is_symlink() or copy.parent.is_symlink()):
            mask_files(copy)


def blocks_of_lines(file: IO[bytes]) -> Iterator[bytes]:
    """Read a file in blocks that end with a line, so that no secret is split."""
    while block := file.read(_BLOCK_BYTES):
        yield block + file.readline()


def _mask_file(path: Path) -> None:
    with contextlib.suppress(OSError):  # such as a file of a container's user
        status = path.lstat()
        if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:
            return
        with path.open("r+b") as file:
            for block in blocks_of_lines(file):
                if (masked := mask(block)) is not block:
                    os.pwrite(file.fileno(), masked, file.tell() - len(block))
