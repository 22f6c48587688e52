"""Decides which call a change to a file is. It does no I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from typing import Final, NamedTuple

from splitbrain.substrates.proxy.digests import digests_of
from splitbrain.substrates.proxy.files import (
    BUSY,
    CONTENDED,
    FILE,
    LOG_FILE,
    MAPPED_FILE,
    OUTSIDE_DATABASE,
    OUTSIDE_FILE,
    SQLITE_STEP,
    FileChange,
)
from splitbrain.substrates.proxy.files.names import FileNames
from splitbrain.substrates.proxy.files.sqlite import SqliteTransaction
from splitbrain.substrates.proxy.protocols.signatures import shorten

_COVERAGE: Final = "/.coverage"
"""The reports of coverage.py are SQLite databases."""
_LOG_NAME: Final = re.compile(r"(?:^|[/._-])logs?(?:$|[/._-])|\.(?:out|err)$", re.IGNORECASE)
_LOG_LINE: Final = re.compile(
    rb"[^\0]*?(?:\b(?:TRACE|DEBUG|INFO|NOTICE|WARN|WARNING|ERROR)\b"
    rb"|(?:\[|level\W{1,4})(?:trace|debug|info|notice|warn|error)"
    rb'| HTTP/[\d.]+" \d{3})'
)
"""Text with a severity, or a line of an access log. A journal of events also has timestamps."""


def is_log(path: str, start: bytes) -> bool:
    """Whether a file has the name of a log, and begins like one."""
    return bool(_LOG_NAME.search(path) and _LOG_LINE.match(start))


class FileCall(NamedTuple):
    """A call, or a notice.

    Attributes:
        changes: whether a kill leaves other files after it than before it.
        ends_at_unlock: whether other processes see its effect only at the database's ``unlock``.
        errors: those that a fault can cause by itself.
    """

    protocol: str
    signature: str
    changes: bool = False
    digests: tuple[str, ...] = ()
    ends_at_unlock: bool = False
    errors: tuple[str, ...] = ()


class FileCalls:
    """The files of one program."""

    def __init__(self, names: FileNames, *, has_logs: bool = True) -> None:
        self._names = names
        self._has_logs = has_logs
        self._transactions = defaultdict[str, SqliteTransaction](SqliteTransaction)
        self._is_log: dict[str, bool] = {}

    def forget_transactions(self) -> None:
        self._transactions.clear()

    def commit_after(self, lock: FileChange) -> FileCall:
        """Record a lock, which is no call. Return the commit that may follow it."""
        errors = (BUSY, CONTENDED) if lock.is_shared else (BUSY,)
        self._transactions[lock.database].errors = errors
        signature = shorten(f"commit {self._names.mask(lock.database)}")
        return FileCall(FILE, signature, True, errors=errors)

    def call_of(self, change: FileChange) -> FileCall | None:
        """Return None for the creation of an empty file whose first write may show a log."""
        if change.is_exclusive:
            self._names.add_exclusive(change.path)
        name = self._names.mask(change.database or change.path)
        if self._has_logs:
            if change.kind == "create" and _LOG_NAME.search(change.path.rpartition("/")[2]):
                return None
            if change.kind != "create" and self._concerns_log(change):
                return FileCall(LOG_FILE, shorten(name))
        if change.is_outside:
            is_storage = change.database and _COVERAGE not in change.database
            return FileCall(OUTSIDE_DATABASE if is_storage else OUTSIDE_FILE, shorten(name))
        if change.kind == "map":
            return FileCall(MAPPED_FILE, shorten(name))
        if change.database and change.kind != "rename":
            return self._sqlite_call(change, name)
        if change.source:
            name = f"{self._names.mask(change.source)} to {name}"
        digests = digests_of(bytes.fromhex(change.excerpt)) if change.excerpt else ()
        return FileCall(FILE, shorten(f"{change.kind} {name}"), change.kind != "sync", digests)

    def _concerns_log(self, change: FileChange) -> bool:
        """A log has the name of one, its first write looks like one, and it is never synced.

        It remains a log when it is renamed.
        """
        path = change.source or change.path
        if change.database or not _LOG_NAME.search(path):
            return False
        if change.kind == "sync":
            self._is_log[path] = False
        elif change.kind == "write" and path not in self._is_log:
            self._is_log[path] = bool(_LOG_LINE.match(bytes.fromhex(change.excerpt)))
        elif change.source and self._is_log.get(path):  # a rotation
            self._is_log[change.path] = True
        return self._is_log.get(path, False)

    def _sqlite_call(self, change: FileChange, name: str) -> FileCall:
        if not self._transactions[change.database].is_committed_by(change):
            suffix = change.path.removeprefix(change.database)
            signature = shorten(f"{change.kind} {name}{suffix}")
            return FileCall(SQLITE_STEP, signature, change.kind != "sync")
        transaction = self._transactions.pop(change.database)
        exact, *inexact = digests_of(str(sorted(transaction.pages)).encode())
        digests = (exact,) * (1 + len(inexact))  # the others would ignore the numbers
        return FileCall(
            FILE, shorten(f"commit {name}"), True, digests, change.is_locked, transaction.errors
        )
