"""The durability rules: changes persist no earlier than on ext4, and no later than POSIX requires.

Changes to names, attributes and lengths (``truncate``, ``fallocate``) wait in a journal. As on
ext4, the journal has a single order for all files, so saving one change also saves all earlier
ones.

- Syncing a directory saves the whole journal, but no file data.
- ``fsync`` saves a file's data, and the journal up to that file's last change. An append counts as
  a change for this purpose, but an overwrite does not.
- ``fdatasync`` is like ``fsync``, but ignores the file's renames, links and attributes.
- A write with ``O_SYNC`` or ``O_DSYNC`` saves only the pages that it modifies.
- Any journaled change is saved once it is 5 s old.

File data can also reach the disk through a background write, which becomes durable 5 s after it
starts. Syncing another file does not wait for it. A background write starts when a file has been
dirty for 35 s. As with ext4's ``auto_da_alloc`` option, one also starts when a file with newly
appended pages is renamed over another file, or is closed after being truncated to zero length.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Mapping

from splitbrain.substrates.lossy_disk.inode import Change, ChangeKind, DirEntry, Inode

_COMMIT_INTERVAL_NS = 5_000_000_000
"""The default value of ext4's ``commit`` option."""
_DIRTY_EXPIRE_NS = 35_000_000_000
"""The defaults of ``vm.dirty_expire_centisecs`` (30 s) plus ``vm.dirty_writeback_centisecs`` (5 s)."""


class Backing:
    """The backing directory ``top``, which holds what a power loss would leave behind.

    ``root`` is its inode. This class only applies changes. ``Journal`` decides when to apply them.
    """

    def __init__(self, top: str, root: Inode) -> None:
        self._top = top
        self._root = root

    def apply(self, change: Change) -> None:
        inode = change.inode
        if change.kind == "attributes":
            if inode.real_entries or inode is self._root:
                self._set_attributes(inode)
        elif change.kind == "cut":
            with self.writing(inode) as fd:
                if fd is not None:
                    inode.content.save_cut(fd)
        else:
            assert change.entry is not None
            self._apply_name_change(change, change.entry)

    @contextlib.contextmanager
    def writing(self, inode: Inode) -> Iterator[int | None]:
        """Yield the backing file's descriptor for writing, or None if there is no backing file."""
        fd = self.fd(inode)
        yield fd
        if fd is not None:
            os.utime(fd, ns=(inode.accessed_ns, inode.modified_ns))
            self.release(inode)

    def release(self, inode: Inode) -> None:
        """Close the backing file, unless a program has the file open."""
        if inode.fd is not None and not inode.open_count:
            os.close(inode.fd)
            inode.fd = None

    def _apply_name_change(self, change: Change, entry: DirEntry) -> None:
        inode, path = change.inode, self.path(entry)
        if change.kind == "unlink":
            self._drop_entry(inode, entry)
            (os.rmdir if inode.is_directory else os.unlink)(path)
        elif change.kind == "create":
            self._create(inode, path)
            inode.real_entries.append(entry)
            self._set_attributes(inode)
        elif change.kind == "link":
            os.link(self.path(inode.real_entries[0]), path, follow_symlinks=False)
            inode.real_entries.append(entry)
        else:
            assert change.source is not None
            if change.replaced is not None:
                self._drop_entry(change.replaced, entry)
            os.rename(self.path(change.source), path)
            inode.real_entries.remove(change.source)
            inode.real_entries.append(entry)

    def _create(self, inode: Inode, path: str) -> None:
        if inode.is_directory:
            os.mkdir(path, 0o700)
        elif stat.S_ISLNK(inode.mode):
            os.symlink(inode.target, path)
        else:
            os.mknod(path, stat.S_IFMT(inode.mode) | 0o600)

    def _set_attributes(self, inode: Inode) -> None:
        path = self.path(inode.real_entries[0]) if inode.real_entries else self._top
        status = os.lstat(path)
        if (status.st_uid, status.st_gid) != (inode.uid, inode.gid):
            os.lchown(path, inode.uid, inode.gid)
        if not stat.S_ISLNK(inode.mode):
            os.chmod(path, stat.S_IMODE(inode.mode))
            os.utime(path, ns=(inode.accessed_ns, inode.modified_ns))

    def _drop_entry(self, inode: Inode, entry: DirEntry) -> None:
        """Forget an entry before its removal, keeping the backing file open if it is in use."""
        if inode.open_count and len(inode.real_entries) == 1:
            self.fd(inode)
        inode.real_entries.remove(entry)

    def fd(self, inode: Inode) -> int | None:
        """Return the backing file's descriptor, or None if there is no backing file."""
        if inode.fd is None and inode.real_entries and stat.S_ISREG(inode.mode):
            inode.fd = _open_real(self.path(inode.real_entries[0]))
        return inode.fd

    def path(self, entry: DirEntry) -> str:
        names = [entry.name]
        while entry.directory is not self._root:
            entry = entry.directory.real_entries[0]
            names.append(entry.name)
        return "/".join([self._top, *reversed(names)])


def _open_real(path: str) -> int:
    """Open a file for reading and writing, even if it is read-only like Erlang's cookie file."""
    try:
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except PermissionError:
        mode = stat.S_IMODE(os.stat(path).st_mode)
        os.chmod(path, mode | stat.S_IRUSR | stat.S_IWUSR)
        try:
            return os.open(path, os.O_RDWR | os.O_CLOEXEC)
        finally:
            os.chmod(path, mode)


