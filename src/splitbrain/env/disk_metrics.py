"""Metrics of a node's disk: duration of its syncs, and errors.

They are measured between the program and its disk, by code that knows nothing about faults.  So
they prove that a disk fault had an effect.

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
    """Wraps a :class:`splitbrain.env.Disk`, and times its syncs by the node's monotonic clock."""

    def __init__(self, disk: Disk, now_ns: Callable[[], int]) -> None:
        self._disk = disk
        self._now_ns = now_ns
        self._syncs = self._sync_ns = self._errors = 0
        self._error = ""
        self.durable: Callable[[str], bytes] | None = getattr(disk, "durable", None)
        """(file) -> the bytes that would survive a loss of power now; only a simulated disk has it."""
        # These are called often, and not measured.
        self.files, self.read = disk.files, disk.read
        self.append, self.remove = disk.append, disk.remove

    def fsync(self, name: str, done: DiskDone) -> None:
        """Make everything durable that was appended before, then call ``done``."""
        self._disk.fsync(name, self._timed(done))

    def replace(self, name: str, data: bytes, done: DiskDone) -> None:
        """Make ``data`` the content, atomically and durably, then call ``done``."""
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
        """Completed syncs, their total duration, the failed ones, and the last error."""
        return {
            "syncs": self._syncs,
            "sync_ns": self._sync_ns,
            "errors": self._errors,
            "error": self._error,
        }
