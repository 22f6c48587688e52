"""Reads a node's log while the node runs, and collects the failures that it reports."""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.checkers.runs.log_failures import DistinctFailures, LogFailures, without_colors
from splitbrain.checkers.runs.node_crash import LOG_LINES_MAX

_READ_BYTES = 1 << 20
_LINE_MAX = 2000

LoggedFailure = tuple[str, tuple[str, ...]]
"""The message and the first lines of a failure."""


class FailureScan:
    """Finds the distinct failures in a log that arrives in parts.

    A failure is returned one call of ``take`` after its first line has appeared, so that the lines
    that follow it, such as a stack trace, are included.
    """

    def __init__(self, failures: LogFailures) -> None:
        self._failures = failures
        self._lines: list[str] = []
        self._held_count = 0
        self._seen = DistinctFailures()

    def add(self, text: str) -> None:
        """Add one or more complete lines, without colors."""
        if self._lines or self._failures.may_be_in(text):
            self._lines += (line[:_LINE_MAX].rstrip("\r") for line in text.split("\n"))

    def take(self, *, is_last: bool = False) -> list[LoggedFailure]:
        lines, self._lines = self._lines, []
        found = []
        for number, line in enumerate(lines):
            if self._seen.is_full:
                break
            if not (message := self._failures.message(line, *lines[number + 1 : number + 2])):
                continue
            if number >= self._held_count and not is_last:
                self._lines = lines[number:]
                break
            if self._seen.add(message):
                found.append((message, tuple(lines[number : number + LOG_LINES_MAX])))
        self._held_count = len(self._lines)
        return found


class LogWatch:
    """Follows the part of a log file that one incarnation of a node writes.

    Args:
        offset: the size of the log when the incarnation was started.
    """

    def __init__(self, path: str, offset: int, failures: LogFailures) -> None:
        self._path, self._offset = path, offset
        self._partial_line = b""
        self._scan = FailureScan(failures)

    def read(self, *, is_last: bool = False) -> list[LoggedFailure]:
        """Return the new failures."""
        for text in self._new_texts(is_last=is_last):
            self._scan.add(text)
        return self._scan.take(is_last=is_last)

    def _new_texts(self, *, is_last: bool) -> Iterator[str]:
        """Yield the new complete lines in blocks. The last read includes an incomplete line."""
        try:
            with open(self._path, "rb") as file:
                end = file.seek(0, 2)
                file.seek(self._offset)
                while self._offset < end and (data := file.read(_READ_BYTES)):
                    self._offset += len(data)
                    complete, newline, rest = (self._partial_line + data).rpartition(b"\n")
                    self._partial_line = rest[:_LINE_MAX]
                    if newline:
                        yield _text(complete)
        except OSError:  # the node has not printed anything yet
            return
        if is_last and self._partial_line:
            yield _text(self._partial_line)


def _text(data: bytes) -> str:
    return without_colors(data.decode(errors="replace"))
