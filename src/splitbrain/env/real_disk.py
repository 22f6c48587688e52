"""A node's files on a real disk, with group commit and simulated power loss.

The node appends on its event loop and requests an fsync with a callback. A worker thread takes all
pending requests, syncs each file once, and delivers the completions to the loop in request order.
The slower the disk, the more entries share each sync.

The two modes differ in where unsynced data is kept:

- **plain** (``power=False``): ``append`` writes straight to the page cache. SIGKILL loses no
  appended data, although a real power loss would.
- **power** (``power=True``): appended data stays in this process until the fsync, so SIGKILL loses
  exactly what a power loss would. This is how the ``power`` fault is injected without affecting the
  machine. To simulate a torn write, :meth:`RealDisk.tear` writes a random prefix of one file's
  unsynced data before the kill.

The interface is :class:`splitbrain.env.Disk`. ``append`` never raises. If it fails, for example
because the disk is full, the next ``fsync`` of that file reports the error. An append waits for any
pending ``replace`` of the same file.
"""

from __future__ import annotations

import contextlib
import functools
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

import msgspec

from splitbrain.env import DiskDone
from splitbrain.env.random import Stream

Deliver = Callable[[Callable[[], None]], None]
"""Schedules a callable on the node's event loop. It is thread-safe and preserves order."""

_TEMPORARY = ".new"


class DiskCounts(msgspec.Struct, frozen=True, kw_only=True):
    """Counters since the disk was opened.

    Attributes:
        appends: calls to ``append``.
        bytes: bytes written by ``append`` and ``replace``.
        fsyncs: calls to ``fsync``.
        syncs: syncs performed by the worker. Several ``fsync`` calls can share one.
        errors: failed requests.
    """

    appends: int
    bytes: int
    fsyncs: int
    syncs: int
    errors: int


class _Request(msgspec.Struct, eq=False):
    """One request to the worker: an action on a file, and the data to write."""

    action: str
    name: str
    data: bytes
    done: DiskDone | None
    error: Exception | None = None
    is_performed: bool = False


