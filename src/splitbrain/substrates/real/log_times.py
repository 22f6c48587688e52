"""Records when the lines of a log arrive, in a separate file. See ``contracts.postmortem``.

A node writes directly to its log, so it never waits for splitbrain, and a kill loses nothing. Only
the size of the log is sampled. All new lines get the time of the log's last write, which the kernel
records even if the sample is late.
"""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path
from typing import Final

from splitbrain.contracts.postmortem import TIMES_SUFFIX

SAMPLE_S: Final = 0.01


class LogTimes:
    """The arrival times of one log."""

    def __init__(self, log: str) -> None:
        self._log = log
        self._path = Path(log).with_suffix(TIMES_SUFFIX)
        self._size = 0
        self._sampled_ns = time.time_ns()

    def sample(self) -> None:
        """Record that the log has grown, if it has."""
        previous_ns, self._sampled_ns = self._sampled_ns, time.time_ns()
        try:
            status = os.stat(self._log)
        except OSError:  # the node has not started yet
            return
        if status.st_size > self._size:
            # A file system's clock is coarse, and that of a network file system may be wrong.
            self.add(status.st_size, min(max(status.st_mtime_ns, previous_ns), time.time_ns()))

    def add(self, size: int, wall_ns: int) -> None:
        """Record the time at which the log reached a size."""
        self._size = size
        with contextlib.suppress(OSError), self._path.open("ab", buffering=0) as file:
            file.write(b"%d %d\n" % (size, wall_ns))
