"""An edge proxy's durable queue: a SQLite table with one row per write.

Each row has a checksum and everything needed to deliver it, so it remains usable if other rows are
lost. The newest row is never removed, because it records the queue's identity and last number.

The column ``identity`` holds a write's origin, as ``QUEUE/PROCESS``. Earlier releases stored only
``QUEUE``, and the cluster counts their writes under that name, so those rows need no conversion.

If the file is damaged, the proxy reads all valid rows without modifying the file, and delivers them.
It replaces the file with a new queue only after that.

A second table stores a *receipt* (a digest) for each recent write that the device numbered itself.
The receipt distinguishes a retry from a new write that reuses a number, even after the write's row
has been removed. When an older queue file has no such table, receipts are derived from its
remaining rows.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import sqlite3
import zlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, get_args

import msgspec

from splitbrain.cluster.edge.core import Action, Write, key_bytes, key_text
from splitbrain.errors import Definite, HostError

RECEIPTS_MAX: Final = 10_000

_BEGIN: Final = "begin"
_HOST_ERRORS: Final = frozenset(
    {
        sqlite3.SQLITE_BUSY,
        sqlite3.SQLITE_CANTOPEN,
        sqlite3.SQLITE_FULL,
        sqlite3.SQLITE_IOERR,
        sqlite3.SQLITE_NOMEM,
        sqlite3.SQLITE_PERM,
    }
)
_CREATE: Final = """
    CREATE TABLE IF NOT EXISTS writes (
        number INTEGER PRIMARY KEY, identity TEXT, action TEXT, key TEXT, value BLOB, checksum INTEGER
    )
"""
_CREATE_RECEIPTS: Final = (
    "CREATE TABLE IF NOT EXISTS receipts (number INTEGER PRIMARY KEY, digest BLOB)"
)
_SELECT: Final = (
    "SELECT number, identity, action, key, value, checksum FROM writes ORDER BY number"
)


def origin_of(identity: str, process_name: str) -> str:
    """Return the origin of the writes that one process adds to a queue."""
    return f"{identity}/{process_name}"


class Content(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of a queue.

    Attributes:
        identity: the queue's identity, or empty if the queue is new or has no valid rows.
        last: the number of the newest write.
        writes: the writes, in order.
        damage: describes any corruption in the file, or is empty.
    """

    identity: str = ""
    last: int = 0
    writes: tuple[Write, ...] = ()
    damage: str = ""


