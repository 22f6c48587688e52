"""Reads a node's log while the node runs, and collects the failures that it reports."""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.checkers.log_failures import DistinctFailures, LogFailures, without_colors
from splitbrain.checkers.node_crash import LOG_LINES_MAX

_READ_BYTES = 1 << 20
_LINE_MAX = 2000


class LogWatch:
    """Follows the part of a log that one incarnation of a node writes.

    A failure is returned one read after its first line has appeared, so that the lines that follow
    it, such as a stack trace, are included.

    Args:
        offset: the size of the log when the incarnation was started.
    """

    def __init__(self, path: str, offset: int, failures: LogFailures) -> None:
        self._path, self._offset, self._failures = path, offset, failures
        self._partial_line = b""
        self._held: list[str] = []
        self._seen = DistinctFailures()

    def read(self, *, is_last: bool = False) -> list[tuple[str, tuple[str, ...]]]:
        """Return the message and the first lines of each new failure."""
        lines, held_count = self._held, len(self._held)
        for text in self._new_texts(is_last=is_last):
            if lines or self._failures.may_be_in(text):
                lines += (line[:_LINE_MAX].rstrip("\r") for line in text.split("\n"))
        self._held, found = [], []
        for number, line in enumerate(lines):
            if self._seen.is_full:
                break
            if not (message := self._failures.message(line, *lines[number + 1 : number + 2])):
                continue
            if number >= held_count and not is_last:
                self._held = lines[number:]
                break
            if self._seen.add(message):
                found.append((message, tuple(lines[number : number + LOG_LINES_MAX])))
        return found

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
