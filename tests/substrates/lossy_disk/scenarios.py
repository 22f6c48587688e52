"""Common ways to update a file ``f``, and its expected contents after a power loss with any seed."""

from __future__ import annotations

import os

from tests.substrates.lossy_disk.posix_oracle import Call


def put(path: str, data: bytes, *then: str, flags: int = os.O_TRUNC, at: int = 0) -> list[Call]:
    """Open a file, write to it, apply the calls in ``then``, and close it."""
    calls = [(name, "put") for name in (*then, "close")]
    return [("open", "put", path, flags), ("write", "put", at, data), *calls]


def call_on(path: str, name: str, *arguments: object, flags: int = 0) -> list[Call]:
    return [("open", "one", path, flags), (name, "one", *arguments), ("close", "one")]


SYNC_DIRECTORY: Call = ("sync_directory", ".")
RENAME: Call = ("rename", "t", "f")
HOLD_OPEN: Call = ("open", "held", "f")
OLD = [*put("f", b"old", "fsync"), *put("other", b"1234", "fsync"), SYNC_DIRECTORY]
SYNCED_RENAME = [*OLD, *put("t", b"new", "fsync"), RENAME]
FAR = 1 << 22  # beyond the largest folio of the page cache

SCENARIOS: dict[str, tuple[list[Call], bytes | None]] = {
    # The file is not synced.
    "rewrite and close": ([*OLD, *put("f", b"new")], b"old"),
    "rewrite, close, sync the directory": ([*OLD, *put("f", b"new"), SYNC_DIRECTORY], b""),
    "truncate and append until the kill": (
        [*OLD, HOLD_OPEN, ("truncate", "held", 0), ("write", "held", 0, b"new")],
        b"old",
    ),
    "overwrite": ([*OLD, *put("f", b"new", flags=0)], b"old"),
    "append": ([*OLD, *put("f", b"+", flags=0, at=3)], b"old"),
    "shorten": ([*OLD, *call_on("f", "truncate", 1)], b"old"),
    "write to a mapping": ([*OLD, *call_on("f", "write_mapped", 0, b"new")], b"old"),
    "write to a mapping of an O_SYNC file": (
        [*OLD, *call_on("f", "write_mapped", 0, b"new", flags=os.O_SYNC)],
        b"old",
    ),
    "overwrite, then write elsewhere with O_DSYNC": (
        [
            *put("f", b"old".ljust(FAR), "fsync"),
            *put("f", b"new", flags=0),
            *put("f", b"+", flags=os.O_DSYNC, at=FAR),
        ],
        b"old".ljust(FAR) + b"+",
    ),
    "create, sync the directory": ([*put("f", b"new"), SYNC_DIRECTORY], b""),
    "punch a hole, sync the directory": (
        [*put("f", b"x" * 4097, "fsync"), *call_on("f", "punch", 0, 4096), SYNC_DIRECTORY],
        bytes(4096) + b"x",
    ),
    "rename an unsynced file": ([*OLD, *put("t", b"new"), RENAME], b"old"),
    "rename an unsynced file, sync the directory": (
        [*OLD, *put("t", b"new"), RENAME, SYNC_DIRECTORY],
        b"",
    ),
    "remove, rename an unsynced file, sync the directory": (
        [*OLD, *put("t", b"new"), ("remove", "f"), RENAME, SYNC_DIRECTORY],
        b"",
    ),
    # The directory is not synced.
    "rename": (SYNCED_RENAME, b"old"),
    "rename, fdatasync the file": ([*SYNCED_RENAME, *call_on("f", "fdatasync")], b"old"),
    "rename, fsync an unchanged file": ([*SYNCED_RENAME, *call_on("other", "fsync")], b"old"),
    "rename, fdatasync an overwrite": (
        [*SYNCED_RENAME, *put("other", b"x", "fdatasync", flags=0)],
        b"old",
    ),
    "rename, overwrite with O_DSYNC": (
        [*SYNCED_RENAME, *put("other", b"x", flags=os.O_DSYNC)],
        b"old",
    ),
    "rename, append and truncate back, fdatasync": (
        [
            *SYNCED_RENAME,
            *put("other", b"x", flags=0, at=4),
            *call_on("other", "truncate", 4),
            *call_on("other", "fdatasync"),
        ],
        b"old",
    ),
    "rename, rewrite another file": ([*SYNCED_RENAME, *put("other", b"x")], b"old"),
    "rename, replace another file": (
        [*SYNCED_RENAME, *put("u", b"x"), ("rename", "u", "other")],
        b"old",
    ),
    "rename over an open file, fsync the old file": (
        [*OLD, HOLD_OPEN, *put("t", b"new", "fsync"), RENAME, ("fsync", "held")],
        b"old",
    ),
    "remove": ([*OLD, ("remove", "f")], b"old"),
    "link": ([*put("t", b"new", "fsync"), ("link", "t", "f")], None),
    # Correctly synced changes, which must survive.
    "create and fsync": (put("f", b"new", "fsync"), b"new"),
    "create with O_DSYNC": (put("f", b"new", flags=os.O_DSYNC), b"new"),
    "rewrite with O_DSYNC": ([*OLD, *put("f", b"n", flags=os.O_DSYNC | os.O_TRUNC)], b"n"),
    "append, write with O_DSYNC, fdatasync": (
        [
            *put("f", b"x" * 9000),
            *put("f", b"y", "fdatasync", flags=os.O_DSYNC),
        ],
        b"y" + b"x" * 8999,
    ),
    "shorten and fdatasync": (
        [*OLD, *call_on("f", "truncate", 1), *call_on("f", "fdatasync")],
        b"o",
    ),
    "write to a mapping and msync": (
        [*OLD, *call_on("f", "write_mapped", 0, b"new"), *call_on("f", "msync")],
        b"new",
    ),
    "rename, sync the directory": ([*SYNCED_RENAME, SYNC_DIRECTORY], b"new"),
    "rename, fsync the file": ([*SYNCED_RENAME, *call_on("f", "fsync")], b"new"),
    "rename, fdatasync an append": (
        [*SYNCED_RENAME, *put("other", b"x", "fdatasync", flags=0, at=4)],
        b"new",
    ),
    "fdatasync a removed file": (
        [*OLD, HOLD_OPEN, ("remove", "f"), ("write", "held", 0, b"new"), ("fdatasync", "held")],
        b"new",
    ),
}

