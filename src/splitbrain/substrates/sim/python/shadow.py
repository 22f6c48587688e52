"""Repeats a program's changes to real files on a ``LossyDisk``, the core of our FUSE file system.

``guest.files`` reports most changes. The others come from memory maps and C code, and are found by
comparing the real files with the lossy disk. The real files may be ahead of the reports while the
effects of a step are being handled, so comparisons are made between steps whenever possible.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

from splitbrain.contracts.testbed import LostData
from splitbrain.substrates.lossy_disk.disk import LossyDisk
from splitbrain.substrates.lossy_disk.inode import PAGE, Inode


class Shadow:
    """Tracks which contents of the directory ``top`` are durable. Paths start with a slash.

    Attributes:
        inodes: the program's open files and memory maps, by handle.
        growths: the number of times that a file was created or extended.
    """

    def __init__(self, top: Path, backing: Path, now_ns: Callable[[], int]) -> None:
        backing.mkdir()
        self.disk = LossyDisk(str(backing), now_ns)
        self.inodes: dict[int, Inode] = {}
        self.growths = 0
        self._top = top
        self._mapped: set[Inode] = set()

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

    # --- changes that were not reported ---

    def catch_up(self, inode: Inode, path: str) -> bool:
        """Repeat the unreported changes to one file or directory. Return whether there were any.

        An overwrite by C code that does not change the file's size is not detected here.
        """
        real = f"{self._top}{path}"
        try:
            if inode.is_directory:
                is_outdated = inode.entries.keys() != set(os.listdir(real))
            else:
                is_outdated = os.stat(real).st_size != inode.content.size
            if not is_outdated and inode in self._mapped:
                return self._compare_file(inode, path)
        except OSError:
            is_outdated = True
        if is_outdated:
            self.compare()
        return is_outdated

    def compare(self, *, is_thorough: bool = False, path: str = "") -> None:
        """Repeat on the lossy disk whatever differs in the real directory.

        Args:
            is_thorough: whether to also read the files that are not mapped and have the right size.
        """
        directory = self.disk.inode(path)
        with os.scandir(f"{self._top}{path}") as entries:
            statuses = {it.name: it.stat(follow_symlinks=False) for it in entries}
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
                self.compare(is_thorough=is_thorough, path=child)
            elif stat.S_ISREG(mode) and (
                is_thorough or inode in self._mapped or status.st_size != inode.content.size
            ):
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
        if self._mapped:
            self.compare()
        for inode in self.inodes.values():
            self.disk.close(inode)
        self.inodes.clear()
        self._mapped.clear()

    def lose_power(self, seed: int) -> LostData:
        """Replace the real files with their durable versions. The process must have ended."""
        self.compare(is_thorough=True)
        # Changes of permissions are not reported, so they must never be lost.
        modes = {
            path: os.lstat(f"{self._top}{path}").st_mode for path in self.disk.paths().values()
        }
        lost = self.disk.lose_power(seed)
        empty_directory(self._top)
        self._restore(self.disk.root, "", {})
        for inode, path in self.disk.paths().items():
            mode = modes.get(path, 0)
            if stat.S_IFMT(mode) == stat.S_IFMT(inode.mode) != stat.S_IFLNK:
                os.chmod(f"{self._top}{path}", stat.S_IMODE(mode))
        files = tuple(path[1:] or "." for path in lost.files)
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


def empty_directory(path: Path) -> None:
    shutil.rmtree(path)
    path.mkdir()
