"""The data directory of a simulated Python program.

The program works on real files. If a test may cut the power or fail the disk, each change is
repeated on a ``LossyDisk``, the core of our FUSE file system. A power loss then replaces the real
files with what that disk has made durable.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from splitbrain.contracts.testbed import LostData
from splitbrain.env.random import Random
from splitbrain.substrates.lossy_disk.disk import LossyDisk
from splitbrain.substrates.lossy_disk.inode import PAGE, Inode
from splitbrain.substrates.sim.loop import SimLoop

_MAP_SCAN_NS: Final = 5_000_000_000
"""How often mapped files are compared, so that background writeback also covers their changes."""


class ProgramDisk:
    """The files in ``directory / "data"``, and the faults of their disk.

    Args:
        is_lossy: whether to track unsynced changes.

    Attributes:
        extra_ns: the delay that a fault adds to each sync.
        error: the error code of the active fault, or None.
        lost: what the last power loss discarded.
    """

    def __init__(
        self, directory: Path, loop: SimLoop, random: Random, *, sync_ns: int, is_lossy: bool
    ) -> None:
        self.path = directory / "data"
        self.path.mkdir()
        self.extra_ns = 0
        self.error: int | None = None
        self.lost: LostData | None = None
        self._loop = loop
        self._random = random
        self._durations = random.stream("sync")
        self._sync_ns = sync_ns
        self._power_losses = 0
        self._counts: dict[str, Any] = dict.fromkeys(
            ("syncs", "sync_ns", "errors", "growths"), 0
        )
        self._counts["error"] = ""
        self._paths: dict[int, str] = {}
        self._inodes: dict[int, Inode] = {}
        self._mapped: dict[Inode, None] = {}
        self._is_scanning = False
        self._lossy: LossyDisk | None = None
        if is_lossy:
            (directory / "durable").mkdir()
            self._lossy = LossyDisk(str(directory / "durable"), lambda: loop.now_ns)

    def counts(self) -> Mapping[str, Any]:
        """Return the counters of ``lossy_disk.disk.SyncCounts``."""
        return dict(self._counts)

    def path_of(self, target: int | str) -> str:
        """Return the relative path of an open file, or of a path that starts with a slash."""
        return (self._paths[target] if isinstance(target, int) else target)[1:] or "."

    # --- the program's changes ---

    def apply(self, change: str, *arguments: Any) -> None:
        """Repeat a change that ``guest.files`` has reported."""
        if change == "no_space":
            self._counts["growths"] += 1
            self._count_error(errno.ENOSPC)
            return
        self._track_names(change, arguments)
        if self._lossy is not None:
            try:
                getattr(self, f"_{change}")(self._lossy, *arguments)
            except (FileNotFoundError, FileExistsError, NotADirectoryError, KeyError):
                self._compare_all(self._lossy)  # C code has changed the files unobserved

    def _track_names(self, change: str, arguments: tuple[Any, ...]) -> None:
        if change == "open":
            self._paths[arguments[0]] = arguments[1]
        elif change == "map":
            self._paths[arguments[0]] = self._paths[arguments[1]]
        elif change == "close":
            del self._paths[arguments[0]]
        elif change == "rename":
            old, new = arguments
            for handle, path in self._paths.items():
                if f"{path}/".startswith(f"{old}/"):
                    self._paths[handle] = new + path[len(old) :]

    def _open(self, disk: LossyDisk, handle: int, path: str, kind: str, mode: int) -> None:
        if kind == "create":
            self._create(disk, path, mode, "")
        inode = self._inodes[handle] = disk.inode(path)
        disk.open(inode)
        if kind == "truncate":
            disk.truncate(inode, 0)

    def _map(self, disk: LossyDisk, handle: int, file: int) -> None:
        inode = self._inodes[handle] = self._inodes[file]
        disk.open(inode)
        self._mapped[inode] = None
        if not self._is_scanning:
            self._scan_maps(disk)

    def _scan_maps(self, disk: LossyDisk) -> None:
        if self._is_scanning:
            self._compare_mapped(disk, list(self._mapped))
        self._is_scanning = bool(self._mapped)
        if self._is_scanning:
            self._loop.post_ns(self._loop.now_ns + _MAP_SCAN_NS, self._scan_maps, disk)

    def _close(self, disk: LossyDisk, handle: int) -> None:
        disk.close(self._inodes.pop(handle))

    def _write(self, disk: LossyDisk, handle: int, offset: int, data: bytes) -> None:
        inode = self._inodes[handle]
        self._counts["growths"] += offset + len(data) > inode.content.size
        disk.write(inode, data, offset)

    def _truncate(self, disk: LossyDisk, handle: int, size: int) -> None:
        disk.truncate(self._inodes[handle], size)

    def _create(self, disk: LossyDisk, path: str, mode: int, target: str) -> Inode:
        self._counts["growths"] += 1
        return disk.create(path, mode, uid=os.getuid(), gid=os.getgid(), target=target)

    def _link(self, disk: LossyDisk, source: str, path: str) -> None:
        disk.link(source, path)

    def _rename(self, disk: LossyDisk, old: str, new: str) -> None:
        disk.rename(old, new)

    def _unlink(self, disk: LossyDisk, path: str) -> None:
        disk.unlink(path)

    # --- syncs ---

    def sync_duration_ns(self) -> int:
        return int(self._sync_ns * (1 + self._durations.random())) + self.extra_ns

    def finish_sync(
        self, handle: int, is_data_only: bool, span: tuple[int, int] | None, duration_ns: int
    ) -> int:
        """Make a file durable, or all files for handle 0. Return the error code, or 0."""
        self._counts["syncs"] += 1
        self._counts["sync_ns"] += duration_ns
        disk, inode = self._lossy, self._inodes.get(handle)
        if disk is None:
            return 0
        if inode is None:
            self._compare_all(disk)
            disk.sync_all()
            return 0
        if inode in self._mapped:
            self._compare_mapped(disk, [inode])
        if self.error == errno.EIO and inode.content.is_dirty and inode.content.mark_clean():
            return self._count_error(errno.EIO)
        disk.sync(inode, data_only=is_data_only, span=span and range(*span))
        return 0

    def _count_error(self, code: int) -> int:
        self._counts["errors"] += 1
        self._counts["error"] = str(OSError(code, os.strerror(code)))
        return code

    # --- changes that were not reported: memory maps and C code ---

    def _compare_mapped(self, disk: LossyDisk, inodes: list[Inode]) -> None:
        paths = disk.paths()
        for inode in inodes:
            if inode in paths:
                self._compare_file(disk, inode, paths[inode])

    def _compare_file(self, disk: LossyDisk, inode: Inode, path: str) -> None:
        real = Path(f"{self.path}{path}").read_bytes()
        disk.open(inode)
        if len(real) < inode.content.size:
            disk.truncate(inode, len(real))
        known = disk.read(inode, len(real), 0)
        if known != real:
            for offset in range(0, len(real), PAGE):
                if (page := real[offset : offset + PAGE]) != known[offset : offset + PAGE]:
                    disk.write(inode, page, offset)
        disk.close(inode)

    def _compare_all(self, disk: LossyDisk, path: str = "") -> None:
        """Repeat on the lossy disk whatever differs in the real directory."""
        directory = disk.inode(path)
        with os.scandir(f"{self.path}{path}") as entries:
            modes = {it.name: it.stat(follow_symlinks=False).st_mode for it in entries}
        for name, inode in sorted(directory.entries.items()):
            if stat.S_IFMT(modes.get(name, 0)) != stat.S_IFMT(inode.mode):
                self._remove(disk, f"{path}/{name}")
        for name, mode in sorted(modes.items()):
            child = f"{path}/{name}"
            if name not in directory.entries:
                target = os.readlink(f"{self.path}{child}") if stat.S_ISLNK(mode) else ""
                self._create(disk, child, mode, target)
            if stat.S_ISDIR(mode):
                self._compare_all(disk, child)
            elif stat.S_ISREG(mode):
                self._compare_file(disk, directory.entries[name], child)

    def _remove(self, disk: LossyDisk, path: str) -> None:
        for name in sorted(disk.inode(path).entries):
            self._remove(disk, f"{path}/{name}")
        disk.unlink(path)

    # --- the end of a process ---

    def on_process_exit(self) -> None:
        """Close the process's files. Their unsynced changes remain."""
        if self._lossy is not None:
            self._compare_mapped(self._lossy, list(self._mapped))
            for inode in self._inodes.values():
                self._lossy.close(inode)
        self._paths.clear()
        self._inodes.clear()
        self._mapped.clear()

    def lose_power(self) -> None:
        """Discard unsynced changes. The process must have ended."""
        disk = self._lossy
        assert disk is not None, "a test that cuts the power must track unsynced changes"
        self._compare_all(disk)
        self._power_losses += 1
        lost = disk.lose_power(self._random.draw("power", self._power_losses))
        shutil.rmtree(self.path)
        self.path.mkdir()
        copies: dict[Inode, str] = {}
        self._restore(disk, disk.root, "", copies)
        files = tuple(path[1:] or "." for path in lost.files)
        self.lost = LostData(files=files, size=lost.bytes, rest=bool(disk.root.entries))

    def _restore(
        self, disk: LossyDisk, directory: Inode, path: str, copies: dict[Inode, str]
    ) -> None:
        for name, inode in directory.entries.items():
            source, target = f"{disk.backing}{path}/{name}", f"{self.path}{path}/{name}"
            if inode.is_directory:
                os.mkdir(target)
                self._restore(disk, inode, f"{path}/{name}", copies)
            elif inode in copies:
                os.link(copies[inode], target, follow_symlinks=False)
            else:
                copies[inode] = shutil.copy(source, target, follow_symlinks=False)
