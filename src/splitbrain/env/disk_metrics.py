"""Sync durations and error counts for a node's disk.

They are measured between the node and its disk, independently of fault injection, so they serve as
proof that a disk fault had an effect.

    >>> class Full:
    ...     def __getattr__(self, name): return lambda *_: None
    ...     def fsync(self, name, done): done(OSError(28, "No space left on device"))
    >>> disk = MeteredDisk(Full(), now_ns=iter((5, 9)).__next__)
    >>> disk.fsync("log", print)
    [Errno 28] No space left on device
    >>> disk.sync_counts()
    {'syncs': 1, 'sync_ns': 4, 'errors': 1, 'error': '[Errno 28] No space left on device'}
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from splitbrain.env import Disk, DiskDone


class MeteredDisk:
    """Wraps a :class:`splitbrain.env.Disk` and times its syncs on the node's monotonic clock."""

    def __init__(self, disk: Disk, now_ns: Callable[[], int]) -> None:
        self._disk = disk
        self._now_ns = now_ns
        self._syncs = self._sync_ns = self._errors = 0
        self._error = ""
        self.durable: Callable[[str], bytes] | None = getattr(disk, "durable", None)
        """Returns the bytes of a file that would survive a power loss now. None for a real disk."""
        # These methods are called frequently and are not measured.
        self.files, self.read = disk.files, disk.read
        self.append, self.remove = disk.append, disk.remove

    def fsync(self, name: str, done: DiskDone) -> None:
        """Make all earlier appends to the file durable, then call ``done``."""
        self._disk.fsync(name, self._timed(done))

    def replace(self, name: str, data: bytes, done: DiskDone) -> None:
        """Replace the file's contents atomically and durably, then call ``done``."""
        self._disk.replace(name, data, self._timed(done))

    def _timed(self, done: DiskDone) -> DiskDone:
        start_ns = self._now_ns()

        def observe(error: Exception | None) -> None:
            self._syncs += 1
            self._sync_ns += self._now_ns() - start_ns
            if error is not None:
                self._errors += 1
                self._error = str(error)
            done(error)

        return observe

    def sync_counts(self) -> Mapping[str, Any]:
        """Return the number and total duration of syncs, the error count and the last error."""
        return {
            "syncs": self._syncs,
            "sync_ns": self._sync_ns,
            "errors": self._errors,
            "error": self._error,
        }
