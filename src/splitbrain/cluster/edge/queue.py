"""The durable queue of an edge proxy: a table of SQLite with a row for each write.

A row has everything that its delivery needs, and a checksum, so it can be used without the other rows.
The newest row is never removed, because it has the identity of the queue and its last number.

If the file is damaged, all valid rows are read, and the file is not changed.  They are delivered under
their own identity.  Only then a new queue replaces it.

A second table has a *receipt*, a digest, for each of the latest writes that the device numbered itself.
It distinguishes a retry from a new write that reuses a number, even after the row has been removed.  A
queue from before that table gets receipts for the rows that it still has.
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


class Content(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a queue.

    Attributes:
        identity: empty if the queue is new, or has no valid row.
        last: the number of its newest write.
        writes: the writes in order.
        damage: what is wrong with the file; empty if it is not damaged.
    """

    identity: str = ""
    last: int = 0
    writes: tuple[Write, ...] = ()
    damage: str = ""


class Queue:
    """The queue in a file, which is locked against other processes.

    Args:
        path: the file; ``:memory:`` for none.

    Raises:
        HostError: another process uses the file, or the host does not permit access.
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
            self._database = sqlite3.connect(self._path, isolation_level=None, timeout=0.0)
            for statement in (
                "PRAGMA locking_mode = EXCLUSIVE",
                "PRAGMA journal_mode = TRUNCATE",  # a damaged WAL loses writes silently
                "PRAGMA synchronous = FULL",
                _CREATE,
                "BEGIN IMMEDIATE",  # locks the file for good
                "COMMIT",
            ):
                self._database.execute(statement)
            [(state,)] = self._database.execute("PRAGMA quick_check(1)")
            self._damage = "" if state == "ok" else " ".join(state.split())
        except sqlite3.DatabaseError as error:
            if self._is_host_error(error):
                is_busy = error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY
                raise HostError(
                    f"{self._path}: {'another proxy uses it' if is_busy else error}; choose another "
                    "--dir"
                ) from error
            self._damage = str(error)

    def _is_host_error(self, error: sqlite3.DatabaseError) -> bool:
        """Whether the host causes the error, and not the file's content."""
        code = error.sqlite_errorcode & 0xFF
        if code == sqlite3.SQLITE_READONLY:  # a damaged header can cause it, too
            return not all(os.access(path, os.W_OK) for path in (self._path, self._parent))
        return code in _HOST_ERRORS

    def read(self) -> Content:
        """All valid rows; they are read from both ends if a part in the middle cannot be read."""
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
            damage = f"{len(rows) - len(valid_rows)} of {len(rows)} rows have a wrong checksum"
        writes = tuple(
            Write(number, action, key_text(key) if isinstance(key, bytes) else key, value)
            for number, _, action, key, value, _ in valid_rows
            if action != _BEGIN
        )
        try:
            self._read_receipts(writes)
        except (sqlite3.DatabaseError, UnicodeError) as error:
            damage = damage or str(error)
        # A write without a valid row may be lost, so its retry must not be acknowledged.
        if damage:
            numbers = {write.number for write in writes}
            self._receipts = {n: digest for n, digest in self._receipts.items() if n in numbers}
        return Content(
            identity=valid_rows[-1][1] if valid_rows else "",
            last=valid_rows[-1][0] if valid_rows else 0,
            writes=writes,
            damage=damage,
        )

    def _read_receipts(self, writes: Sequence[Write]) -> None:
        """Load the receipts; without a readable table, they are derived from ``writes``."""
        self._receipts = {write.number: _digest(write) for write in writes[-RECEIPTS_MAX:]}
        query = "SELECT 1 FROM sqlite_master WHERE name = 'receipts'"
        self._has_receipts_table = bool(self._database.execute(query).fetchall())
        if self._has_receipts_table:
            query = "SELECT number, digest FROM receipts ORDER BY number"
            self._receipts = dict(self._database.execute(query))

    def has_receipt(self, write: Write) -> bool:
        """Whether the device has already sent exactly this write, with this number."""
        return self._receipts.get(write.number) == _digest(write)

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        """A transaction that also stores the receipts if the file has no table for them yet.

        The table is not created when the file is opened, because a queue must open on a full disk.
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

    def begin(self, identity: str, last_number: int, writes: Sequence[Write] = ()) -> None:
        """Replace the content by these writes and a new identity; later numbers exceed ``last_number``.

        Raises:
            HostError: the host does not permit it.
        """
        rows = [_row(identity, last_number, _BEGIN, "", b"")]
        rows += [_row(identity, w.number, w.action, w.key, w.value) for w in writes]
        try:
            with self._transaction():
                self._database.execute("DELETE FROM writes")
                self._insert(rows)
        except sqlite3.Error as error:
            raise HostError(
                f"{self._path}: {error}; make room, or choose another --dir"
            ) from error

    def add(self, identity: str, write: Write, *, with_receipt: bool = False) -> None:
        """Write it to disk; ``with_receipt`` is for a write that the device numbered.

        Raises:
            Definite: ``queue-full`` or ``queue-failed``; the write is not in the queue.
        """
        row = _row(identity, write.number, write.action, write.key, write.value)
        receipts = {write.number: _digest(write)} if with_receipt else {}
        is_at_limit = with_receipt and len(self._receipts) >= RECEIPTS_MAX
        oldest = next(iter(self._receipts)) if is_at_limit else None
        try:
            with self._transaction():
                self._insert([row])
                self._insert_receipts(receipts.items())
                if oldest is not None:
                    self._database.execute("DELETE FROM receipts WHERE number = ?", (oldest,))
        except sqlite3.Error as error:
            is_full = "full" in str(error)
            raise Definite("queue-full" if is_full else "queue-failed", str(error)) from error
        if oldest is not None:
            del self._receipts[oldest]
        self._receipts |= receipts

    def _insert(self, rows: Iterable[tuple[Any, ...]]) -> None:
        self._database.executemany("INSERT INTO writes VALUES (?, ?, ?, ?, ?, ?)", rows)

    def forget(self, number: int) -> None:
        """Remove the writes up to this number, except the newest one.

        If the disk fails, they are removed later; delivering them again has no effect.
        """
        with contextlib.suppress(sqlite3.Error):
            self._database.execute(
                "DELETE FROM writes WHERE number <= ? AND number < (SELECT MAX(number) FROM writes)",
                (number,),
            )

    def set_aside(self) -> str:
        """Rename a damaged file, open a new one, and return the new path of the old one."""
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
