"""Copies the log files that a server writes in its data directory, for the option ``log-files``.

The file ``log/server.log`` of n1 becomes ``logs/n1.log-server.log``.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import stat
import threading
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from splitbrain.substrates.real.log_times import SAMPLE_S, LogTimes


class LogFiles:
    """Follows the log files of one node. It has a thread, because a disk fault can delay a read.

    Args:
        data_dir: the node's data directory.
        patterns: glob patterns, relative to that directory.
        log: the path of the node's own log.
    """

    def __init__(self, data_dir: str, patterns: Sequence[str], log: str) -> None:
        self._directory = Path(os.path.realpath(data_dir))
        self._patterns = patterns
        self._log = Path(log)
        self._offsets: dict[int, int] = {}
        """How much has been copied, by inode, so that a rotated file is not copied again."""
        self._times: dict[str, LogTimes] = {}
        self._lock = threading.Lock()
        self._is_paused = False
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._follow, name="log-files", daemon=True)
        self._thread.start()

    def _files(self) -> dict[Path, os.stat_result]:
        """Return the matching regular files that are not behind a link."""
        files = {}
        for pattern in self._patterns:
            with contextlib.suppress(OSError):
                for path in sorted(self._directory.glob(pattern)):
                    if (
                        stat.S_ISREG((status := path.lstat()).st_mode)
                        and path.resolve() == path
                    ):
                        files[path] = status
        return files

    def _copy_all(self) -> None:
        files = self._files()
        inodes = {
            status.st_ino for status in files.values()
        }  # that of a deleted file is reused
        self._offsets = {inode: self._offsets.get(inode, 0) for inode in inodes}
        for path, status in files.items():
            with contextlib.suppress(OSError):
                self._copy(path, status)

    def _copy(self, path: Path, status: os.stat_result) -> None:
        offset = self._offsets[status.st_ino]
        if status.st_size == offset:
            return
        if status.st_size < offset:  # the file was truncated, and may have been written again
            offset = 0
        name = "-".join(path.relative_to(self._directory).parts).removesuffix(".log")
        copy = str(self._log.with_suffix(f".{name}.log"))
        with path.open("rb") as source, open(copy, "ab") as target:
            source.seek(offset)
            shutil.copyfileobj(source, target)
            self._offsets[status.st_ino] = source.tell()
        self._times.setdefault(copy, LogTimes(copy)).sample()

    @contextlib.asynccontextmanager
    async def during_power_loss(self) -> AsyncIterator[None]:
        """Copy the lines that the disk may discard, and afterwards skip those that have survived."""
        await asyncio.to_thread(self._set_paused, True)
        try:
            yield
        finally:
            await asyncio.to_thread(self._set_paused, False)

    def _set_paused(self, is_paused: bool) -> None:
        with self._lock:
            if is_paused:
                self._copy_all()
            else:
                self._offsets = {each.st_ino: each.st_size for each in self._files().values()}
            self._is_paused = is_paused

    def _follow(self) -> None:
        is_last = False
        while not is_last:
            is_last = self._is_closed.wait(SAMPLE_S)
            with self._lock:
                if not self._is_paused:
                    self._copy_all()

    async def close(self) -> None:
        """Copy the last lines."""
        self._is_closed.set()
        await asyncio.to_thread(self._thread.join)
