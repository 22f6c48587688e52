"""Repeats a program's changes to real files on a ``LossyDisk``, the core of our FUSE file system.

``guest.files`` reports most changes. The others come from memory maps and C code, and are found by
comparing the real files with the lossy disk. The real files may be ahead of the reports while the
effects of a step are being handled, so comparisons are made between steps whenever possible.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from splitbrain.contracts.testbed import LostData
from splitbrain.env.removal import remove_directory
from splitbrain.guest.channel import has_real_time
from splitbrain.substrates.lossy_disk.disk import LossyDisk
from splitbrain.substrates.lossy_disk.inode import PAGE, Inode

_INCOMING: Final = "/.splitbrain-incoming"
"""The name that a file has on the lossy disk just before it is moved into the directory."""


class Shadow:
    """Tracks which contents of the directory ``top`` are durable. Paths start with a slash.

    Args:
        synced_sizes: the durable length of each file outside ``top``, by real inode number.

    Attributes:
        inodes: the program's open files and memory maps, by handle.
        growths: the number of times that a file was created or extended.
    """

    def __init__(
        self,
        top: Path,
        backing: Path,
        now_ns: Callable[[], int],
        synced_sizes: dict[int, int],
    ) -> None:
        backing.mkdir()
        self.disk = LossyDisk(str(backing), now_ns)
        self.inodes: dict[int, Inode] = {}
        self.growths = 0
        self._top = top
        self._synced_sizes = synced_sizes
        self._mapped: set[Inode] = set()
        self._synchronous: set[Inode] = set()
        """The files that the process has opened with ``O_SYNC`` or ``O_DSYNC``."""
        self._sync_counts: Counter[Inode] = Counter()
        self._real_numbers: dict[Inode, int] = {}
        """The real inode number of each file that has been synced."""

    # --- reported changes ---

    def apply(self, change: str, *arguments: Any) -> None:
        try:
            getattr(self, f"_{change}")(*arguments)
        except (OSError, KeyError):  # an earlier change was not reported
            self.compare()
            if change == "open" and os.path.lexists(f"{self._top}{arguments[1]}"):
                self._open(arguments[0], arguments[1], "", 0)

    def _open(self, handle: int, path: str, kind: str, mode: int) -> None:
        if kind == "create":
            self._create(path, mode, "")
        inode = self.inodes[handle] = self.disk.inode(path)
        self.disk.open(inode)
        if kind == "truncate":
            self.disk.truncate(inode, 0)

    def _map(self, handle: int, file: int) -> None:
        inode = self.inodes[handle] = self.inodes[file]
        self.disk.open(inode)
        self._mapped.add(inode)

    def _write_through(self, handle: int) -> None:
        self._synchronous.add(self.inodes[handle])

    def _close(self, handle: int) -> None:
        self.disk.close(self.inodes.pop(handle))

    def _write(self, handle: int, offset: int, data: bytes) -> None:
        inode = self.inodes[handle]
        self.growths += offset + len(data) > inode.content.size
        self.disk.write(inode, data, offset)

    def _truncate(self, handle: int, size: int) -> None:
        self.disk.truncate(self.inodes[handle], size)

    def _create(self, path: str, mode: int, target: str) -> None:
        self.growths += 1
        self.disk.create(path, mode, target=target)

    def _link(self, source: str, path: str) -> None:
        self.disk.link(source, path)

    def _rename(self, old: str, new: str) -> None:
        self.disk.rename(old, new)

    def _unlink(self, path: str) -> None:
        self.disk.unlink(path)

    def _move_in(self, path: str) -> None:
        """Build a copy of a file or tree that has entered the directory, and rename it into place."""
        self._copy_in(f"{self._top}{path}", _INCOMING)
        self.disk.rename(_INCOMING, path)

    def _copy_in(self, real: str, path: str) -> None:
        status, disk = os.lstat(real), self.disk
        self._create(path, status.st_mode, os.readlink(real) if os.path.islink(real) else "")
        if stat.S_ISDIR(status.st_mode):
            for name in sorted(os.listdir(real)):
                self._copy_in(f"{real}/{name}", f"{path}/{name}")
        elif stat.S_ISREG(status.st_mode):
            inode, data = disk.inode(path), Path(real).read_bytes()
            synced = self._synced_sizes.get(status.st_ino, 0)
            disk.open(inode)
            if synced:
                disk.write(inode, data[:synced], 0)
                disk.sync(inode)
            if data[synced:]:
                disk.write(inode, data[synced:], synced)
            disk.close(inode)

    def _move_out(self, real: str, path: str) -> None:
        inode = self.disk.inode(path)
        for name in sorted(inode.entries):
            self._move_out(f"{real}/{name}", f"{path}/{name}")
        self._synced_sizes[os.lstat(real).st_ino] = inode.content.synced_size
        self.disk.unlink(path)

    # --- changes that were not reported ---

    def prepare_sync(self, inode: Inode, path: str) -> None:
        """Repeat the unreported changes that a sync must cover. The process must be held.

        A memory map that C code has created changes a file without any evidence. Reading the file
        at every sync would be slow, so it is read at doubling intervals, and whenever the sync
        would otherwise have nothing to write.
        """
        if self.catch_up(inode, path) or not stat.S_ISREG(inode.mode) or inode in self._mapped:
            return
        self._sync_counts[inode] += 1
        is_due = self._sync_counts[inode].bit_count() == 1 or not inode.content.is_dirty
        if is_due and self._compare_file(inode, path):
            self._mapped.add(inode)

    def catch_up(self, inode: Inode, path: str) -> bool:
        """Repeat the unreported changes to one file or directory. Return whether there were any."""
        real = f"{self._top}{path}"
        try:
            if inode.is_directory:
                is_outdated = inode.entries.keys() != set(os.listdir(real))
            else:
                status = os.stat(real)
                is_outdated = (
                    self._real_numbers.setdefault(inode, status.st_ino) != status.st_ino
                )
                if not is_outdated and self._may_differ(inode, status):
                    return self._compare_file(inode, path)
        except OSError:
            is_outdated = True
        if is_outdated:
            self.compare()
        return is_outdated

    def _may_differ(self, inode: Inode, status: os.stat_result) -> bool:
        is_overwritten = stat.S_ISREG(inode.mode) and has_real_time(status)
        return is_overwritten or inode in self._mapped or status.st_size != inode.content.size

    def compare(self, *, is_thorough: bool = False) -> None:
        """Repeat on the lossy disk whatever differs in the real directory.

        Args:
            is_thorough: whether to also read the files that show no sign of a change.
        """
        if self._real_numbers:
            self._repeat_renames()
        self._compare_directory("", is_thorough)

    def _repeat_renames(self) -> None:
        """Find the files that C code has renamed. Copying them would make their contents unsynced."""
        statuses = dict(real_files(self._top))
        paths = {status.st_ino: path for path, status in statuses.items()}
        for inode, old in self.disk.paths().items():
            new = paths.get(self._real_numbers.get(inode, 0))
            if new and (old not in statuses or statuses[old].st_ino != statuses[new].st_ino):
                with contextlib.suppress(OSError):  # its directory is also unreported
                    if self.disk.inode(old) is inode:
                        self.disk.rename(old, new)

    def _compare_directory(self, path: str, is_thorough: bool) -> None:
        directory = self.disk.inode(path)
        with os.scandir(f"{self._top}{path}") as entries:
            statuses = {entry.name: entry.stat(follow_symlinks=False) for entry in entries}
        for name, inode in sorted(directory.entries.items()):
            mode = statuses[name].st_mode if name in statuses else 0
            if stat.S_IFMT(mode) != stat.S_IFMT(inode.mode):
                self._remove(f"{path}/{name}")
        for name, status in sorted(statuses.items()):
            child, mode = f"{path}/{name}", status.st_mode
            if name not in directory.entries:
                target = os.readlink(f"{self._top}{child}") if stat.S_ISLNK(mode) else ""
                self._create(child, mode, target)
            inode = directory.entries[name]
            if stat.S_ISDIR(mode):
                self._compare_directory(child, is_thorough)
            elif stat.S_ISREG(mode) and (is_thorough or self._may_differ(inode, status)):
                self._compare_file(inode, child)

    def _compare_file(self, inode: Inode, path: str) -> bool:
        disk, real = self.disk, Path(f"{self._top}{path}").read_bytes()
        was_closed, is_longer = not inode.open_count, inode.content.size > len(real)
        if was_closed:
            disk.open(inode)
        if is_longer:
            disk.truncate(inode, len(real))
        known = disk.read(inode, len(real), 0)
        for offset in range(0, len(real) if known != real else 0, PAGE):
            if (page := real[offset : offset + PAGE]) != known[offset : offset + PAGE]:
                disk.write(inode, page, offset)
                if inode in self._synchronous and inode not in self._mapped:
                    disk.sync(inode, data_only=True, span=range(offset, offset + len(page)))
        if was_closed:
            disk.close(inode)
        return is_longer or known != real

    def _remove(self, path: str) -> None:
        for name in sorted(self.disk.inode(path).entries):
            self._remove(f"{path}/{name}")
        self.disk.unlink(path)

    def sync_all(self) -> None:
        self.compare(is_thorough=True)
        self.disk.sync_all()

    def sync_path(self, path: str) -> None:
        """Make one file durable, as it is in the real directory."""
        self.compare()
        inode = self.disk.inode(path)
        self._compare_file(inode, path)
        self.disk.sync(inode)

    # --- the end of a process ---

    def close_all(self) -> None:
        """Close the process's files. Their unsynced changes remain."""
        self.compare()
        for inode in self.inodes.values():
            self.disk.close(inode)
        self.inodes.clear()
        for files in (self._mapped, self._synchronous, self._sync_counts, self._real_numbers):
            files.clear()

    def lose_power(self, seed: int) -> LostData:
        """Replace the real files with their durable versions. The process must have ended."""
        self.compare(is_thorough=True)
        # Changes of permissions are not reported, so they must never be lost.
        modes = {
            path: os.lstat(f"{self._top}{path}").st_mode for path in self.disk.paths().values()
        }
        lost = self.disk.lose_power(seed)
        if _INCOMING[1:] in self.disk.root.entries:
            self._remove(_INCOMING)
            self.disk.sync(self.disk.root)
        empty_directory(self._top)
        self._restore(self.disk.root, "", {})
        for inode, path in self.disk.paths().items():
            mode = modes.get(path, 0)
            if stat.S_IFMT(mode) == stat.S_IFMT(inode.mode) != stat.S_IFLNK:
                os.chmod(f"{self._top}{path}", stat.S_IMODE(mode))
        files = tuple(path[1:] or "." for path in lost.files if not path.startswith(_INCOMING))
        return LostData(files=files, size=lost.bytes, rest=bool(self.disk.root.entries))

    def _restore(self, directory: Inode, path: str, copies: dict[Inode, str]) -> None:
        for name, inode in directory.entries.items():
            source, target = f"{self.disk.backing}{path}/{name}", f"{self._top}{path}/{name}"
            if inode.is_directory:
                os.mkdir(target)
                self._restore(inode, f"{path}/{name}", copies)
            elif inode in copies:
                os.link(copies[inode], target, follow_symlinks=False)
            elif stat.S_ISREG(inode.mode) or stat.S_ISLNK(inode.mode):
                copies[inode] = shutil.copy(source, target, follow_symlinks=False)
            else:
                os.mknod(target, inode.mode)


def real_files(
    top: Path, without: tuple[str, ...] = (), path: str = ""
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the path within ``top`` and the status of each regular file, in the order of names.

    Args:
        without: the names in ``top`` to skip.
    """
    with os.scandir(f"{top}{path}") as scan:
        entries = sorted(
            (entry for entry in scan if entry.name not in without), key=lambda entry: entry.name
        )
    for entry in entries:
        if entry.is_dir(follow_symlinks=False):
            yield from real_files(top, (), f"{path}/{entry.name}")
        elif entry.is_file(follow_symlinks=False):
            yield f"{path}/{entry.name}", entry.stat()


def empty_directory(path: Path) -> None:
    remove_directory(path)
    path.mkdir()
