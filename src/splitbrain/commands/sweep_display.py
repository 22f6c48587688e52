"""Shows the progress of a sweep on the standard error, for the command and for pytest."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from collections.abc import Sequence
from typing import TextIO

from splitbrain.commands.output import LiveLine
from splitbrain.masking import mask


class SweepDisplay:
    """Implements ``Display``. It keeps working while pytest captures the output of a test.

    Args:
        prefix: names the test.
        opening: is printed before anything else, for example to end a line that has begun.
        is_shared: as for ``LiveLine``.
    """

    def __init__(self, prefix: str = "", opening: str = "", *, is_shared: bool = False) -> None:
        self._prefix = prefix
        self._opening = opening
        self._duplicate: TextIO | None = None
        with contextlib.suppress(OSError, ValueError):
            handle = os.dup(sys.stderr.fileno())
            self._duplicate = os.fdopen(
                handle, "w", encoding=sys.stderr.encoding, errors="backslashreplace"
            )
        self._stream = self._duplicate or sys.stderr
        self._line = LiveLine(self._stream, is_shared=is_shared, first_s=0)
        self._lock = threading.Lock()

    def show(self, text: str, time_s: float) -> None:
        with self._lock:
            self._open()
            self._line.show(mask(self._prefix + text), time_s)

    def print(self, lines: Sequence[str]) -> None:
        with self._lock:
            self._open()
            self._line.print(mask(self._prefix + "\n".join(lines)))

    def close(self) -> None:
        self._line.clear()
        if self._duplicate is not None:
            with contextlib.suppress(OSError):
                self._duplicate.close()

    def _open(self) -> None:
        with contextlib.suppress(OSError, ValueError):
            self._stream.write(self._opening)
        self._opening = ""
