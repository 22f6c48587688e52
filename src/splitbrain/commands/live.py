"""The progress of a running test: one live line in a terminal, plain lines in a log."""

from __future__ import annotations

import shutil
import sys
from collections import Counter
from collections.abc import Sequence
from typing import TextIO

from splitbrain.harness.driver import Progress

_LOG_INTERVAL_S = 10.0


def progress_text(state: Progress, rate: float) -> str:
    """The text for one progress report.

    >>> now = Progress(time_s=12.3, phase="main", ops=900, ok=880, fail=12, info=8,
    ...                faults=("partition",), crashes=0)
    >>> progress_text(now, 74.9)
    ' 12.3 s main    75 op/s  ok 880  fail 12  info 8  partition'
    """
    text = f"{state.time_s:5.1f} s {state.phase:5} {rate:4.0f} op/s"
    text += f"  ok {state.ok}  fail {state.fail}  info {state.info}"
    if state.faults:
        text += "  " + ", ".join(_with_counts(state.faults))
    if state.crashes:
        text += f"  {state.crashes} crashed"
    return text


def _with_counts(names: Sequence[str]) -> list[str]:
    """Each name once, with its count if it occurs several times.

    >>> _with_counts(["kill", "partition", "kill"])
    ['kill x2', 'partition']
    """
    return [f"{name} x{n}" if n > 1 else name for name, n in Counter(names).items()]


class LiveLine:
    """Shows each ``Progress``: rewrites one line in a terminal, else prints a line every 10 s."""

    def __init__(self, stream: TextIO = sys.stderr) -> None:
        self._stream = stream
        self._is_terminal = stream.isatty()
        self._last_rate_s = 0.0
        self._last_completed = 0
        self._rate = 0.0
        self._last_logged_s = 0.0
        self._width = 0

    def __call__(self, state: Progress) -> None:
        completed = state.ok + state.fail + state.info
        if state.time_s - self._last_rate_s >= 1.0:
            self._rate = (completed - self._last_completed) / (state.time_s - self._last_rate_s)
            self._last_rate_s, self._last_completed = state.time_s, completed
        self.show(progress_text(state, self._rate), state.time_s)

    def show(self, text: str, time_s: float) -> None:
        """Show the text for that time of the test."""
        if self._is_terminal:
            text = text[: shutil.get_terminal_size().columns - 1]
            self._write("\r" + text.ljust(self._width))
            self._width = len(text)
        elif time_s - self._last_logged_s >= _LOG_INTERVAL_S:
            self._last_logged_s = time_s
            self._write(text + "\n")

    def restart(self) -> None:
        """Reset for the next test, whose time starts from 0."""
        self.__init__(self._stream)  # type: ignore[misc]

    def clear(self) -> None:
        """Erase the line before something else is printed."""
        if self._is_terminal and self._width:
            self._write("\r" + " " * self._width + "\r")
            self._width = 0

    def _write(self, text: str) -> None:
        """Write, and stop writing after an error: a closed terminal must not end the test."""
        try:
            self._stream.write(text)
            self._stream.flush()
        except (OSError, ValueError):
            self._is_terminal, self._last_logged_s = False, float("inf")
