"""Turns a program's changes to files into calls, which ``watch`` holds like any others.

The program's tracer (``sockets.file_changes``) sends one ``FileReport`` per line to a ``link``.
``calls`` decides which call a change is, with ``sqlite`` for commits and ``names`` for signatures.
"""

from __future__ import annotations

from typing import Final

import msgspec

FILE: Final = "file"
"""The protocol of a change to a program's data, or of a whole SQLite commit."""
SQLITE_STEP: Final = "sqlite"
"""The protocol of the steps within an SQLite commit or checkpoint."""
BUSY: Final = "busy"
"""The error of an SQLite commit whose lock another connection has taken first.

In an action, it is followed by the least and the most seconds for which the lock is held.
"""
CONTENDED: Final = "contended"
"""Accompanies ``BUSY`` if the program has several connections, so that it can cause that itself."""
OUTLASTED: Final = "ETIMEDOUT"
"""The status of such a commit if the program was still waiting when the lock was released."""
LOG_FILE, OUTSIDE_FILE, MAPPED_FILE = "log-file", "outside-file", "mapped-file"
OUTSIDE_DATABASE: Final = "outside-database"
"""The protocols of notices, each of which stands for all changes to a file and is never held."""


class FileChange(msgspec.Struct, frozen=True, kw_only=True):
    """A system call that is about to execute.

    Attributes:
        kind: ``create``, ``write``, ``truncate``, ``allocate``, ``sync``, ``rename``, ``link``,
            ``mkdir``, ``chmod``, ``setxattr`` or ``delete``. ``map`` is a shared mapping that can be
            written. ``lock`` begins SQLite's write transaction, and ``unlock`` ends one in its
            write-ahead log.
        source: the old path, for a rename.
        excerpt: the first bytes of a write, in hexadecimal.
        offset: where they are written, if the call states that.
        is_outside: whether the file is outside the program's data.
        is_exclusive: whether it is created as ``mkstemp`` or ``mkdtemp`` would create it.
        database: the SQLite database to which it belongs.
        is_locked: whether an ``unlock`` of that database will follow.
        is_shared: for a ``lock``, false if the running program has opened that database only once.
    """

    kind: str
    path: str
    source: str = ""
    excerpt: str = ""
    offset: int = 0
    is_outside: bool = False
    is_exclusive: bool = False
    database: str = ""
    is_locked: bool = False
    is_shared: bool = False


class FileReport(msgspec.Struct, frozen=True, kw_only=True):
    """A thread begins a change, has got its result or, with neither, has exited during one.

    Attributes:
        number: the thread waits until the link echoes it, unless it is 0. For a ``lock``, the
            link can add the times of ``BUSY``. The tracer then takes the lock first.
        is_unlocked: whether the tracer has released that lock again.
        is_awaited: whether a thread was still waiting for that lock.
    """

    thread: int
    number: int = 0
    change: FileChange | None = None
    result: int | None = None
    is_unlocked: bool = False
    is_awaited: bool = False
