"""Undoes the changes that an attempt has made to the files outside the test.

The sweep's process and its servers outlive an attempt, so the overlay cannot be replaced. Instead,
each path that differs from the *baseline* is restored through the overlay. The baseline consists of
the machine's files, and of the changes that were made while ``keeping``.

This runs inside the sandbox, so even a mistake cannot reach a real file.
"""

from __future__ import annotations

import contextlib
import gc
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping

from splitbrain.substrates.sandbox.paths import CACHES, SHARED_MEMORY, is_within

_Signature = tuple[int, ...] | None
"""Differs whenever a file has changed. It is None if the file is missing."""
_OWN_PREFIX = "splitbrain-"
_MISSING = "/nonexistent/missing"


class Layers:
    """The layers of one sandbox.

    Args:
        layers: as in ``Description``.
        machine: the directory that has the machine's files.
        directory: a private one, for copies.
        exempt: the patterns of the paths that are never restored.
        in_use: returns the sockets and working directories of the running processes, and the files
            that those other than this one have open.
    """

    def __init__(
        self,
        layers: Mapping[str, str],
        machine: str,
        directory: str,
        exempt: Collection[str],
        in_use: Callable[[], Collection[str]],
    ) -> None:
        self._layers = layers
        self._machine = machine
        self._directory = directory
        self._exempt = exempt
        self._in_use = in_use
        self._baseline: dict[str, _Signature] = {}
        self._copies: dict[str, str] = {}
        """For each path that was kept, its copy, which is missing if the file was."""
        self._copy_count = 0
        self._lasting: set[str] = set()
        """The files that this process has opened for all attempts."""
        self._replaced: set[str] = set()
        """Those that it had open when the last reset replaced them."""
        self.shared_files: list[str] = []
        """The lasting files that an attempt has changed, and that the next one can read again."""

    def keep(self) -> None:
        """Add all changes so far to the baseline."""
        self._keep(self._scan(), self._baseline)
        self._lasting.update(_own_files())

    @contextlib.contextmanager
    def keeping(self) -> Iterator[None]:
        """Add the changes during a block to the baseline, but not earlier ones."""
        before, earlier_files = self._scan(), _own_files()
        try:
            yield
        finally:
            self._keep(self._scan(), before)
            self._lasting.update(_own_files().keys() - earlier_files)

    def _keep(
        self, signatures: Mapping[str, _Signature], before: Mapping[str, _Signature]
    ) -> None:
        for path in _differing(signatures, before):
            self._copy_count += 1
            copy = f"{self._directory}/kept-{self._copy_count}"
            if signatures.get(path) is not None:
                with contextlib.suppress(OSError):  # a server may have removed it
                    _copy(path, copy)
            self._copies[path] = copy
            self._baseline[path] = signatures.get(path)

    def reset(self) -> list[str]:
        """Restore the baseline, except for what is meant to outlive an attempt.

        The test's process may still have a file of the attempt open, as through an exception's
        traceback. That file is replaced. A log is restored in place, so that it can still be written.

        Returns:
            The paths that it has removed or whose contents it has restored, parents first.
        """
        signatures = self._scan()
        paths = _differing(signatures, self._baseline)
        if not paths:
            return []
        own_files = _own_files()
        logs = {path for path, flags in own_files.items() if flags & os.O_APPEND}
        prefixes = tuple(self._lasting)  # SQLite opens its further files later
        lasting = {path for path in own_files if path.startswith(prefixes)}
        self.shared_files = [
            path
            for path in paths
            if path in lasting - logs and _has_data(path, own_files[path])
        ]
        paths = self._without_used(paths, lasting - logs)
        self._replaced = (own_files.keys() & paths) - logs
        for path in filter(signatures.get, reversed(paths)):
            with contextlib.suppress(OSError):  # a directory may have a file that is in use
                if path in logs:
                    os.truncate(path, 0)
                else:
                    self._remove_unless_original(path)
        for path in paths:
            with contextlib.suppress(OSError):
                _copy(self._original(path), path)
            self._baseline[path] = _signature(path)
        return [path for path in paths if not _is_directory(path)]

    def stale_files(self) -> list[str]:
        """Return the files that the last reset has replaced, whose old versions are still open."""
        if not self._replaced:
            return []
        gc.collect()
        own_files = _own_files()
        return sorted(path for path in self._replaced if f"{path} (deleted)" in own_files)

    def _original(self, path: str) -> str:
        return self._copies.get(path, self._on_machine(path))

    def _on_machine(self, path: str) -> str:
        """The sandbox's own shared memory does not cover that of the machine."""
        return _MISSING if is_within(path, [SHARED_MEMORY]) else self._machine + path

    def _without_used(self, paths: list[str], own_files: Collection[str]) -> list[str]:
        """A server that a fixture has started keeps all of a new directory in which it runs."""
        used = {*self._in_use(), *own_files}
        homes = [path for path in used if os.path.isdir(path) and self._is_new(path)]
        return [path for path in paths if path not in used and not is_within(path, homes)]

    def _is_new(self, path: str) -> bool:
        return path not in self._layers and not os.path.lexists(self._on_machine(path))

    def _remove_unless_original(self, path: str) -> None:
        if not _is_directory(path):
            os.unlink(path)
        elif not (_is_directory(self._original(path)) or self._is_private(path)):
            os.rmdir(path)

    def _scan(self) -> dict[str, _Signature]:
        """Return the signature of each path that may differ from the machine's, parents first."""
        signatures: dict[str, _Signature] = {}
        for directory, upper in self._layers.items():
            self._scan_directory(directory, upper, signatures)
        return signatures

    def _scan_directory(
        self, directory: str, upper: str, signatures: dict[str, _Signature]
    ) -> None:
        """Below anything but a directory, even a link to one, the machine's files are missing."""
        signature = signatures.get(directory, (stat.S_IFDIR,))
        exists = signature is not None and stat.S_ISDIR(signature[0])
        names = _names(self._on_machine(directory))
        if exists:
            names = _names(upper) | (names ^ _names(directory))
        for name in names:
            path = os.path.join(directory, name)
            if path in self._layers or self._is_exempt(path):
                continue
            signatures[path] = _signature(path) if exists else None
            self._scan_directory(path, f"{upper}/{name}", signatures)

    def _is_exempt(self, path: str) -> bool:
        if CACHES.search(path) or is_within(path, self._exempt) or os.path.ismount(path):
            return True
        if os.path.dirname(path) == SHARED_MEMORY and not _is_directory(path):
            return True  # a server may use a segment without having it open
        return os.path.basename(path).startswith(_OWN_PREFIX) and self._is_private(path)

    def _is_private(self, path: str) -> bool:
        """Libraries create a private temporary directory once, and then keep using its name."""
        is_temporary = is_within(path, [tempfile.gettempdir()]) and self._is_new(path)
        return is_temporary and _signature(path) == (stat.S_IFDIR | stat.S_IRWXU,)


