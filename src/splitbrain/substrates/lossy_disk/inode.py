"""Inodes and their content, directory entries, and the changes that wait in the journal.

The durable bytes of a file are in a real file, and the later ones are in memory.
A read sees three layers, from the oldest to the newest:

1. The real file, which is what a power loss leaves.
2. Pending updates, in their order: *cuts* (truncations and holes) that wait in the journal, and
   *batches* of pages whose background write has started.
3. Dirty pages, which nothing is writing yet.

Pages have 4096 bytes, so a large file costs only what was written to it.  Methods that need the real
file take its descriptor, or None while the file does not exist on the disk.

    >>> import os, tempfile
    >>> file = tempfile.TemporaryFile()
    >>> content = Content(0)
    >>> content.write(file.fileno(), b"begin commit", 0)
    >>> content.read(file.fileno(), 100, 6), os.pread(file.fileno(), 100, 0)
    (b'commit', b'')
    >>> content.write_back(file.fileno())
    >>> os.pread(file.fileno(), 100, 0)
    b'begin commit'
    >>> file.close()
"""

from __future__ import annotations

import os
import stat
import sys
import time
from collections import deque
from typing import Literal, NamedTuple

from splitbrain.env.random import Stream

PAGE = 4096
SECTOR = 512
"""The unit that a disk writes atomically."""

_WRITE_PAGES_MAX = 256
_END_OF_FILE = sys.maxsize


ChangeKind = Literal["create", "link", "unlink", "rename", "attributes", "cut"]


class _Cut(NamedTuple):
    """A hole of whole pages, or a change of the length to ``start`` if ``end`` is _END_OF_FILE."""

    start: int
    end: int

    def clear(self, pages: dict[int, bytes]) -> None:
        """Remove the range from ``pages``."""
        for number in [it for it in pages if self.start < (it + 1) * PAGE <= self.end]:
            kept = self.start - number * PAGE
            if kept > 0:
                pages[number] = pages[number][:kept].ljust(PAGE, b"\0")
            else:
                del pages[number]


class _Batch(NamedTuple):
    """The dirty pages and the length of a file at the start of a background write."""

    started_ns: int
    pages: dict[int, bytes]
    size: int
    written_bytes: int


