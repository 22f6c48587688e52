"""Describes a growing file piece by piece. Unlike ``spool``, this can be imported on any platform."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

_COMPARED_BYTES = 1 << 16


class Piece(NamedTuple):
    """The new content and the current state of one file.

    Attributes:
        file: the number of the file.
        is_open: whether a process may still have the file open for writing.
        was_overwritten: whether earlier content has changed. ``data`` is then the whole file.
        is_shared: whether several processes may have opened the file.
        is_foreign: whether its writer is a user who is not permitted to change its mode.
        has_new_mode: whether its writer has changed its mode.
        error: why the spool has failed, or "".
        buffers: what each of its writers has not flushed yet, in Latin-1. It is empty if unknown.
        has_forked: whether a child of a writer may have ended with its own copy of the buffer.
    """

    file: int
    data: bytes = b""
    is_open: bool = False
    was_overwritten: bool = False
    is_shared: bool = False
    is_foreign: bool = False
    has_new_mode: bool = False
    error: str = ""
    buffers: Sequence[str] = ()
    has_forked: bool = False


class Tail:
    """The end of what has been read from a file that should only grow."""

    def __init__(self) -> None:
        self.start = 0
        self._last_bytes = b""

    def advance(self, content: bytes) -> bytes | None:
        """Return what is new in the file's content from ``start``, or None if it was overwritten."""
        if not content.startswith(self._last_bytes):
            return None
        data = content[len(self._last_bytes) :]
        self._last_bytes = content[-_COMPARED_BYTES:]
        self.start += len(content) - len(self._last_bytes)
        return data
