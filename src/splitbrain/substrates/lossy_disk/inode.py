"""Inodes and their contents, directory entries, and pending journal changes.

A file's durable data is in a backing file, and its more recent data is in memory. A read combines
three layers, listed from oldest to newest:

1. The backing file, which is what a power loss leaves behind.
2. Pending updates, in order. These are *cuts* (truncations and holes) that are waiting in the
   journal, and *batches* of pages whose background write has started.
3. Dirty pages that are not being written yet.

Data is stored in 4096-byte pages, so a large file uses memory only for the parts that were written.
Methods that need the backing file take its descriptor, which is None if the backing file does not
exist yet.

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
    """A hole of whole pages or, if ``end`` is _END_OF_FILE, a truncation to length ``start``."""

    start: int
    end: int

    def clear(self, pages: dict[int, bytes]) -> None:
        """Remove the range from ``pages``."""
        for number in [page for page in pages if self.start < (page + 1) * PAGE <= self.end]:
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
    """The contents of a file, as programs see them.

    Attributes:
        size: the file's current length.
        synced_size: the length that it would have after a power loss.
    """

    __slots__ = (
        "_allocated_size", "_dirty_pages", "_failed_pages", "_pending", "_pending_size",
        "_written_bytes", "size", "synced_size",
    )  # fmt: skip

    def __init__(self, size: int) -> None:
        self.size = size
        self.synced_size = size
        self._allocated_size = size  # pages below this may have disk blocks
        self._pending_size = size  # backing file size after all pending updates
        self._written_bytes = 0  # bytes written to the dirty pages
        self._pending: deque[_Cut | _Batch] = deque()
        self._dirty_pages: dict[int, bytes] = {}
        self._failed_pages: dict[int, bytes] = {}  # readable, but never synced

    @property
    def is_dirty(self) -> bool:
        """Whether the backing file may differ from what programs read."""
        has_pages = bool(self._dirty_pages or self._failed_pages)
        return has_pages or bool(self._pending) or self.size != self.synced_size

    @property
    def unsynced_bytes(self) -> int:
        """The number of bytes that have been written but are not yet durable."""
        batches = (change for change in self._pending if isinstance(change, _Batch))
        return self._written_bytes + sum(batch.written_bytes for batch in batches)

    @property
    def needs_blocks(self) -> bool:
        """Whether writes have added pages that have no blocks yet (delayed allocation)."""
        return _page_count(self.size) > _page_count(self._allocated_size)

    # --- file system operations ---

    def read(self, fd: int | None, size: int, offset: int) -> bytes:
        end = min(offset + size, self.size)
        if end <= offset:
            return b""
        if fd is not None and not self.is_dirty:
            return os.pread(fd, end - offset, offset).ljust(end - offset, b"\0")
        first = offset // PAGE
        data = b"".join(
            self._read_page(fd, number) for number in range(first, _page_count(end))
        )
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
        """Shorten the file or extend it with zeros, and return whether this added a cut.

        No cut is needed if only appended data that is not yet being written is discarded.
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
        """Drop the dirty pages of a file that has been deleted and closed."""
        self._dirty_pages, self._failed_pages, self._written_bytes = {}, {}, 0

    def _clear_unwritten(self, cut: _Cut) -> None:
        cut.clear(self._dirty_pages)
        cut.clear(self._failed_pages)

    def _read_page(self, fd: int | None, number: int) -> bytes:
        page = self._dirty_pages.get(number) or self._failed_pages.get(number)
        if page is not None:
            return page
        start = number * PAGE
        length = min(PAGE, self.size - start)  # shrinks as later cuts clear the page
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

    # --- writing to the backing file ---

    def save_cut(self, fd: int) -> None:
        """Apply the oldest cut to the backing file, ahead of any earlier batches."""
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
        """Finish the background writes started by ``until_ns``. Earlier cuts must be saved first."""
        while self._pending:
            batch = self._pending[0]
            if isinstance(batch, _Cut) or batch.started_ns > until_ns:
                break
            self._save_pages(fd, batch.pages, batch.size)
            self._pending.popleft()

    def write_back(self, fd: int) -> None:
        """Write everything to the backing file. All cuts must be saved first."""
        self.start_batch(0)
        self.save_batches(fd, sys.maxsize)

    def write_back_range(self, fd: int, span: range) -> None:
        """Write only the pages that overlap a range. All cuts must be saved first."""
        batches = [change.pages for change in self._pending if isinstance(change, _Batch)]
        pages: dict[int, bytes] = {}
        for layer in (*batches, self._dirty_pages):
            for number in _overlapping(layer, span):
                pages[number] = layer.pop(number)
                if layer is self._dirty_pages:
                    self._failed_pages.pop(number, None)
        if not pages:
            return
        self._save_pages(fd, pages, min(self.size, (max(pages) + 1) * PAGE))
        self._written_bytes = (
            max(0, self._written_bytes - len(span)) if self._dirty_pages else 0
        )
        self._pending_size = max(self._pending_size, self.synced_size)
        self.allocate(self.synced_size)

    def _save_pages(self, fd: int, pages: dict[int, bytes], size: int) -> None:
        """Write the pages up to ``size``, and extend the backing file to that length."""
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

    def mark_clean(self, span: range | None = None) -> bool:
        """Simulate a failed write of the dirty pages. Return False if there are none.

        As on Linux, the pages are then marked clean. Reads still return them, but no later sync
        writes them. ``span`` limits the write to a range of bytes.
        """
        numbers = _overlapping(self._dirty_pages, span or range(self.size))
        for number in numbers:
            self._failed_pages[number] = self._dirty_pages.pop(number)
        return bool(numbers)

    def mark_dirty(self) -> None:
        """Mark the pages whose write failed as dirty again, so that the next sync writes them."""
        self._dirty_pages = self._failed_pages | self._dirty_pages
        self._failed_pages = {}

    def tear(self, fd: int, stream: Stream) -> bool:
        """Write a random subset of the unsynced sectors, and return whether any were written.

        Sectors within the synced length can reach the disk in any order. Beyond that length, the
        file grows contiguously to some sector, because ext4 writes data before it updates the
        length. At least one modified sector is always lost, so a missing sync cannot go unnoticed
        by chance.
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
        surviving = [candidate for candidate in overwritten if stream.random() < 0.5] + appended
        for start, sector in surviving:
            _write_all(fd, sector, start)
        os.ftruncate(fd, new_size)
        return bool(surviving) or new_size > old_size


def _page_count(size: int) -> int:
    return -(-size // PAGE)


def _overlapping(pages: dict[int, bytes], span: range) -> list[int]:
    numbers = range(span.start // PAGE, _page_count(span.stop))
    candidates = numbers if len(numbers) < len(pages) else pages
    return [number for number in candidates if number in numbers and number in pages]


def _write_all(fd: int, data: bytes, offset: int) -> None:
    view = memoryview(data)
    while view:
        written = os.pwrite(fd, view, offset)
        view = view[written:]
        offset += written


class Inode:
    """A file, directory, symbolic link, socket or pipe.

    Attributes:
        mode: the file type and permissions.
        link_count: the number of hard links, as programs see it.
        open_count: the number of open handles.
        entries: a directory's inodes by name.
        target: the target of a symbolic link.
        real_entries: the inode's directory entries in the backing directory.
        is_rewritten: whether the file has been truncated to zero length since it was last closed.
        fsync_needs: the number of the last journal change that ``fsync`` must save.
        fdatasync_needs: the number of the last journal change that ``fdatasync`` must save.
        growth_needs: the number of the last journal change before the file's last append.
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
        self.fd: int | None = None  # the backing file, while it is open
        self.is_rewritten = False
        self.fsync_needs = self.fdatasync_needs = self.growth_needs = 0

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)


class DirEntry(NamedTuple):
    directory: Inode
    name: str


class Change(NamedTuple):
    """A metadata change that has not been applied to the backing directory yet.

    Attributes:
        number: the change's position in the global order of changes.
        time_ns: when the change was made.
        inode: the inode that the change affects.
        entry: the directory entry that is added or, for ``unlink``, removed.
        source: for a rename, the inode's previous entry.
        replaced: for a rename, the inode that ``entry`` previously referred to.
    """

    number: int
    time_ns: int
    kind: ChangeKind
    inode: Inode
    entry: DirEntry | None = None
    source: DirEntry | None = None
    replaced: Inode | None = None
