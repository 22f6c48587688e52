"""The disk of a simulated node: visible data, and durable data.

Each file has two contents: the visible one, and the durable one.  They differ by what was appended,
replaced or removed and not yet synced.

- **kill**: the visible data stay, as in the page cache, but are still not durable.
- **power**: the durable data stay, and a random prefix of the bytes that were appended and not
  synced: all, none, or any number.
- Of the pending requests, the first few (a random number, often none) have taken effect, although
  the node was not notified; later ones have not.  So a replace is atomic, and nothing is durable
  unless everything before it is.

Syncs take time, and the disk does one at a time.  All requests that arrive meanwhile share the next one
(group commit), and complete in their order.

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
    """The numbers of requests, and of the syncs that they have shared."""

    appends: int
    fsyncs: int
    syncs: int


class _File:
    """A file: its visible content (``data``, ``exists``) and its durable one.

    If ``extends_durable``, the durable content is ``data[:synced]``, and the name itself is durable if
    ``is_name_durable``.  Otherwise the durable content is ``old_durable``, from before a replace or a
    removal; None: there was no file.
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
        """Start a new visible content, and keep the durable one."""
        if self.extends_durable:
            self.old_durable = bytes(self.data[: self.synced]) if self.is_name_durable else None
            self.extends_durable = False
        self.data = bytearray()
        self.synced = 0

    def mark_durable(self, data: bytearray, length: int) -> None:
        """``data[:length]`` has become durable, even if it is not visible any more."""
        if self.data is data and self.exists:
            self.extends_durable = self.is_name_durable = True
            self.synced = max(self.synced, length)
        else:
            self.old_durable = bytes(data[:length])

    def mark_removed(self, data: bytearray) -> None:
        """The removal that left ``data`` has become durable."""
        if self.data is data and not self.exists:
            self.extends_durable, self.is_name_durable, self.synced = True, False, 0
        elif not self.extends_durable:
            self.old_durable = None


class _DiskRequest:
    """A sync of the bytes so far, or a replace."""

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
        """For a replace: the visible content before it, if the file ``existed``."""
        self.existed = existed
        self.removed: list[tuple[_File, bytearray]] = []


class SimDisk:
    """A node's disk, which all incarnations of the node share.

    Args:
        random: the random numbers of this disk.
        fsync_ns: least duration of a sync.
        jitter_ns: the limit of a further random duration.
        grid_ns: ends of syncs are rounded up to multiples of this; 0 for none.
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
        """Runs a completion on the node."""
        self._appends = self._fsyncs = self._syncs = 0
        self.extra_ns = 0
        """The additional duration of syncs: the fault ``disk-slow``."""
        self.error: int | None = None
        """The errno of every write and sync, such as ENOSPC or EIO; None: they succeed."""

    @property
    def has_unreported_error(self) -> bool:
        """Whether a write has failed that the next sync will report to the node."""
        return any(file.error is not None for file in self._files.values())

    # -- the Disk protocol -------------------------------------------------------------------

    def files(self) -> tuple[str, ...]:
        return tuple(sorted(name for name, file in self._files.items() if file.exists))

    def read(self, name: str) -> bytes:
        """The visible content of the file; empty if there is none."""
        file = self._files.get(name)
        return bytes(file.data) if file is not None else b""

    def append(self, name: str, data: bytes) -> None:
        """Append to the file; the next fsync of the file reports errors."""
        self._appends += 1
        file = self._open(name)
        if self.error is not None:
            file.error = self._failure(name)
        else:
            file.data += data

    def fsync(self, name: str, done: DiskDone) -> None:
        """Make durable what was appended so far, then call ``done``."""
        self._fsyncs += 1
        self._submit(_DiskRequest(self._open(name), done))

    def replace(self, name: str, data: bytes, done: DiskDone) -> None:
        """Make ``data`` the content, atomically and durably, then call ``done``."""
        self._fsyncs += 1
        existed = name in self._files and self._files[name].exists
        file = self._open(name)
        old_data = file.data
        file.detach_durable()
        file.data += data
        file.error = None
        self._submit(_DiskRequest(file, done, old_data, existed))

    def remove(self, name: str) -> None:
        """Remove the file; the next sync makes that durable."""
        file = self._files.get(name)
        if file is None or not file.exists:
            return
        file.detach_durable()
        file.exists = False
        file.error = None
        self._removed.append((file, file.data))

    def plant(self, name: str, data: bytes) -> None:
        """Write a file from outside the node; it is durable at once."""
        file = self._open(name)
        file.detach_durable()
        file.data += data
        file.error = None
        file.mark_durable(file.data, len(file.data))

    def _open(self, name: str) -> _File:
        file = self._files.get(name)
        if file is None:
            assert name, "a file needs a name"
            assert "/" not in name, f"not a flat name: {name!r}"
            file = self._files[name] = _File()
        file.exists = True
        return file

    def durable(self, name: str) -> bytes:
        """What a loss of power now would leave of the file at least."""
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

    # -- deaths ------------------------------------------------------------------------------

    def kill(self) -> None:
        """The node was killed: its data stay visible, and pending requests do not complete."""
        self._die(durable=False)

    def power(self) -> None:
        """The node has lost power: only durable data stay, and perhaps a part of the others."""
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
            file.error = None  # only the program that has died would have got it
        self._death_count += 1

    def _surviving_bytes(self, name: str, unsynced: int) -> int:
        """How many of the unsynced bytes have reached the disk nevertheless."""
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
    """Undo a replace that did not take effect, and everything after it."""
    if request.old_data is not None:
        request.file.data, request.file.exists = request.old_data, request.existed


def _without_node(completion: tuple[DiskDone, Exception | None]) -> None:
    raise AssertionError("a disk without a node completed a request")
