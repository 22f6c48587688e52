"""Finds the one system call that commits an SQLite transaction.

With a rollback journal, that call deletes the journal, truncates it, or zeroes its header. With a
write-ahead log, it writes the page of a frame whose header has the size of the database. See
https://www.sqlite.org/fileformat2.html.
"""

from __future__ import annotations

import struct
from typing import Final

from splitbrain.substrates.proxy.files import FileChange

_FRAME_HEADER: Final = struct.Struct(">II16x")
"""The page's number and, in the last frame of a transaction, the size of the database."""
_ZEROED_JOURNAL_HEADER: Final = bytes(28)


class SqliteTransaction:
    """Follows the changes to the files of one database, up to a commit.

    Attributes:
        pages: the numbers or offsets of the changed pages, which distinguish it from a heartbeat.
        errors: those that its lock can cause. With ``locking_mode=EXCLUSIVE``, it takes none.
    """

    def __init__(self) -> None:
        self.pages: set[int] = set()
        self.errors: tuple[str, ...] = ()
        self._has_journal = False
        self._is_in_last_frame = False

    def is_committed_by(self, change: FileChange) -> bool:
        data = bytes.fromhex(change.excerpt)
        if change.path == change.database:
            if change.kind == "write" and self._has_journal:  # not a checkpoint or a recovery
                self.pages.add(change.offset)
            return False
        if change.path.endswith("-wal"):
            return change.kind == "write" and self._ends_last_frame(data)
        if change.kind in ("delete", "truncate") or data == _ZEROED_JOURNAL_HEADER:
            return bool(self.pages)
        if change.kind == "write":
            self._has_journal = True
        return False

    def _ends_last_frame(self, data: bytes) -> bool:
        if len(data) != _FRAME_HEADER.size:
            return self._is_in_last_frame
        page, database_size = _FRAME_HEADER.unpack(data)
        self.pages.add(page)
        self._is_in_last_frame = database_size > 0
        return False
