"""The file tree as programs see it, layered over the backing directory of durable data.

Each file holds its own unsynced data (:mod:`~splitbrain.substrates.lossy_disk.inode`). All other
changes wait in a :mod:`~splitbrain.substrates.lossy_disk.journal`, which implements the rules for
what survives a power loss.

    >>> import tempfile
    >>> from pathlib import Path
    >>> backing = tempfile.TemporaryDirectory()
    >>> disk = LossyDisk(backing.name)
    >>> log = disk.create("/log", stat.S_IFREG | 0o644)
    >>> disk.write(log, b"begin", 0)
    >>> disk.sync(log)
    >>> disk.write(log, b" commit", 5)
    >>> disk.read(log, 100, 0), Path(backing.name, "log").read_bytes()
    (b'begin commit', b'begin')
    >>> disk.sync_all()
    >>> backing.cleanup()
"""

from __future__ import annotations

import errno
import os
import stat
import threading
import time
from collections.abc import Callable, Collection

import msgspec

from splitbrain.env.random import Random
from splitbrain.substrates.lossy_disk.inode import PAGE, DirEntry, Inode
from splitbrain.substrates.lossy_disk.journal import Backing, Journal

_NAME_MAX = 255


class Lost(msgspec.Struct, frozen=True, kw_only=True):
    """What a power loss discarded.

    Attributes:
        files: the paths of the files and directories that had unsynced changes.
        bytes: the number of unsynced bytes that had been written to them.
        torn: the files in which some unsynced data survived, by their paths after the power loss.
    """

    files: tuple[str, ...] = ()
    bytes: int = 0
    torn: tuple[str, ...] = ()