TIMED_SCENARIOS: dict[str, tuple[list[Call], bytes | None]] = {
    "create, wait for the journal": ([*put("f", b"new"), ("wait", 7)], b""),
    "rewrite, wait, rewrite": (
        [*OLD, *put("f", b"new"), ("wait", 7), *put("f", b"3rd")],
        b"new",
    ),
    "rename an unsynced file, wait": ([*OLD, *put("t", b"new"), RENAME, ("wait", 7)], b"new"),
    "rename an unsynced file over an open one, wait": (
        [*OLD, HOLD_OPEN, *put("t", b"new"), RENAME, ("wait", 7)],
        b"new",
    ),
    "remove an open file, rename an unsynced file, wait": (
        [*OLD, HOLD_OPEN, *put("t", b"new"), ("remove", "f"), RENAME, ("wait", 7)],
        b"",
    ),
    "rename an unsynced, preallocated file, wait": (
        [
            *OLD,
            *call_on("t", "allocate", 0, 3),
            *put("t", b"new", flags=0),
            RENAME,
            ("wait", 7),
        ],
        bytes(3),
    ),
    "replace an old, unsynced file": (
        [*put("f", b"old"), ("wait", 42), *put("t", b"new", "fsync"), RENAME],
        b"old",
    ),
    "remove an old, unsynced file": (
        [*put("f", b"old"), ("wait", 42), ("remove", "f")],
        b"old",
    ),
}
