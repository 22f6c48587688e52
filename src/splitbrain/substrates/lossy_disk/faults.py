"""Slow syncs, failing syncs and a full disk; the same faults as in ``env.control``.

- ``extra_ms``: each sync of changed bytes takes that much longer.  Meanwhile the whole disk waits.
- ``EIO``: a sync of unsynced bytes fails.  As with Linux, it fails once: the next one succeeds, but
  those bytes are never written, unless the program writes them again.
- ``ENOSPC``: files cannot grow, and none can be created.  Allocated bytes can be written and synced.
"""

from __future__ import annotations

import errno
import os
import threading
import time

import msgspec

from splitbrain.substrates.lossy_disk.disk import LossyDisk
from splitbrain.substrates.lossy_disk.inode import Inode


class SyncCounts(msgspec.Struct, kw_only=True):
    """What happened to the operations of programs since the mount.

    Attributes:
        syncs: syncs of files with changed bytes, successful or not.
        sync_ns: how long they took together.
        errors: how many operations failed because of a fault.
        error: the last error of the latest fault.
        growths: how often a program tried to create or extend a file.
    """

    syncs: int = 0
    sync_ns: int = 0
    errors: int = 0
    error: str = ""
    growths: int = 0


class Faults:
    """The faults in force, and their effects."""

    def __init__(self) -> None:
        self.counts = SyncCounts()
        self._extra_ms = 0.0
        self._error: str | None = None
        self._delay_changed = threading.Condition()

    def slow(self, extra_ms: float) -> None:
        """Let each sync take that much longer, including those that are waiting now."""
        with self._delay_changed:
            self._extra_ms = extra_ms
            self._delay_changed.notify_all()

    def fail(self, error: str | None) -> None:
        """Let operations fail with EIO or ENOSPC; None ends it."""
        if error is not None:
            self.counts.error = ""
        self._error = error

    def sync(
        self, disk: LossyDisk, inode: Inode, *, data_only: bool, span: range | None = None
    ) -> None:
        """Call :meth:`LossyDisk.sync`, with the active faults."""
        if not inode.content.is_dirty:
            disk.sync(inode, data_only=data_only)  # only its journal
            return
        start_ns = time.monotonic_ns()
        try:
            self._wait(start_ns)
            if self._error == "EIO" and inode.content.mark_clean():
                raise self._failure(errno.EIO)
            disk.sync(inode, data_only=data_only, span=span)
        finally:
            self.counts.syncs += 1
            self.counts.sync_ns += time.monotonic_ns() - start_ns

    def check_space(self) -> None:
        """Call this before a file is created or grows; raises ENOSPC if the disk is full."""
        self.counts.growths += 1
        if self._error == "ENOSPC":
            raise self._failure(errno.ENOSPC)

    def _wait(self, start_ns: int) -> None:
        with self._delay_changed:
            while (
                remaining_s := self._extra_ms / 1e3 - (time.monotonic_ns() - start_ns) / 1e9
            ) > 0:
                self._delay_changed.wait(remaining_s)

    def _failure(self, code: int) -> OSError:
        error = OSError(code, os.strerror(code))
        self.counts.errors += 1
        self.counts.error = str(error)
        return error
