"""Tracks the files that a node writes outside its data directory, which no power loss affects.

Most are harmless, such as logs. But if a node reads one back after a power loss, it may have
recovered data that a real power loss would have destroyed. See ``checkers.runs.outside_files``.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
import zlib
from pathlib import Path
from typing import Any, Final

from splitbrain.substrates.sim.python.shadow import real_files

_NAMES_MAX: Final = 10
_COMPARED_BYTES_MAX: Final = 1 << 24
_DISPOSABLE: Final = re.compile(r"[/._-](?:pid|lock|lck)(?:file)?$", re.IGNORECASE)
"""The names of files that programs read after a restart, although they hold no data."""


class OutsideFiles:
    """The outside files of the node whose directory is ``root``. All paths are real.

    ``guest.outside`` reports Python's calls. Scanning ``root`` also finds what C code wrote there.

    Attributes:
        synced_sizes: the durable length of each file, by inode number, in case it is moved into
            the data directory.
    """

    def __init__(self, root: Path) -> None:
        self.synced_sizes: dict[int, int] = {}
        self._root = root.resolve()
        self._written: set[str] = set()
        self._settled: dict[str, tuple[int, int]] = {}
        """The size and checksum that each file had at the end of the setup."""
        self._survivors: set[str] = set()
        """The files that still hold what the node wrote between the setup and a power loss."""
        self._recovered: set[str] = set()

    def apply(self, call: str, *arguments: Any) -> None:
        getattr(self, f"_{call}")(*arguments)

    def _open(self, path: str, flags: int, number: int, size: int) -> None:
        if not size:
            self._survivors.discard(path)
            self.synced_sizes.pop(number, None)
        if flags & os.O_DSYNC:
            self._sync(number, sys.maxsize)
        if flags & os.O_ACCMODE != os.O_RDONLY:
            self._written.add(path)
        if flags & os.O_ACCMODE != os.O_WRONLY and path in self._survivors:
            self._recovered.add(path)

    def _sync(self, number: int, size: int) -> None:
        self.synced_sizes[number] = size

    def _rename(self, old: str, new: str) -> None:
        self._written.add(new)
        if old in self._survivors:
            self._survivors.add(new)
        else:
            self._survivors.discard(new)

    def sync_all(self) -> None:
        for _, status in real_files(self._root, ("data", "durable")):
            self._sync(status.st_ino, status.st_size)

    def _contents(self) -> dict[str, tuple[int, int]]:
        """Return the size and checksum of each written file that exists."""
        files = real_files(self._root, ("config", "data", "durable"))
        contents = {}
        for path in self._written.union(f"{self._root}{path}" for path, _ in files):
            if os.path.isfile(path):
                with contextlib.suppress(OSError), open(path, "rb") as file:
                    size = os.path.getsize(path)
                    contents[path] = size, zlib.crc32(file.read(min(size, _COMPARED_BYTES_MAX)))
        return contents

    def end_setup(self) -> None:
        self._settled = self._contents()

    def lose_power(self) -> None:
        changed = self._contents().items() - self._settled.items()
        self._survivors = {path for path, _ in changed if not _DISPOSABLE.search(path)}

    def summary(self) -> dict[str, list[str]]:
        """List the files that were ``written``, except temporary ones, and ``recovered``."""
        temporary = f"{self._root / 'tmp'}/"
        written = {path for path in self._contents() if not path.startswith(temporary)}
        return {
            key: sorted(set(map(self._name, paths)))[:_NAMES_MAX]
            for key, paths in (("written", written), ("recovered", self._recovered))
            if paths
        }

    def _name(self, path: str) -> str:
        """Return a name that is the same on every machine, so that a history can hold it."""
        inside = path.removeprefix(f"{self._root}/")
        name = f".../{os.path.basename(path)}" if inside == path else f"./{inside}"
        return re.sub(r"^\./tmp/", "$TMPDIR/", name).encode(errors="replace").decode()
