"""Inodes, directory entries, and the changes of both that wait in the journal."""

from __future__ import annotations

import stat
import time
from typing import Literal, NamedTuple

from splitbrain.substrates.lossy_disk.content import Content


class Inode:
    """A file, directory, symbolic link, socket or pipe.

    Attributes:
        number: its inode number.
        mode: its type and permissions.
        link_count: the number of its directory entries, as programs see it.
        open_count: how often it is open.
        entries: the inodes in a directory, by name.
        target: what a symbolic link refers to.
        real_entries: its directory entries on the real disk.
        is_rewritten: whether it was truncated to nothing since it was last closed.
        fsync_needs: the number of the last journal change that ``fsync`` must save.
        fdatasync_needs: the number of the last journal change that ``fdatasync`` must save.
        growth_needs: the number of the last journal change before its last append.
    """

    __slots__ = (
        "accessed_ns", "changed_ns", "content", "entries", "fd", "fdatasync_needs", "fsync_needs",
        "gid", "growth_needs", "is_rewritten", "link_count", "mode", "modified_ns", "number",
        "open_count", "real_entries", "target", "uid",
    )  # fmt: skip

    def __init__(self, number: int, mode: int, uid: int, gid: int, *, size: int = 0) -> None:
        self.number = number
        self.mode = mode
        self.uid = uid
        self.gid = gid
        self.link_count = 1
        self.open_count = 0
        self.accessed_ns = self.modified_ns = self.changed_ns = time.time_ns()
        self.content = Content(size)
        self.entries: dict[str, Inode] = {}
        self.target = ""
        self.real_entries: list[DirEntry] = []
        self.fd: int | None = None  # of the real file, while that is in use
        self.is_rewritten = False
        self.fsync_needs = self.fdatasync_needs = self.growth_needs = 0

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)


class DirEntry(NamedTuple):
    directory: Inode
    name: str


ChangeKind = Literal["create", "link", "unlink", "rename", "attributes", "cut"]


class Change(NamedTuple):
    """A change that is not on the real disk yet.

    Attributes:
        number: its position in the order of all changes.
        time_ns: when it was made.
        inode: what is created, linked, renamed, removed, cut, or gets other permissions or times.
        entry: the directory entry that appears, or for ``unlink`` disappears.
        source: its former entry, if it is renamed.
        replaced: what ``entry`` referred to before, if it is renamed.
    """

    number: int
    time_ns: int
    kind: ChangeKind
    inode: Inode
    entry: DirEntry | None = None
    source: DirEntry | None = None
    replaced: Inode | None = None
