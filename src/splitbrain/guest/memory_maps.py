"""Replaces ``mmap``, so that a flush syncs the simulated disk."""

from __future__ import annotations

import errno
import mmap
import sys
from operator import index
from typing import Any, Final, Self

from splitbrain.guest import files, scheduler
from splitbrain.guest.channel import effects
from splitbrain.guest.patching import os_error, replace

_MS_ASYNC, _MS_INVALIDATE, _MS_SYNC = 1, 2, 4
_VALID_FLAGS: Final = frozenset(
    mode | invalidate for mode in (0, _MS_ASYNC, _MS_SYNC) for invalidate in (0, _MS_INVALIDATE)
)


class _Map(mmap.mmap):
    """A memory map. The simulator finds its changes by comparing the file with its own copy."""

    _handle: int
    _offset: int
    _is_shared: bool
    _can_flush: bool

    def __new__(cls, fileno: int, length: int, *arguments: int, **named: Any) -> Self:
        memory = super().__new__(cls, fileno, length, *arguments, **named)
        given = dict(
            zip(("flags", "prot", "access", "offset"), arguments, strict=False), **named
        )
        memory._offset = index(given.get("offset", 0))
        memory._is_shared = bool(given.get("flags", mmap.MAP_SHARED) & mmap.MAP_SHARED)
        writes_through = given.get("access") not in (mmap.ACCESS_READ, mmap.ACCESS_COPY)
        protection = given.get("prot", mmap.PROT_WRITE)
        memory._can_flush = writes_through and bool(protection & mmap.PROT_WRITE)
        with files.handle_of(fileno) as handle:
            memory._handle = 0
            if handle:
                memory._handle = scheduler.next_number()
                effects.append(("disk", "map", memory._handle, handle))
        return memory

    if sys.version_info >= (3, 15):

        def flush(self, offset: int = 0, size: int = -1, /, *, flags: int = 0) -> None:
            size = len(self) - index(offset) if index(size) == -1 else size
            self._sync(offset, size, index(flags) or _MS_SYNC)

    else:

        def flush(self, offset: int = 0, size: int | None = None, /) -> None:
            self._sync(offset, len(self) if size is None else size, _MS_SYNC)

    def _sync(self, offset: int, size: int, flags: int) -> None:
        """Sync the pages that overlap a range, as ``msync`` does."""
        length = len(self)  # raises ValueError if the map is closed
        offset, size = index(offset), index(size)
        if offset < 0 or size < 0 or offset + size > length:
            raise ValueError("flush values out of range")
        if not self._can_flush:
            return
        if offset % mmap.PAGESIZE or flags not in _VALID_FLAGS:
            raise os_error(errno.EINVAL)
        if self._handle and self._is_shared and size and flags & _MS_SYNC:
            start = self._offset + offset
            files.sync_handle(self._handle, True, (start, start + size))


def install() -> None:
    replace(mmap, mmap=_Map)
