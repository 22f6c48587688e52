"""The disk of a simulated node, which distinguishes visible data from durable data.

Each file has visible contents and durable contents. They differ by the appends, replacements and
removals that have not been synced yet.

- After a **kill**, the visible data remains, as it would in the page cache, but is still not
  durable.
- After a **power** loss, the durable data remains, plus a random prefix of the unsynced appended
  bytes. The prefix can be empty or complete.
- In both cases, a random prefix of the pending requests (often empty) has taken effect without the
  node being notified. A replacement is therefore atomic, and a request is durable only if all
  earlier requests are.

Syncs take time and run one at a time. All requests that arrive during a sync share the next one
(group commit), and complete in order.

    >>> from splitbrain.env.random import Random
    >>> from splitbrain.substrates.sim.loop import SimLoop
    >>> disk = SimDisk(SimLoop(), Random(1))
    >>> disk.append("log", b"abc"); disk.kill(); disk.read("log")
    b'abc'
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable

import msgspec

from splitbrain.env import DiskDone
from splitbrain.env.random import Draws, Random
from splitbrain.substrates.sim.loop import SimLoop

_MS = 1_000_000


class SimDiskCounts(msgspec.Struct, frozen=True, kw_only=True):
    """Request counts, and the number of syncs that served those requests."""

    appends: int
    fsyncs: int
    syncs: int


class _File:
    """A file's visible contents (``data``, ``exists``) and its durable contents.

    If ``extends_durable`` is true, the durable contents are ``data[:synced]``, and
    ``is_name_durable`` records whether the directory entry is durable. Otherwise the file has been
    replaced or removed, and the durable contents are ``old_durable``, where None means that no file
    existed.
    """

    __slots__ = (
        "data",
        "error",
        "exists",
        "extends_durable",
        "is_name_durable",
        "old_durable",
        "synced",
    )

    def __init__(self) -> None:
        self.data = bytearray()
        self.exists = True
        self.synced = 0
        self.extends_durable = True
        self.is_name_durable = False
        self.old_durable: bytes | None = None
        self.error: OSError | None = None

    def detach_durable(self) -> None:
        """Start new visible contents, preserving the durable contents."""
        if self.extends_durable:
            self.old_durable = bytes(self.data[: self.synced]) if self.is_name_durable else None
            self.extends_durable = False
        self.data = bytearray()
        self.synced = 0

    def mark_durable(self, data: bytearray, length: int) -> None:
        """Record that ``data[:length]`` is durable, even if it is no longer visible."""
        if self.data is data and self.exists:
            self.extends_durable = self.is_name_durable = True
            self.synced = max(self.synced, length)
        else:
            self.old_durable = bytes(data[:length])

    def mark_removed(self, data: bytearray) -> None:
        """Record that the removal that created the buffer ``data`` is durable."""
        if self.data is data and not self.exists:
            self.extends_durable, self.is_name_durable, self.synced = True, False, 0
        elif not self.extends_durable:
            self.old_durable = None


class _DiskRequest:
    """A pending sync or replacement."""

    __slots__ = ("data", "done", "existed", "file", "length", "old_data", "removed")

    def __init__(
        self,
        file: _File,
        done: DiskDone,
        old_data: bytearray | None = None,
        existed: bool = True,
    ) -> None:
        self.file = file
        self.data = file.data
        self.length = len(file.data)
        self.done = done
        self.old_data = old_data
        """For a replacement, the previous visible contents, if the file ``existed``."""
        self.existed = existed
        self.removed: list[tuple[_File, bytearray]] = []


class SimDisk:
    """A node's disk, shared by all incarnations of the node.

    Args:
        random: the source of randomness for this disk.
        fsync_ns: the minimum duration of a sync.
        jitter_ns: the maximum additional random duration.
        grid_ns: if nonzero, completion times are rounded up to a multiple of this.
    """

    def __init__(
        self,
        loop: SimLoop,
        random: Random,
        *,
        fsync_ns: int = _MS // 2,
        jitter_ns: int = _MS // 2,
        grid_ns: int = 0,
    ) -> None:
        self._loop = loop
        self._random = random
        self._draws = Draws(random, "sync")
        self._fsync_ns, self._jitter_ns, self._grid_ns = fsync_ns, jitter_ns, grid_ns
        self._files: dict[str, _File] = {}
        self._queue: list[_DiskRequest] = []
        self._running: list[_DiskRequest] = []
        self._removed: list[tuple[_File, bytearray]] = []
        self._incarnation = 0
        self._death_count = 0
        self.on_completion: Callable[[tuple[DiskDone, Exception | None]], None] = _without_node
        """Delivers a completion to the node."""
        self._appends = self._fsyncs = self._syncs = 0
        self.extra_ns = 0
        """The delay that the ``disk-slow`` fault adds to each sync."""
        self.error: int | None = None
        """An injected errno, such as ENOSPC or EIO, that fails every write and sync."""

    @property
    def has_unreported_error(self) -> bool:
        """Whether a write has failed, and the next sync has yet to report the error."""
        return any(file.error is not None for file in self._files.values())

    # -- the Disk protocol -------------------------------------------------------------------

    def files(self) -> tuple[str, ...]:
        return tuple(sorted(name for name, file in self._files.items() if file.exists))

    def read(self, name: str) -> bytes:
        """Return the file's visible contents. A missing file reads as empty."""
        file = self._files.get(name)
        return bytes(file.data) if file is not None else b""

    def append(self, name: str, data: bytes) -> None:
        """Append to the file. Any error is reported by the file's next fsync."""
        self._appends += 1
        file = self._open(name)
        if self.error is not None:
            file.error = self._failure(name)
        else:
            file.data += data

    def fsync(self, name: str, done: DiskDone) -> None:
        """Make all earlier appends to the file durable, then call ``done``."""
        self._fsyncs += 1
        self._submit(_DiskRequest(self._open(name), done))

    def replace(self, name: str, data: bytes, done: DiskDone) -> None:
        """Replace the file's contents atomically and durably, then call ``done``."""
        self._fsyncs += 1
        existed = name in self._files and self._files[name].exists
        file = self._open(name)
        old_data = file.data
        file.detach_durable()
        file.data += data
        file.error = None
        self._submit(_DiskRequest(file, done, old_data, existed))

    def remove(self, name: str) -> None:
        """Remove the file. The next sync makes the removal durable."""
        file = self._files.get(name)
        if file is None or not file.exists:
            return
        file.detach_durable()
        file.exists = False
        file.error = None
        self._removed.append((file, file.data))

    def plant(self, name: str, data: bytes) -> None:
        """Write a file from outside the node. It is durable immediately."""
        file = self._open(name)
        file.detach_durable()
        file.data += data
        file.error = None
        file.mark_durable(file.data, len(file.data))

    def _open(self, name: str) -> _File:
        file = self._files.get(name)
        if file is None:
            assert name, "the file name is empty"
            assert "/" not in name, f"invalid file name {name!r}"
            file = self._files[name] = _File()
        file.exists = True
        return file

    def durable(self, name: str) -> bytes:
        """Return the bytes of the file that are guaranteed to survive a power loss now."""
        file = self._files.get(name)
        if file is None:
            return b""
        return (
            bytes(file.data[: file.synced]) if file.extends_durable else file.old_durable or b""
        )

    # -- syncs -------------------------------------------------------------------------------

    def _submit(self, request: _DiskRequest) -> None:
        request.removed, self._removed = self._removed, []
        self._queue.append(request)
        if not self._running:
            self._start_sync()

    def _start_sync(self) -> None:
        self._running, self._queue = self._queue, []
        self._syncs += 1
        duration_ns = self._fsync_ns + int(self._draws.at(self._syncs) * self._jitter_ns)
        end_ns = self._loop.now_ns + duration_ns + self.extra_ns
        if self._grid_ns:
            end_ns = -(-end_ns // self._grid_ns) * self._grid_ns
        self._loop.post_ns(end_ns, self._finish_sync, self._incarnation)

    def _finish_sync(self, incarnation: int) -> None:
        if incarnation != self._incarnation:
            return
        requests, self._running = self._running, []
        completions = [(request.done, self._complete_request(request)) for request in requests]
        if self._queue:
            self._start_sync()
        for completion in completions:
            self.on_completion(completion)

    def _complete_request(self, request: _DiskRequest) -> OSError | None:
        file = request.file
        error = self._failure("sync") if self.error is not None else None
        if request.old_data is None:
            error, file.error = file.error or error, None
        if error is not None:
            self._removed[:0] = request.removed
            if file.data is request.data:
                _undo_replace(request)
            return error
        for file_removed, data in request.removed:
            file_removed.mark_removed(data)
        file.mark_durable(request.data, request.length)
        return None

    def _failure(self, what: str) -> OSError:
        code = self.error or errno.EIO
        return OSError(code, f"{os.strerror(code)} (injected): {what}")

    # -- kills and power loss ----------------------------------------------------------------

    def kill(self) -> None:
        """Simulate a kill: data stays visible, and pending requests never complete."""
        self._die(durable=False)

    def power(self) -> None:
        """Simulate a power loss: durable data survives, and possibly some unsynced data."""
        self._die(durable=True)
        for name in sorted(self._files):
            file = self._files[name]
            if file.extends_durable and file.exists:
                surviving = self._surviving_bytes(name, len(file.data) - file.synced)
                content: bytes | None = bytes(file.data[: file.synced + surviving])
                if not file.is_name_durable and not surviving:
                    content = None
            else:
                content = None if file.extends_durable else file.old_durable
            del self._files[name]
            if content is not None:
                new_file = self._files[name] = _File()
                new_file.data += content
                new_file.synced, new_file.is_name_durable = len(content), True
        self._removed.clear()

    def _die(self, *, durable: bool) -> None:
        """Drop the pending requests, except those that have already taken effect."""
        self._incarnation += 1
        requests = self._running + self._queue
        completed_count = int(
            max(0.0, self._fraction("under way") * 2 - 1) * (len(self._running) + 1)
        )
        removals: list[tuple[_File, bytearray]] = []
        undone_files: list[_File] = []
        for number, request in enumerate(requests):
            removals += [
                removal for removal in request.removed if removal[0] not in undone_files
            ]
            if number >= completed_count:
                if request.old_data is not None and request.file not in undone_files:
                    undone_files.append(request.file)
                    _undo_replace(request)
            elif durable:
                for file, data in request.removed:
                    file.mark_removed(data)
                request.file.mark_durable(request.data, request.length)
        # If a replace did not take effect, neither did a later removal of that file.
        self._removed = removals + [
            removal for removal in self._removed if removal[0] not in undone_files
        ]
        self._running, self._queue = [], []
        for file in self._files.values():
            file.error = None  # the error belonged to the dead incarnation
        self._death_count += 1

    def _surviving_bytes(self, name: str, unsynced: int) -> int:
        """Choose how many unsynced bytes reached the disk anyway."""
        if not unsynced:
            return 0
        draw = self._fraction("tear", name)
        if draw < 0.4:
            return 0
        if draw < 0.6:
            return unsynced
        return int(self._fraction("prefix", name) * unsynced)

    def _fraction(self, *names: str) -> float:
        return self._random.fraction("death", self._death_count, *names)

    def counts(self) -> SimDiskCounts:
        return SimDiskCounts(appends=self._appends, fsyncs=self._fsyncs, syncs=self._syncs)


def _undo_replace(request: _DiskRequest) -> None:
    """Undo a replacement that did not take effect, along with all later writes."""
    if request.old_data is not None:
        request.file.data, request.file.exists = request.old_data, request.existed


def _without_node(completion: tuple[DiskDone, Exception | None]) -> None:
    raise AssertionError(
        "internal error in the simulator: an I/O request completed on a disk that is not "
        "attached to a node"
    )
