"""Reduces values of any length to a size that a call can keep."""

from __future__ import annotations

import hashlib

_KEPT_BYTES_MAX = 4096


class ByteExcerpt:
    """The start of some bytes, and a hash of the rest. It does not depend on how they are divided."""

    def __init__(self, data: bytes = b"", limit: int = _KEPT_BYTES_MAX) -> None:
        self._limit = limit
        self._start = b""
        self._rest = hashlib.sha256()
        self._is_truncated = False
        self.add(data)

    def add(self, data: bytes) -> None:
        room = self._limit - len(self._start)
        self._start += data[:room]
        if len(data) > room:
            self._rest.update(data[room:])
            self._is_truncated = True

    def value(self) -> bytes:
        if self._is_truncated:
            return b"%b %b" % (self._start, self._rest.hexdigest().encode())
        return self._start