class LossyDisk:
    """The files under ``backing``, together with their unsynced changes.

    Paths begin with ``/``. Methods raise the same OSError as the corresponding system call. They
    are not thread-safe. ``now_ns`` is a monotonic clock.
    """

    def __init__(self, backing: str, now_ns: Callable[[], int] = time.monotonic_ns) -> None:
        self.backing = backing
        self._clock = now_ns
        self._stopped_ns: int | None = None
        self._load()

    def disable_writeback(self) -> None:
        """From now on, only a sync makes a change durable, and a power loss tears no file."""
        self._stopped_ns = self._clock()

    def _now_ns(self) -> int:
        return self._clock() if self._stopped_ns is None else self._stopped_ns

    def _load(self) -> None:
        self._last_number = 1
        self._inodes: set[Inode] = set()
        self.root = self._load_inode(os.lstat(self.backing))
        self._real = Backing(self.backing, self.root)
        self._journal = Journal(self._real, self._now_ns)
        hard_linked: dict[tuple[int, int], Inode] = {}
        directories = [(self.root, self.backing)]
        while directories:
            directory, path = directories.pop()
            with os.scandir(path) as entries:
                for entry in sorted(entries, key=lambda child: child.name):
                    status = entry.stat(follow_symlinks=False)
                    inode = hard_linked.get((status.st_dev, status.st_ino))
                    if inode is None:
                        inode = self._load_inode(status)
                        if entry.is_symlink():
                            inode.target = os.readlink(entry.path)
                        elif inode.is_directory:
                            directories.append((inode, entry.path))
                            directory.link_count += 1
                        elif status.st_nlink > 1:
                            hard_linked[status.st_dev, status.st_ino] = inode
                    else:
                        inode.link_count += 1
                    directory.entries[entry.name] = inode
                    inode.real_entries.append(DirEntry(directory, entry.name))

    def _load_inode(self, status: os.stat_result) -> Inode:
        size = status.st_size if stat.S_ISREG(status.st_mode) else 0
        inode = self._new_inode(status.st_mode, status.st_uid, status.st_gid, size)
        inode.accessed_ns, inode.modified_ns = status.st_atime_ns, status.st_mtime_ns
        inode.changed_ns = status.st_ctime_ns
        return inode

    def _new_inode(self, mode: int, uid: int, gid: int, size: int = 0) -> Inode:
        inode = Inode(self._last_number, mode, uid, gid, size=size)
        if inode.is_directory:
            inode.link_count = 2
        self._last_number += 1
        self._inodes.add(inode)
        return inode

    # --- file system operations ---

    def inode(self, path: str) -> Inode:
        """Return the inode at ``path``, without following symbolic links."""
        inode = self.root
        for name in path.split("/"):
            if name:
                if not inode.is_directory:
                    raise _error(errno.ENOTDIR, path)
                _check_length(name)
                try:
                    inode = inode.entries[name]
                except KeyError:
                    raise _error(errno.ENOENT, path) from None
        return inode

    def create(
        self, path: str, mode: int, *, uid: int = -1, gid: int = -1, target: str = ""
    ) -> Inode:
        """Create a file, directory, symbolic link, socket or pipe, according to ``mode``."""
        self._journal.advance()
        entry = self._new_entry_at(path)
        if entry.directory.mode & stat.S_ISGID:
            gid = entry.directory.gid
            if stat.S_ISDIR(mode):
                mode |= stat.S_ISGID
        inode = self._new_inode(
            mode, os.getuid() if uid == -1 else uid, os.getgid() if gid == -1 else gid
        )
        inode.target = target
        self._add_entry(inode, entry)
        if inode.is_directory:
            entry.directory.link_count += 1
        self._journal.log("create", inode, entry)
        return inode

    def link(self, source: str, path: str) -> None:
        self._journal.advance()
        inode = self.inode(source)
        if inode.is_directory:
            raise _error(errno.EPERM, source)
        entry = self._new_entry_at(path)
        self._add_entry(inode, entry)
        inode.link_count += 1
        self._journal.log("link", inode, entry)

    def unlink(self, path: str) -> None:
        """Remove the directory entry of a file, or of an empty directory."""
        self._journal.advance()
        inode, entry = self.inode(path), self._entry_at(path)
        if inode.entries:
            raise _error(errno.ENOTEMPTY, path)
        del entry.directory.entries[entry.name]
        _touch(entry.directory)
        self._drop_link(inode, entry.directory)
        self._journal.log("unlink", inode, entry)
        self._release(inode)

    def rename(self, old: str, new: str, *, includes_unlink: bool = False) -> None:
        """Rename a file or directory.

        ``includes_unlink`` means that the previous operation removed ``new`` as part of this
        rename, so the two are merged into one atomic change. libfuse renames over an open file in
        this way.
        """
        self._journal.advance()
        inode, source, entry = self.inode(old), self._entry_at(old), self._entry_at(new)
        overwritten = entry.directory.entries.get(entry.name)
        if overwritten is inode:
            return
        if inode.is_directory and f"{new}/".startswith(f"{old}/"):
            raise _error(errno.EINVAL, new)
        if overwritten is not None:
            if overwritten.is_directory != inode.is_directory:
                raise _error(errno.EISDIR if overwritten.is_directory else errno.ENOTDIR, new)
            if overwritten.entries:
                raise _error(errno.ENOTEMPTY, new)
            self._drop_link(overwritten, entry.directory)
        replaced = overwritten or (
            self._journal.cancel_unlink(entry) if includes_unlink else None
        )
        if replaced is not None:
            self._journal.allocate_blocks(inode)
        del source.directory.entries[source.name]
        self._add_entry(inode, entry)
        _touch(source.directory)
        if inode.is_directory:
            source.directory.link_count -= 1
            entry.directory.link_count += 1
        self._journal.log("rename", inode, entry, source, replaced)
        if overwritten is not None:
            self._release(overwritten)

    def set_attributes(
        self,
        inode: Inode,
        *,
        mode: int | None = None,
        uid: int = -1,
        gid: int = -1,
        times_ns: tuple[int, int] | None = None,
    ) -> None:
        """Change the permissions, owner, group, or access and modification times."""
        self._journal.advance()
        if mode is not None:
            inode.mode = stat.S_IFMT(inode.mode) | stat.S_IMODE(mode)
        inode.uid = inode.uid if uid == -1 else uid
        inode.gid = inode.gid if gid == -1 else gid
        inode.changed_ns = time.time_ns()
        if times_ns is not None:
            inode.accessed_ns, inode.modified_ns = times_ns
        self._journal.log("attributes", inode)

    def open(self, inode: Inode) -> None:
        inode.open_count += 1

    def close(self, inode: Inode) -> None:
        self._journal.advance()
        inode.open_count -= 1
        if inode.is_rewritten:
            inode.is_rewritten = False
            self._journal.allocate_blocks(inode)
        self._release(inode)

    def read(self, inode: Inode, size: int, offset: int) -> bytes:
        return inode.content.read(self._real.fd(inode), size, offset)

    def write(self, inode: Inode, data: bytes, offset: int) -> None:
        self._begin_change(inode)
        self._journal.log_write(inode, is_append=offset + len(data) > inode.content.size)
        inode.content.write(self._real.fd(inode), data, offset)

    def truncate(self, inode: Inode, size: int) -> None:
        self._begin_change(inode)
        if size != inode.content.size:
            inode.is_rewritten = inode.is_rewritten or not size
            if inode.content.truncate(size):
                self._journal.log("cut", inode)

    def zero_range(self, inode: Inode, offset: int, length: int) -> None:
        """Fill a range of a file with zeros, without changing the file's length.

        As on ext4, whole pages become a hole, which is a journaled change. Partial pages are
        overwritten with zeros.
        """
        end = min(offset + length, inode.content.size)
        hole_start = min(end, -(-offset // PAGE) * PAGE)
        hole_end = max(hole_start, end // PAGE * PAGE)
        for start, stop in ((offset, hole_start), (hole_end, end)):
            if start < stop:
                self.write(inode, bytes(stop - start), start)
        if hole_start < hole_end:
            self._begin_change(inode)
            inode.content.punch_hole(hole_start, hole_end)
            self._journal.log("cut", inode)

    def _begin_change(self, inode: Inode) -> None:
        self._journal.advance()
        inode.modified_ns = inode.changed_ns = time.time_ns()

    # --- durability ---

    def sync(self, inode: Inode, *, data_only: bool = False, span: range | None = None) -> None:
        """Perform an ``fsync``, or an ``fdatasync`` if ``data_only`` is true.

        ``span`` limits the sync to a range of bytes, as ``O_SYNC``, ``O_DSYNC`` and ``msync`` do.
        """
        self._journal.sync(inode, data_only=data_only, span=span)

    def begin_sync(self, inode: Inode, *, data_only: bool = False) -> Callable[[], None]:
        """Start a sync during which the disk can change. Return the function that completes it."""
        return self._journal.begin_sync(inode, data_only=data_only)

    def sync_all(self) -> None:
        self.sync(self.root)
        for inode in self._inodes:
            inode.content.mark_dirty()
            self.sync(inode)

    def lose_power(self, seed: int) -> Lost:
        """Revert to the contents of the backing directory. All files must be closed.

        Each file with unsynced data has a 50% chance of losing all of it. Otherwise some of the
        data may survive (see :meth:`~splitbrain.substrates.lossy_disk.inode.Content.tear`).
        """
        self._journal.advance()
        paths = self.paths()
        lost = self._journal.changed_names(paths)
        written, torn = 0, []
        random = Random(seed)
        for inode, path in sorted(paths.items(), key=lambda entry: entry[1]):
            if inode.content.is_dirty:
                lost.add(path)
                written += inode.content.unsynced_bytes
                stream = random.stream("power", path)
                may_tear = self._stopped_ns is None and stream.random() < 0.5
                file = self._real.fd(inode) if may_tear else None
                if file is not None and inode.content.tear(file, stream):
                    torn.append(self._real.path(inode.real_entries[0])[len(self.backing) :])
                self._real.release(inode)
        for inode in self._inodes:
            if inode.fd is not None:
                os.close(inode.fd)
        self._load()
        return Lost(files=tuple(sorted(lost)), bytes=written, torn=tuple(sorted(torn)))

    # --- the tree ---

    def _entry_at(self, path: str) -> DirEntry:
        parent, _, name = path.rpartition("/")
        directory = self.inode(parent)
        if not directory.is_directory:
            raise _error(errno.ENOTDIR, path)
        _check_length(name)
        return DirEntry(directory, name)

    def _new_entry_at(self, path: str) -> DirEntry:
        entry = self._entry_at(path)
        if not entry.name or entry.name in entry.directory.entries:
            raise _error(errno.EEXIST, path)
        return entry

    def _add_entry(self, inode: Inode, entry: DirEntry) -> None:
        entry.directory.entries[entry.name] = inode
        _touch(entry.directory)

    def _drop_link(self, inode: Inode, directory: Inode) -> None:
        inode.link_count -= 1
        inode.changed_ns = time.time_ns()
        if inode.is_directory:
            inode.link_count = 0
            directory.link_count -= 1

    def _release(self, inode: Inode) -> None:
        """Close the backing file if it is unused, and drop the contents if it was also deleted."""
        self._real.release(inode)
        if not inode.open_count and not inode.link_count:
            self._journal.evict(inode)
            self._inodes.discard(inode)

    def paths(self) -> dict[Inode, str]:
        """Return one path for each inode that programs can reach."""
        paths = {self.root: "/"}
        directories = [self.root]
        while directories:
            directory = directories.pop()
            for name, inode in directory.entries.items():
                paths.setdefault(inode, f"{paths[directory].rstrip('/')}/{name}")
                if inode.is_directory:
                    directories.append(inode)
        return paths


def _touch(directory: Inode) -> None:
    directory.modified_ns = directory.changed_ns = time.time_ns()


def _check_length(name: str) -> None:
    if len(os.fsencode(name)) > _NAME_MAX:
        raise _error(errno.ENAMETOOLONG, name)


def _error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)


class SyncCounts(msgspec.Struct, kw_only=True):
    """Counters for the operations performed since the disk was mounted.

    Attributes:
        syncs: the number of syncs of modified files, including failed syncs.
        sync_ns: the total duration of those syncs.
        errors: the number of operations that failed because of a fault.
        error: the last error caused by the most recent fault.
        growths: the number of attempts to create or extend a file.
    """

    syncs: int = 0
    sync_ns: int = 0
    errors: int = 0
    error: str = ""
    growths: int = 0


class Faults:
    """Slow syncs, failing syncs and a full disk, equivalent to the disk faults in ``env.control``.

    - ``extra_ms``: Each sync of modified data is delayed by this amount. The whole disk is blocked
      during the delay.
    - ``EIO``: A sync of modified data fails. As on Linux, it fails only once. The next sync
      succeeds, but that data is never written unless the program writes it again.
    - ``ENOSPC``: Files cannot be created or extended. Space that is already allocated can still be
      written and synced.

    Either error can also fail all calls of certain kinds, for a fault that strikes a chosen call.
    """

    def __init__(self) -> None:
        self.counts = SyncCounts()
        self._extra_ms = 0.0
        self._error: str | None = None
        self._failing_kinds: Collection[str] = ()
        self._fails_next_sync = False
        self._delay_changed = threading.Condition()

    def slow(self, extra_ms: float) -> None:
        """Set the delay for each sync, including syncs that are currently waiting."""
        with self._delay_changed:
            self._extra_ms = extra_ms
            self._delay_changed.notify_all()

    def fail(self, error: str | None, kinds: Collection[str] = ()) -> None:
        """Make operations fail with EIO or ENOSPC. None heals the fault.

        An overlapping fault keeps the last error, which may be why the program is about to exit.
        """
        if error is not None and self._error is None:
            self.counts.error = ""
        self._failing_kinds = kinds
        self._fails_next_sync = "fsync" in kinds
        self._error = error

    def check_call(self, kind: str) -> None:
        """Raise the active error if all calls of this kind fail."""
        if (error := self._error) and kind in self._failing_kinds:
            raise self._failure(errno.EIO if error == "EIO" else errno.ENOSPC)

    def sync(
        self, disk: LossyDisk, inode: Inode, *, data_only: bool, span: range | None = None
    ) -> None:
        """Call :meth:`LossyDisk.sync` with the active faults applied."""
        if (
            self._fails_next_sync
        ):  # a failure of the directory's sync too would hide an ignored one
            self._fails_next_sync = False
            inode.content.mark_clean()
            raise self._failure(errno.EIO)
        if not inode.content.is_dirty:
            disk.sync(inode, data_only=data_only)  # only metadata needs syncing
            return
        start_ns = time.monotonic_ns()
        try:
            self._wait(start_ns)
            if self._error == "EIO" and inode.content.mark_clean():
                raise self._failure(errno.EIO)
            disk.sync(inode, data_only=data_only, span=span)
        finally:
            self.counts.syncs += 1
            self.counts.sync_ns += time.monotonic_ns() - start_ns

    def check_space(self) -> None:
        """Raise ENOSPC if the disk is full. Call this before creating or extending a file."""
        self.counts.growths += 1
        if self._error == "ENOSPC":
            raise self._failure(errno.ENOSPC)

    def _wait(self, start_ns: int) -> None:
        with self._delay_changed:
            while (
                remaining_s := self._extra_ms / 1e3 - (time.monotonic_ns() - start_ns) / 1e9
            ) > 0:
                self._delay_changed.wait(remaining_s)

    def _failure(self, code: int) -> OSError:
        error = OSError(code, os.strerror(code))
        self.counts.errors += 1
        self.counts.error = str(error)
        return error