class Content:
    """What a program reads from a file.

    Attributes:
        size: the file's length, as the program sees it.
        synced_size: its length after a power loss.
    """

    __slots__ = (
        "_allocated_size", "_dirty_pages", "_failed_pages", "_pending", "_pending_size",
        "_written_bytes", "size", "synced_size",
    )  # fmt: skip

    def __init__(self, size: int) -> None:
        self.size = size
        self.synced_size = size
        self._allocated_size = size  # pages below it may already have blocks on the disk
        self._pending_size = size  # of the real file after all pending updates
        self._written_bytes = 0  # to the dirty pages
        self._pending: deque[_Cut | _Batch] = deque()
        self._dirty_pages: dict[int, bytes] = {}
        self._failed_pages: dict[int, bytes] = {}  # reads see them, but no sync writes them

    @property
    def is_dirty(self) -> bool:
        """Whether the real file may differ from what programs read."""
        has_pages = bool(self._dirty_pages or self._failed_pages)
        return has_pages or bool(self._pending) or self.size != self.synced_size

    @property
    def unsynced_bytes(self) -> int:
        """How many bytes were written and are not durable."""
        batches = (it for it in self._pending if isinstance(it, _Batch))
        return self._written_bytes + sum(it.written_bytes for it in batches)

    @property
    def needs_blocks(self) -> bool:
        """Whether writes have added pages that have no blocks yet (delayed allocation)."""
        return _page_count(self.size) > _page_count(self._allocated_size)

    # --- what programs do ---

    def read(self, fd: int | None, size: int, offset: int) -> bytes:
        end = min(offset + size, self.size)
        if end <= offset:
            return b""
        if fd is not None and not self.is_dirty:
            return os.pread(fd, end - offset, offset).ljust(end - offset, b"\0")
        first = offset // PAGE
        data = b"".join(self._read_page(fd, it) for it in range(first, _page_count(end)))
        return data[offset - first * PAGE : end - first * PAGE]

    def write(self, fd: int | None, data: bytes, offset: int) -> None:
        end = offset + len(data)
        position = offset
        while position < end:
            number, start = divmod(position, PAGE)
            chunk = data[position - offset : position - offset + PAGE - start]
            if len(chunk) < PAGE:
                page = self._read_page(fd, number)
                chunk = page[:start] + chunk + page[start + len(chunk) :]
            self._dirty_pages[number] = chunk
            position = (number + 1) * PAGE
        self.size = max(self.size, end)
        self._written_bytes += len(data)

    def truncate(self, size: int) -> bool:
        """Shorten the file, or extend it with zeros; returns whether this added a cut.

        No cut is needed to drop only an append that nothing is writing yet.
        """
        cut, is_needed = _Cut(size, _END_OF_FILE), size != self._pending_size
        if size < self.size:
            self._clear_unwritten(cut)
        if is_needed:
            self._pending.append(cut)
        self._allocated_size = size if size < self.size else max(size, self._allocated_size)
        self.size = self._pending_size = size
        return is_needed

    def punch_hole(self, start: int, end: int) -> None:
        """Fill whole pages with zeros.  This adds a cut."""
        self._clear_unwritten(cut := _Cut(start, end))
        self._pending.append(cut)

    def allocate(self, end: int) -> None:
        """Record that ``fallocate`` has reserved blocks up to ``end``."""
        self._allocated_size = max(self._allocated_size, end)

    def discard_dirty(self) -> None:
        """Drop the pages that nothing is writing, because the file was removed and closed."""
        self._dirty_pages, self._failed_pages, self._written_bytes = {}, {}, 0

    def _clear_unwritten(self, cut: _Cut) -> None:
        cut.clear(self._dirty_pages)
        cut.clear(self._failed_pages)

    def _read_page(self, fd: int | None, number: int) -> bytes:
        page = self._dirty_pages.get(number) or self._failed_pages.get(number)
        if page is not None:
            return page
        start = number * PAGE
        length = min(PAGE, self.size - start)  # of the part that no later cut has cleared
        for update in reversed(self._pending):
            if length <= 0:
                break
            if isinstance(update, _Cut):
                if start < update.end:
                    length = min(length, update.start - start)
            elif number in update.pages:
                return update.pages[number][:length].ljust(PAGE, b"\0")
        page = os.pread(fd, length, start) if fd is not None and length > 0 else b""
        return page.ljust(PAGE, b"\0")

    # --- what reaches the real file ---

    def save_cut(self, fd: int) -> None:
        """Apply the oldest cut to the real file.  It overtakes the batches before it."""
        overtaken = []
        while isinstance(update := self._pending.popleft(), _Batch):
            overtaken.append(update)
        if update.end == _END_OF_FILE:
            os.ftruncate(fd, update.start)
            self.synced_size = update.start
        else:
            end, step = min(update.end, self.synced_size), _WRITE_PAGES_MAX * PAGE
            for start in range(update.start, end, step):
                _write_all(fd, bytes(min(step, end - start)), start)
        for batch in reversed(overtaken):
            update.clear(batch.pages)
            size = min(batch.size, update.start) if update.end == _END_OF_FILE else batch.size
            if batch.pages or size > self.synced_size:
                self._pending.appendleft(batch._replace(size=size))

    def start_batch(self, now_ns: int) -> None:
        """Start a background write of the dirty pages."""
        self._pending.append(_Batch(now_ns, self._dirty_pages, self.size, self._written_bytes))
        if self._failed_pages:
            for number in self._dirty_pages:
                self._failed_pages.pop(number, None)
        self._dirty_pages, self._written_bytes = {}, 0
        self._pending_size = self.size
        self.allocate(self.size)

    def save_batches(self, fd: int, until_ns: int) -> None:
        """Finish the background writes that started until then; earlier cuts must be saved."""
        while self._pending:
            batch = self._pending[0]
            if isinstance(batch, _Cut) or batch.started_ns > until_ns:
                break
            self._save_pages(fd, batch.pages, batch.size)
            self._pending.popleft()

    def write_back(self, fd: int) -> None:
        """Write everything to the real file; all cuts must be saved."""
        self.start_batch(0)
        self.save_batches(fd, sys.maxsize)

    def write_back_range(self, fd: int, span: range) -> None:
        """Write only the pages of a range that was just written; all cuts must be saved."""
        numbers = range(span.start // PAGE, _page_count(span.stop))
        pages = {number: self._dirty_pages[number] for number in numbers}
        self._save_pages(fd, pages, min(self.size, numbers.stop * PAGE))
        batches = [it.pages for it in self._pending if isinstance(it, _Batch)]
        for layer in (self._dirty_pages, self._failed_pages, *batches):
            for number in numbers:
                layer.pop(number, None)
        self._written_bytes = self._written_bytes - len(span) if self._dirty_pages else 0
        self._pending_size = max(self._pending_size, self.synced_size)
        self.allocate(self.synced_size)

    def _save_pages(self, fd: int, pages: dict[int, bytes], size: int) -> None:
        """Write pages up to ``size``, and extend the real file to that length."""
        run: list[bytes] = []
        numbers = sorted(pages)
        for position, number in enumerate(numbers):
            run.append(pages[number])
            is_run_end = position + 1 == len(numbers) or numbers[position + 1] != number + 1
            if is_run_end or len(run) == _WRITE_PAGES_MAX:
                start = (number + 1 - len(run)) * PAGE
                _write_all(fd, b"".join(run)[: size - start], start)
                run.clear()
        if size > self.synced_size:
            os.ftruncate(fd, size)
            self.synced_size = size

    def mark_clean(self) -> bool:
        """Fail to write the dirty pages; False if there are none.

        As with Linux, they count as clean then: reads still see them, but no later sync writes them.
        """
        was_dirty = bool(self._dirty_pages)
        self._failed_pages |= self._dirty_pages
        self._dirty_pages.clear()
        return was_dirty

    def mark_dirty(self) -> None:
        """Let the next sync write pages whose write has failed."""
        self._dirty_pages = self._failed_pages | self._dirty_pages
        self._failed_pages = {}

    def tear(self, fd: int, stream: Stream) -> bool:
        """Write a random part of the unsynced sectors to the real file; False if none was written.

        Sectors within the synced length are written in any order.  Beyond it the file grows from its
        old end to some sector, since ext4 writes data before the length that makes them visible.
        At least one changed sector is always lost, so that luck cannot hide a missing sync.
        """
        pages: dict[int, bytes] = {}
        for update in self._pending:
            if isinstance(update, _Cut):
                return False  # the cut is lost, and so is everything after it
            pages |= {
                n: page for n, page in update.pages.items() if n not in self._failed_pages
            }
        pages |= self._dirty_pages
        if not pages:
            return False
        old_size = self.synced_size
        new_sectors = max(0, (self.size - 1) // SECTOR - old_size // SECTOR)
        new_size = max(
            old_size, (old_size // SECTOR + stream.randrange(new_sectors + 1)) * SECTOR
        )
        overwritten, appended = [], []
        for number in sorted(pages):
            for start in range(number * PAGE, min((number + 1) * PAGE, new_size), SECTOR):
                sector = pages[number][start % PAGE :][:SECTOR][: new_size - start]
                if start + len(sector) > old_size:
                    appended.append((start, sector))
                elif os.pread(fd, len(sector), start) != sector:
                    overwritten.append((start, sector))
        if overwritten:
            del overwritten[stream.randrange(len(overwritten))]
        surviving = [it for it in overwritten if stream.random() < 0.5] + appended
        for start, sector in surviving:
            _write_all(fd, sector, start)
        os.ftruncate(fd, new_size)
        return bool(surviving) or new_size > old_size


def _page_count(size: int) -> int:
    return -(-size // PAGE)


def _write_all(fd: int, data: bytes, offset: int) -> None:
    view = memoryview(data)
    while view:
        written = os.pwrite(fd, view, offset)
        view = view[written:]
        offset += written


class Inode:
    """A file, directory, symbolic link, socket or pipe.

    Attributes:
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