def _own_files() -> dict[str, int]:
    """Return the files that this process has open, with the flags of all their descriptors."""
    import fcntl  # the pytest plugin imports this module on Windows, which has no fcntl

    files: dict[str, int] = {}
    for number in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):  # it may have been closed
            link = f"/proc/self/fd/{number}"
            if os.path.isfile(link):
                path = os.readlink(link)
                files[path] = files.get(path, 0) | fcntl.fcntl(int(number), fcntl.F_GETFL)
    return files


def _has_data(path: str, flags: int) -> bool:
    """Even a reader of SQLite changes the index of its write-ahead log, and creates an empty log."""
    is_readable = flags & os.O_ACCMODE != os.O_WRONLY
    return is_readable and not path.endswith("-shm") and os.path.getsize(path) > 0


def _differing(now: Mapping[str, _Signature], before: Mapping[str, _Signature]) -> list[str]:
    """A path that has left the layer is missing. Parents come first."""
    paths = now.keys() | before.keys()
    return sorted(path for path in paths if path not in before or now.get(path) != before[path])


def _signature(path: str) -> _Signature:
    try:
        status = os.lstat(path)
    except OSError:
        return None
    if stat.S_ISDIR(status.st_mode):
        return (status.st_mode,)
    return status.st_mode, status.st_ino, status.st_size, status.st_ctime_ns


def _is_directory(path: str) -> bool:
    return os.path.isdir(path) and not os.path.islink(path)


def _names(directory: str) -> set[str]:
    try:
        return set(os.listdir(directory)) if _is_directory(directory) else set()
    except OSError:
        return set()


def _copy(source: str, target: str) -> None:
    """Copy a file or a link, or a directory without its contents."""
    status = os.lstat(source)
    if stat.S_ISDIR(status.st_mode):
        os.makedirs(target, exist_ok=True)
        shutil.copymode(source, target)
    elif stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode):
        shutil.copy2(source, target, follow_symlinks=False)
    else:
        return
    if os.geteuid() == 0:
        os.lchown(target, status.st_uid, status.st_gid)
