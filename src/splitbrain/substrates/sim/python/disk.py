"""The data directory of a simulated Python program, and the faults of its disk.

The program works on real files. If a test may cut the power or fail the disk, a ``Shadow`` tracks
which of their contents are durable. The faults follow ``lossy_disk.disk.Faults``.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.contracts.testbed import LostData
from splitbrain.env.random import Random
from splitbrain.substrates.lossy_disk.disk import SyncCounts
from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.substrates.sim.python.outside import OutsideFiles
from splitbrain.substrates.sim.python.shadow import Shadow, empty_directory

_SCAN_NS: Final = 5_000_000_000
"""How often to look for unreported changes, so that background writeback also covers them."""
_FILE_CALLS: Final = frozenset({"create", "truncate", "rename", "unlink"})
_MOVES: Final = {"move_in": "rename", "move_out": "unlink"}
"""The calls that moves into and out of the data directory count as."""


class _Sync(msgspec.Struct, eq=False):
    """A sync in progress.

    Attributes:
        due_ns: when it would end without a fault.
        finish: makes the data durable, and returns the error code or 0.
        done: receives that code.
    """

    due_ns: int
    finish: Callable[[int], int]
    done: Callable[[int], None]


class ProgramDisk:
    """The files in ``directory / "data"``, and the faults of their disk.

    Args:
        is_lossy: whether to track unsynced changes.

    Attributes:
        outside: the files that the program writes elsewhere.
        error: the error code of the active fault, or None.
        lost: what the last power loss discarded, until the next process starts.
        file_calls: which of ``create``, ``truncate``, ``rename`` and ``unlink`` the program has
            called since its first restart. Earlier calls may occur only in an empty directory.
    """

    def __init__(
        self,
        directory: Path,
        loop: SimLoop,
        random: Random,
        *,
        sync_ns: int,
        is_lossy: bool,
    ) -> None:
        self.path = directory / "data"
        self.path.mkdir()
        self.error: int | None = None
        self.lost: LostData | None = None
        self.file_calls: set[str] = set()
        self.outside = OutsideFiles(directory)
        self._loop = loop
        self._random = random
        self._durations = random.stream("sync")
        self._sync_ns = sync_ns
        self._extra_ns = self._power_losses = self._starts = 0
        self._counts = SyncCounts()
        self._paths: dict[int, str] = {}
        """The path of each open file by handle, or "" once it has been removed."""
        self._syncs: list[_Sync] = []
        self._is_in_use = self._is_scanning = False
        self._shadow: Shadow | None = None
        if is_lossy:
            self._shadow = Shadow(
                self.path,
                directory / "durable",
                lambda: loop.now_ns,
                self.outside.synced_sizes,
            )

    # --- faults ---

    def counts(self) -> Mapping[str, Any]:
        """Return the fields of ``SyncCounts``."""
        growths = self._counts.growths + (self._shadow.growths if self._shadow else 0)
        return {**msgspec.structs.asdict(self._counts), "growths": growths}

    def slow(self, extra_ns: int) -> None:
        """Set the delay of each sync, including the syncs in progress."""
        self._extra_ns = extra_ns
        for sync in self._syncs:
            self._schedule(sync)

    def fail(self, code: int | None) -> None:
        """Make syncs fail with EIO, or growth with ENOSPC. None heals the fault."""
        if code is not None and self.error is None:
            self._counts.error = ""
        self.error = code

    def _count_error(self, code: int) -> int:
        self._counts.errors += 1
        self._counts.error = str(OSError(code, os.strerror(code)))
        return code

    def lose_power(self) -> None:
        """Discard unsynced changes. The process must have ended."""
        assert self._shadow, "a test that cuts the power must track unsynced changes"
        self._power_losses += 1
        self.outside.lose_power()
        self.lost = self._shadow.lose_power(self._random.draw("power", self._power_losses))

    # --- changes by splitbrain, which are durable at once ---

    def settle(self) -> None:
        """Make everything that has been written so far durable."""
        if self._shadow is not None:
            self._shadow.sync_all()
            self.outside.sync_all()

    def on_put(self, path: Path) -> None:
        if self._shadow is not None and path.is_relative_to(self.path):
            self._shadow.sync_path(f"/{path.relative_to(self.path)}")

    def erase(self) -> None:
        empty_directory(self.path)
        self.settle()

    # --- the program's changes ---

    def on_process_start(self) -> None:
        self.lost, self._is_in_use = None, True
        self._starts += 1
        if self._shadow is not None and not self._is_scanning:
            self._is_scanning = True
            self._loop.post_ns(self._loop.now_ns + _SCAN_NS, self._scan, self._shadow)

    def _scan(self, shadow: Shadow) -> None:
        self._is_scanning = self._is_in_use
        if self._is_in_use:
            shadow.compare()
            self._loop.post_ns(self._loop.now_ns + _SCAN_NS, self._scan, shadow)

    def on_process_exit(self) -> None:
        """Close the process's files. The writes of its unfinished syncs continue in the background."""
        if self._shadow is not None:
            self._shadow.close_all()
        self._is_in_use = False
        self._paths.clear()
        self._syncs.clear()

    def path_of(self, target: int | str) -> str:
        """Return the relative form of a path or of an open file's path, or "" for a removed file."""
        path = self._paths[target] if isinstance(target, int) else target
        return path and (path[1:] or ".")

    def apply(self, change: str, *arguments: Any) -> None:
        """Repeat a change that ``guest.files`` has reported."""
        if change == "no_space":
            self._counts.growths += 1
            self._count_error(errno.ENOSPC)
            return
        if change == "catch_up":
            self._catch_up(*arguments)
            return
        kind = arguments[2] if change == "open" else _MOVES.get(change, change)
        if kind in _FILE_CALLS and self._starts > 1:
            self.file_calls.add(kind)
        self._track_names(change, arguments)
        if self._shadow is not None:
            self._shadow.apply(change, *arguments)

    def _catch_up(self, handle: int) -> None:
        """Find the unreported changes to an open file, or to all files for handle 0."""
        if self._shadow is None:
            return
        if handle not in self._shadow.inodes:
            self._shadow.compare()
        elif self._paths[handle]:
            self._shadow.catch_up(self._shadow.inodes[handle], self._paths[handle])

    def _track_names(self, change: str, arguments: tuple[Any, ...]) -> None:
        if change == "open":
            self._paths[arguments[0]] = arguments[1]
        elif change == "map":
            self._paths[arguments[0]] = self._paths[arguments[1]]
        elif change == "close":
            del self._paths[arguments[0]]
        elif change in ("rename", "unlink", *_MOVES):
            old, removed = arguments[0], arguments[-1]
            for handle, path in self._paths.items():
                if change == "rename" and f"{path}/".startswith(f"{old}/"):
                    self._paths[handle] = removed + path[len(old) :]
                elif f"{path}/".startswith(f"{removed}/"):
                    self._paths[handle] = ""

    # --- syncs ---

    def start_sync(
        self,
        handle: int,
        is_data_only: bool,
        span: tuple[int, int] | None,
        done: Callable[[int], None],
    ) -> None:
        """Sync a file, or all files for handle 0. Pass the error code, or 0, to ``done``.

        Data that other threads write in the meantime does not become durable.
        """
        sync = _Sync(self._due_ns(), self._begin(handle, is_data_only, span), done)
        self._syncs.append(sync)
        self._schedule(sync)

    def sync_now(
        self, handle: int, is_data_only: bool, span: tuple[int, int] | None
    ) -> tuple[int, int]:
        """Sync while the whole process waits. Return the error code or 0, and the duration."""
        end_ns = self._due_ns() + self._extra_ns
        return self._begin(handle, is_data_only, span)(end_ns), end_ns - self._loop.now_ns

    def _due_ns(self) -> int:
        return self._loop.now_ns + int(self._sync_ns * (1 + self._durations.random()))

    def _schedule(self, sync: _Sync) -> None:
        self._loop.post_ns(sync.due_ns + self._extra_ns, self._on_due, sync)

    def _on_due(self, sync: _Sync) -> None:
        if sync in self._syncs and self._loop.now_ns >= sync.due_ns + self._extra_ns:
            self._syncs.remove(sync)
            sync.done(sync.finish(self._loop.now_ns))

    def _begin(
        self, handle: int, is_data_only: bool, span: tuple[int, int] | None
    ) -> Callable[[int], int]:
        """Start a sync. The result finishes it, given the time of its end."""
        shadow, began_ns = self._shadow, self._loop.now_ns
        if shadow is None:
            return lambda _: 0
        inode = shadow.inodes.get(handle)
        if inode is None:
            return self._sync_everything
        if self._paths.get(handle):
            shadow.prepare_sync(inode, self._paths[handle])
        part = span and range(*span)
        was_dirty = inode.content.is_dirty
        has_failed = self.error == errno.EIO and inode.content.mark_clean(part)
        save = None
        if not has_failed and span is None:
            save = shadow.disk.begin_sync(inode, data_only=is_data_only)

        def finish(end_ns: int) -> int:
            if was_dirty:
                self._counts.syncs += 1
                self._counts.sync_ns += end_ns - began_ns
            if has_failed:
                return self._count_error(errno.EIO)
            if save is None:
                shadow.disk.sync(inode, data_only=is_data_only, span=part)
            else:
                save()
            return 0

        return finish

    def _sync_everything(self, end_ns: int) -> int:
        self.settle()
        return 0