class Queue:
    """A queue stored in a file, which is locked against other processes.

    Args:
        path: the file, or ``:memory:`` for an in-memory queue.

    Raises:
        HostError: the file is in use by another process, or cannot be accessed.
    """

    def __init__(self, path: str | Path) -> None:
        self._path = str(path)
        self._parent = Path(path).parent
        self._receipts: dict[int, bytes] = {}
        """Digests by number, in ascending order."""
        self._open()

    def _open(self) -> None:
        self._damage = ""
        self._has_receipts_table = False
        try:
            self._database = sqlite3.connect(
                self._path,
                isolation_level=None,
                timeout=0.0,
                check_same_thread=False,  # a finalizer may close the queue in any thread
            )
            for statement in (
                "PRAGMA locking_mode = EXCLUSIVE",
                "PRAGMA journal_mode = TRUNCATE",  # a damaged WAL loses writes silently
                "PRAGMA synchronous = FULL",
                _CREATE,
                "BEGIN IMMEDIATE",  # holds the file lock until the queue is closed
                "COMMIT",
            ):
                self._database.execute(statement)
            [(state,)] = self._database.execute("PRAGMA quick_check(1)")
            self._damage = "" if state == "ok" else " ".join(state.split())
        except sqlite3.DatabaseError as error:
            if self._is_host_error(error):
                if hasattr(self, "_database"):
                    self.close()
                is_busy = error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY
                raise HostError(
                    f"cannot open the queue {self._path}: "
                    f"{'another proxy is using it' if is_busy else error}. Choose another "
                    "directory with --dir"
                ) from error
            self._damage = str(error)

    def _is_host_error(self, error: sqlite3.DatabaseError) -> bool:
        """Return whether the error comes from the host rather than from the file's contents."""
        code = error.sqlite_errorcode & 0xFF
        if code == sqlite3.SQLITE_READONLY:  # a damaged header also causes this error
            return not all(os.access(path, os.W_OK) for path in (self._path, self._parent))
        return code in _HOST_ERRORS

    def read(self) -> Content:
        """Read all valid rows. If the middle of the table is unreadable, read from both ends."""
        rows: dict[int, Sequence[Any]] = {}
        damage = self._damage
        for order in ("", " DESC"):
            try:
                for row in self._database.execute(f"{_SELECT}{order}"):
                    rows[row[0]] = row
                break
            except (sqlite3.DatabaseError, UnicodeError) as error:
                damage = str(error)
        valid_rows = [rows[number] for number in sorted(rows) if _is_valid(rows[number])]
        if len(valid_rows) < len(rows):
            damage = (
                f"{len(rows) - len(valid_rows)} of {len(rows)} rows have an invalid checksum"
            )
        writes = tuple(
            Write(
                number, action, key_text(key) if isinstance(key, bytes) else key, value, origin
            )
            for number, origin, action, key, value, _ in valid_rows
            if action != _BEGIN
        )
        try:
            self._read_receipts(writes)
        except (sqlite3.DatabaseError, UnicodeError) as error:
            damage = damage or str(error)
        # A write without a valid row may be lost, so a retry of it must not be acknowledged.
        if damage:
            numbers = {write.number for write in writes}
            self._receipts = {n: digest for n, digest in self._receipts.items() if n in numbers}
        return Content(
            identity=valid_rows[-1][1].partition("/")[0] if valid_rows else "",
            last=valid_rows[-1][0] if valid_rows else 0,
            writes=writes,
            damage=damage,
        )

    def _read_receipts(self, writes: Sequence[Write]) -> None:
        """Load the receipts, or derive them from ``writes`` if there is no readable table."""
        self._receipts = {write.number: _digest(write) for write in writes[-RECEIPTS_MAX:]}
        query = "SELECT 1 FROM sqlite_master WHERE name = 'receipts'"
        self._has_receipts_table = bool(self._database.execute(query).fetchall())
        if self._has_receipts_table:
            query = "SELECT number, digest FROM receipts ORDER BY number"
            self._receipts = dict(self._database.execute(query))

    def has_receipt(self, write: Write) -> bool:
        """Return whether the device has already sent this exact write with this number."""
        return self._receipts.get(write.number) == _digest(write)

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        """Run a transaction, first creating and filling the receipts table if it is missing.

        The table is not created when the file is opened, because opening a queue must work on a
        full disk.
        """
        with self._database:
            self._database.execute("BEGIN")
            if not self._has_receipts_table:
                self._database.execute(_CREATE_RECEIPTS)
                self._insert_receipts(self._receipts.items())
            yield
        self._has_receipts_table = True

    def _insert_receipts(self, receipts: Iterable[tuple[int, bytes]]) -> None:
        self._database.executemany("INSERT OR REPLACE INTO receipts VALUES (?, ?)", receipts)

    def begin(self, identity: str, last_number: int) -> None:
        """Empty the queue and give it a new identity. Its numbers continue after ``last_number``.

        Raises:
            HostError: the file cannot be written.
        """
        try:
            with self._transaction():
                self._database.execute("DELETE FROM writes")
                self._insert(_row(identity, last_number, _BEGIN, "", b""))
        except sqlite3.Error as error:
            advice = "Choose another directory with --dir"
            if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL:
                advice = "Free some disk space, or choose another directory with --dir"
            raise HostError(
                f"cannot write to the queue {self._path}: {error}. {advice}"
            ) from error

    def add(self, write: Write, *, with_receipt: bool = False) -> None:
        """Append a write durably. Set ``with_receipt`` if the device chose its number.

        Raises:
            Definite: ``queue-full`` or ``queue-failed``. The write was not queued.
        """
        row = _row(write.origin, write.number, write.action, write.key, write.value)
        receipts = {write.number: _digest(write)} if with_receipt else {}
        is_at_limit = with_receipt and len(self._receipts) >= RECEIPTS_MAX
        oldest = next(iter(self._receipts)) if is_at_limit else None
        try:
            with self._transaction():
                self._insert(row)
                self._insert_receipts(receipts.items())
                if oldest is not None:
                    self._database.execute("DELETE FROM receipts WHERE number = ?", (oldest,))
        except sqlite3.Error as error:
            is_full = "full" in str(error)
            raise Definite("queue-full" if is_full else "queue-failed", str(error)) from error
        if oldest is not None:
            del self._receipts[oldest]
        self._receipts |= receipts

    def _insert(self, row: tuple[Any, ...]) -> None:
        self._database.execute("INSERT INTO writes VALUES (?, ?, ?, ?, ?, ?)", row)

    def forget(self, number: int) -> None:
        """Remove the writes up to this number, except for the newest write in the queue.

        Disk errors are ignored. The writes are removed by a later call, and delivering them again
        has no effect.
        """
        with contextlib.suppress(sqlite3.Error):
            self._database.execute(
                "DELETE FROM writes WHERE number <= ? AND number < (SELECT MAX(number) FROM writes)",
                (number,),
            )

    def set_aside(self) -> str:
        """Rename the damaged file, open a new one, and return the damaged file's new path."""
        self._database.close()
        path = Path(self._path)
        number = 1
        while (damaged_path := path.with_name(f"{path.name}.damaged-{number}")).exists():
            number += 1
        path.rename(damaged_path)
        # SQLite would apply the old journal to the new file.
        Path(f"{path}-journal").unlink(missing_ok=True)
        self._open()
        return str(damaged_path)

    def close(self) -> None:
        self._database.close()


def _row(identity: str, number: int, action: str, key: str, value: bytes) -> tuple[Any, ...]:
    stored_key: str | bytes = key
    try:
        key.encode()
    except UnicodeEncodeError:  # SQLite's text is UTF-8, so such a key is stored as a BLOB
        stored_key = key_bytes(key)
    fields = (number, identity, action, stored_key, value)
    return *fields, _checksum(*fields)


def _digest(write: Write) -> bytes:
    fields = (write.number, write.action, key_bytes(write.key), write.value)
    return hashlib.blake2b(msgspec.msgpack.encode(fields), digest_size=16).digest()


def _checksum(*fields: Any) -> int:
    return zlib.crc32(msgspec.msgpack.encode(fields))


def _is_valid(row: Sequence[Any]) -> bool:
    *fields, checksum = row
    return fields[2] in (*get_args(Action), _BEGIN) and _checksum(*fields) == checksum