class Journal:
    """The changes and writes that have not reached ``backing`` yet.

    ``now_ns`` is a monotonic clock. The journal uses no timers. Call :meth:`advance` before each
    operation, so that anything that has become due is saved without the effects of that operation.
    """

    def __init__(self, backing: Backing, now_ns: Callable[[], int]) -> None:
        self._backing = backing
        self._clock = now_ns
        self._now_ns = now_ns()
        self._last_number = 0
        self._changes: deque[Change] = deque()
        self._dirty_since_ns: OrderedDict[Inode, int] = OrderedDict()  # oldest first
        self._background_writes: deque[tuple[int, Inode]] = deque()  # with their start times

    def advance(self) -> None:
        """Read the clock, and save everything that has become due."""
        self._now_ns = self._clock()
        while self._dirty_since_ns:
            inode, since_ns = next(iter(self._dirty_since_ns.items()))
            if since_ns + _DIRTY_EXPIRE_NS > self._now_ns:
                break
            self._start_background_write(inode, since_ns + _DIRTY_EXPIRE_NS)
        until_ns = self._now_ns - _COMMIT_INTERVAL_NS
        while self._changes and self._changes[0].time_ns <= until_ns:
            self._backing.apply(self._changes.popleft())
        while self._background_writes and self._background_writes[0][0] <= until_ns:
            _, inode = self._background_writes.popleft()
            with self._backing.writing(inode) as fd:
                if fd is not None:
                    inode.content.save_batches(fd, until_ns)

    def log(
        self,
        kind: ChangeKind,
        inode: Inode,
        entry: DirEntry | None = None,
        source: DirEntry | None = None,
        replaced: Inode | None = None,
    ) -> None:
        """Append a :class:`~splitbrain.substrates.lossy_disk.inode.Change` to the journal."""
        self._last_number = number = self._last_number + 1
        self._changes.append(Change(number, self._now_ns, kind, inode, entry, source, replaced))
        inode.fsync_needs = number
        if kind in ("create", "cut"):
            inode.fdatasync_needs = number

    def log_write(self, inode: Inode, *, is_append: bool) -> None:
        """Record that the file has dirty pages."""
        self._dirty_since_ns.setdefault(inode, self._now_ns)
        if is_append:
            inode.growth_needs = self._last_number

    def cancel_unlink(self, entry: DirEntry) -> Inode | None:
        """If the last change unlinked ``entry``, cancel that change and return its inode."""
        last = self._changes[-1] if self._changes else None
        if last is None or (last.kind, last.entry) != ("unlink", entry):
            return None
        return self._changes.pop().inode

    def allocate_blocks(self, inode: Inode) -> None:
        """Start a background write if the file has newly appended pages (``auto_da_alloc``)."""
        if inode.content.needs_blocks:
            self._start_background_write(inode, self._now_ns)

    def evict(self, inode: Inode) -> None:
        """Drop the dirty pages of a file that has been deleted and closed.

        Its background writes continue, because the file reappears if a power loss undoes the
        deletion.
        """
        self._dirty_since_ns.pop(inode, None)
        inode.content.discard_dirty()

    def sync(self, inode: Inode, *, data_only: bool = False, span: range | None = None) -> None:
        """Sync a directory, a file, or only a ``span`` of the file's bytes."""
        if inode.is_directory:
            self._commit(self._last_number)
            return
        self._commit(inode.fdatasync_needs if data_only else inode.fsync_needs)
        if inode.content.is_dirty:
            old_size = inode.content.synced_size
            with self._backing.writing(inode) as fd:
                if fd is not None and span is not None:
                    inode.content.write_back_range(fd, span)
                elif fd is not None:
                    inode.content.write_back(fd)
            if inode.content.synced_size > old_size:
                self._commit(inode.growth_needs)
        if span is None or not inode.content.is_dirty:
            self._dirty_since_ns.pop(inode, None)

    def begin_sync(self, inode: Inode, *, data_only: bool) -> Callable[[], None]:
        """Start a sync that takes time, and return the function that completes it.

        Later changes do not become durable. If the sync is never completed, because its caller was
        killed, it continues as a background write.
        """
        self.advance()
        needs = inode.fdatasync_needs if data_only else inode.fsync_needs
        needs = self._last_number if inode.is_directory else needs
        content, start_ns = inode.content, self._now_ns
        is_dirty = content.is_dirty
        growth_needs, size = inode.growth_needs, content.size
        if is_dirty:
            self._start_background_write(inode, start_ns)

        def complete() -> None:
            self._commit(needs)
            if is_dirty:
                has_grown = size > content.synced_size
                with self._backing.writing(inode) as fd:
                    if fd is not None:
                        content.save_batches(fd, start_ns)
                if has_grown:
                    self._commit(growth_needs)

        return complete

    def changed_names(self, paths: Mapping[Inode, str]) -> set[str]:
        """Return the paths whose inode or attributes differ from those in the backing directory."""
        names = set()
        changed_inodes = {
            inode
            for change in self._changes
            for inode in (change.inode, change.replaced)
            if inode is not None
        }
        old_entries = {entry for inode in changed_inodes for entry in inode.real_entries}
        for change in self._changes:
            if change.kind == "attributes" and change.inode in paths:
                names.add(paths[change.inode])
            for entry in (change.entry, change.source):
                if entry is None or entry.directory not in paths:
                    continue
                inode = entry.directory.entries.get(entry.name)
                if entry in old_entries if inode is None else entry not in inode.real_entries:
                    names.add(f"{paths[entry.directory].rstrip('/')}/{entry.name}")
        return names

    def _commit(self, last_number: int) -> None:
        while self._changes and self._changes[0].number <= last_number:
            self._backing.apply(self._changes.popleft())

    def _start_background_write(self, inode: Inode, start_ns: int) -> None:
        self._dirty_since_ns.pop(inode, None)
        inode.content.start_batch(start_ns)
        self._background_writes.append((start_ns, inode))