class RealDisk:
    """A :class:`splitbrain.env.Disk` backed by one directory.

    Args:
        directory: a directory that holds only the node's files. It is created if needed.
        deliver: schedules completions on the loop, for example ``loop.call_soon_threadsafe``.
        power: whether to keep unsynced data in memory (see the module docstring).

    Raises:
        OSError: the directory cannot be created, read or written.
    """

    def __init__(self, directory: str, deliver: Deliver, *, power: bool = False) -> None:
        self._directory = Path(directory)
        self._directory.mkdir(parents=True, exist_ok=True)
        if not os.access(self._directory, os.W_OK | os.X_OK):
            raise PermissionError(f"no permission to write to {self._directory}")
        for leftover in self._directory.glob(f"*{_TEMPORARY}"):
            leftover.unlink()
        self.power = power
        self.extra_ms = 0.0
        self.error: int | None = None
        """An injected errno, such as ENOSPC or EIO, that fails every write and sync."""
        self._deliver = deliver
        self._names = {path.name for path in self._directory.iterdir() if path.is_file()}
        self._unwritten: dict[str, bytearray] = {}  # appended, but not yet written to the file
        self._errors: dict[str, OSError] = {}  # append errors for the next fsync to report
        # In plain mode, the number of pending writes that appends to each file must wait for.
        self._pending_actions: dict[str, int] = {}
        self._queue: deque[_Request] = deque()
        self._current_batch: list[_Request] = []
        self._wake = threading.Condition()
        self._closed = False
        # Held by the worker while it performs a batch, and by ``tear``.
        self._batch_lock = threading.Lock()
        self._frozen = False
        # _io_lock protects the attributes below. It is taken by the worker and, in plain mode, by
        # appends. It is never held during a sync, because that would block the node's loop.
        self._io_lock = threading.Lock()
        self._descriptors: dict[str, int] = {}
        self._removed: set[str] = set()  # power mode: files whose removal is not durable yet
        # Whether the directory has unsynced changes. This starts as True because the previous
        # process may have been killed between a rename and its sync. Without a directory sync,
        # later writes to the renamed file could be lost along with the rename.
        self._directory_changed = True
        self._appends = self._bytes = self._fsyncs = self._syncs = self._failures = 0
        self._worker = threading.Thread(target=self._run_worker, name="disk", daemon=True)
        self._worker.start()

    # -- the Disk protocol, on the loop ------------------------------------------------------

    def files(self) -> tuple[str, ...]:
        return tuple(sorted(self._names))

    def read(self, name: str) -> bytes:
        """Wait for pending requests, then return the whole file, including unsynced data."""
        _check(name)
        with self._wake:
            self._wake.wait_for(
                lambda: self._frozen or not (self._queue or self._current_batch)
            )
        unwritten = bytes(self._unwritten.get(name, b""))
        with self._io_lock:
            path = self._directory / name
            if name not in self._names or name in self._removed or not path.exists():
                return unwritten
            return path.read_bytes() + unwritten

    def append(self, name: str, data: bytes) -> None:
        """Append to the file. Any error is reported by the next ``fsync``."""
        _check(name)
        self._appends += 1
        self._bytes += len(data)
        self._names.add(name)
        if self.power or self._pending_actions.get(name):
            self._unwritten.setdefault(name, bytearray()).extend(data)
        else:
            self._write_through(name, data)

    def fsync(self, name: str, done: DiskDone) -> None:
        """Make all earlier appends to the file durable, then call ``done``."""
        _check(name)
        self._fsyncs += 1
        self._names.add(name)
        request = _Request("sync", name, bytes(self._unwritten.pop(name, b"")), done)
        request.error = self._errors.pop(name, None)
        self._submit(request)

    def replace(self, name: str, data: bytes, done: DiskDone) -> None:
        """Replace the file atomically and durably, by syncing and renaming a temporary file."""
        _check(name)
        self._bytes += len(data)
        self._names.add(name)
        self._unwritten.pop(name, None)
        self._errors.pop(name, None)
        self._submit(_Request("replace", name, bytes(data), done))

    def remove(self, name: str) -> None:
        """Remove the file. In power mode, a power loss before the next sync restores it."""
        _check(name)
        self._names.discard(name)
        self._unwritten.pop(name, None)
        self._errors.pop(name, None)
        self._submit(_Request("remove", name, b"", None))

    def _write_through(self, name: str, data: bytes) -> None:
        try:
            with self._io_lock:
                if not self._frozen:
                    self._raise_injected_error(name)
                    self._write(name, data)
        except OSError as error:
            self._errors.setdefault(name, error)

    # -- faults and counters -----------------------------------------------------------------

    def tear(self, stream: Stream) -> dict[str, int | str]:
        """Write a random prefix of one file's unsynced data, then stop all disk activity.

        The result names the ``file`` and counts the unsynced bytes that were ``kept`` and ``lost``.
        ``file`` is empty if all data was already durable. No request completes afterward, because
        the node is about to be killed.

        Raises:
            ValueError: the disk is not in power mode.
        """
        if not self.power:
            raise ValueError(
                "cannot simulate a torn write, because power-loss simulation is disabled on "
                "this node. Start the node with 'power: true' in its configuration"
            )
        with self._batch_lock:
            self._frozen = True
            with self._wake:
                self._wake.notify_all()
            pending: dict[str, bytes] = {}
            with self._wake:
                for request in (*self._current_batch, *self._queue):
                    if request.action == "sync" and request.data and not request.is_performed:
                        pending[request.name] = pending.get(request.name, b"") + request.data
            for name, unwritten in self._unwritten.items():
                pending[name] = pending.get(name, b"") + bytes(unwritten)
            if not pending:
                return {"file": "", "kept": 0, "lost": 0}
            name = stream.choice(sorted(pending))
            kept = stream.randrange(len(pending[name]))
            with self._io_lock:
                self._write(name, pending[name][:kept])
            return {"file": name, "kept": kept, "lost": len(pending[name]) - kept}

    def counts(self) -> DiskCounts:
        return DiskCounts(
            appends=self._appends,
            bytes=self._bytes,
            fsyncs=self._fsyncs,
            syncs=self._syncs,
            errors=self._failures,
        )

    def close(self) -> None:
        """Complete all requests and stop the worker. In power mode, unsynced data is lost."""
        with self._wake:
            self._closed = True
            self._wake.notify()
        self._worker.join()
        for descriptor in self._descriptors.values():
            os.close(descriptor)
        self._descriptors.clear()

    # -- the worker --------------------------------------------------------------------------

    def _submit(self, request: _Request) -> None:
        if not self.power and (request.action != "sync" or request.data):
            self._pending_actions[request.name] = self._pending_actions.get(request.name, 0) + 1
        with self._wake:
            self._queue.append(request)
            self._wake.notify_all()

    def _run_worker(self) -> None:
        while True:
            with self._wake:
                self._wake.wait_for(lambda: self._queue or self._closed)
                if not self._queue:
                    return
                self._current_batch = list(self._queue)
                self._queue.clear()
            if self.extra_ms:
                time.sleep(self.extra_ms / 1000)
            with self._batch_lock:
                if self._frozen:
                    return
                for group in _groups(self._current_batch):
                    self._perform(group)
            with self._wake:
                requests, self._current_batch = self._current_batch, []
                self._wake.notify_all()
            self._deliver(functools.partial(self._complete, requests))

    def _perform(self, group: list[_Request]) -> None:
        """Perform a group of requests as a single action on one file."""
        first = group[0]
        try:
            if first.action != "remove":
                self._raise_injected_error(first.name)
            if first.action == "replace":
                self._replace(first.name, first.data)
            elif first.action == "remove":
                self._remove(first.name)
            else:
                self._sync(first.name, b"".join(request.data for request in group))
        except OSError as error:
            for request in group:
                request.error = request.error or error
        for request in group:
            request.is_performed = True

    def _sync(self, name: str, data: bytes) -> None:
        with self._io_lock:
            if data:
                self._write(name, data)
            descriptor = self._open(name)
        self._syncs += 1
        try:
            os.fdatasync(descriptor)  # only this thread closes descriptors
        except OSError:
            self._rewrite(name)
            raise
        self._sync_directory()

    def _raise_injected_error(self, name: str) -> None:
        if self.error is not None:
            raise OSError(self.error, f"{os.strerror(self.error)} (injected)", name)

    def _rewrite(self, name: str) -> None:
        """Rewrite a file after a failed sync, so that its pages become dirty again.

        The kernel marks pages as clean even if their sync fails, so the next sync would succeed
        without writing them. A process that then read them from the page cache, perhaps after a
        restart, would wrongly assume that they were durable.
        """
        with (
            contextlib.suppress(OSError),
            self._io_lock,
            (self._directory / name).open("r+b") as file,
        ):
            data = file.read()
            file.seek(0)
            file.write(data)

    def _replace(self, name: str, data: bytes) -> None:
        temporary = self._directory / (name + _TEMPORARY)
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
        try:
            _write_all(descriptor, data)
            self._syncs += 1
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        with self._io_lock:
            self._close_file(name)
            self._removed.discard(name)
            temporary.rename(self._directory / name)
            self._directory_changed = True
        self._sync_directory()

    def _remove(self, name: str) -> None:
        with self._io_lock:
            if self.power:
                self._removed.add(name)
            else:
                self._unlink(name)

    def _write(self, name: str, data: bytes) -> None:
        _write_all(self._open(name), data)

    def _open(self, name: str) -> int:
        if name in self._removed:
            self._unlink(name)
        descriptor = self._descriptors.get(name)
        if descriptor is None:
            path = self._directory / name
            self._directory_changed |= not path.exists()
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
            self._descriptors[name] = descriptor
        return descriptor

    def _unlink(self, name: str) -> None:
        self._close_file(name)
        (self._directory / name).unlink(missing_ok=True)
        self._removed.discard(name)
        self._directory_changed = True

    def _close_file(self, name: str) -> None:
        descriptor = self._descriptors.pop(name, None)
        if descriptor is not None:
            os.close(descriptor)

    def _sync_directory(self) -> None:
        """Make the file creations, renames and removals since the last call durable."""
        with self._io_lock:
            for name in tuple(self._removed):
                self._unlink(name)
            if not self._directory_changed:
                return
            # Clear the flag first, because changes made during the sync require another sync.
            self._directory_changed = False
        directory = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(directory)
        except OSError:
            self._directory_changed = True
            raise
        finally:
            os.close(directory)

    def _complete(self, requests: list[_Request]) -> None:
        """Write the appends that were waiting for these requests, then call each ``done``.

        This runs on the event loop.
        """
        for request in requests:
            if self.power or (request.action == "sync" and not request.data):
                continue
            self._pending_actions[request.name] -= 1
            if not self._pending_actions[request.name]:
                del self._pending_actions[request.name]
                if unwritten := self._unwritten.pop(request.name, b""):
                    self._write_through(request.name, bytes(unwritten))
        for request in requests:
            self._failures += request.error is not None
            if request.done is not None:
                request.done(request.error)


def _groups(requests: list[_Request]) -> list[list[_Request]]:
    """Group the syncs of each file so that they can be performed together.

    A replace or remove of any file closes all open groups, so that a later request never becomes
    durable before it.
    """
    groups: list[list[_Request]] = []
    open_groups: dict[str, list[_Request]] = {}
    for request in requests:
        if request.action != "sync":
            open_groups.clear()
            groups.append([request])
        elif request.name in open_groups:
            open_groups[request.name].append(request)
        else:
            open_groups[request.name] = group = [request]
            groups.append(group)
    return groups


def _write_all(descriptor: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]


def _check(name: str) -> None:
    is_flat = bool(name) and "/" not in name and not name.endswith(_TEMPORARY)
    assert is_flat, f"invalid file name {name!r}"
