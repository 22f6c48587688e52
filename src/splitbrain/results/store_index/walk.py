"""Finds the runs, drills, experiments, hunts and sweeps in a directory without reading them.

The files in a directory determine its kind: a run has a ``spec.json``, and a drill has a
``drill.json``. The runs of a drill, experiment or hunt are in its ``runs`` subdirectory. Other
directories are searched recursively, so a directory with the results of many CI jobs also works.

Each location has a *fingerprint* that changes with its content. It consists of the inode and ctime
of the directory, which change when a file in it is replaced, and those of the file with the
verdict, which may have been overwritten in place. Copying or unpacking files never sets a ctime
back. A location that changed in the last few seconds could change again within one tick of a coarse
clock, so it gets no fingerprint and is read again next time. The same applies if the file is a
symbolic link, whose target can change unnoticed.

A results directory may be an archive from an untrusted source, and its pages may be shown to other
people. Symbolic links that point outside it are therefore never followed. Links within it, such as
``latest``, work.
"""

from __future__ import annotations

import fnmatch
import os
import stat
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.results.runs import began_s

KINDS: Final = {
    "spec.json": "run",
    "drill.json": "drill",
    "experiment.json": "experiment",
    "hunt.json": "hunt",
    "sweep.json": "sweep",
}
"""The file that identifies each kind of directory."""
_WATCHED_FILES: Final = {
    **{kind: (name,) for name, kind in KINDS.items()},
    "run": ("result.json", "history.jsonl"),
}
"""For each kind, the first of these files that exists is part of the fingerprint."""
DEPTH_MAX: Final = 6
"""How many levels of directories are searched."""
_SETTLED_NS: Final = 2_000_000_000
"""The coarsest timestamp resolution of any file system."""
_FOREIGN: Final = "not created by splitbrain: it contains no run, drill, experiment or hunt"
_INCOMPLETE: Final = "no spec.json or drill.json: it was interrupted or only partly copied"


class Location(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The directory of an entry.

    Attributes:
        path: the path relative to the results directory, with forward slashes.
        kind: as in ``StoreEntry``.
        part_of: the path of the directory whose ``runs`` subdirectory contains it.
        time_s: the start time according to its name, or else the modification time of its file.
        fingerprint: described in the module docstring. It is empty if the entry must be read again.
        problem: the reason why the directory cannot be read.
    """

    path: str
    kind: str
    part_of: str = ""
    time_s: float = 0.0
    fingerprint: tuple[int, ...] = ()
    problem: str = ""


class Walk:
    """One traversal of a results directory.

    Args:
        store: the results directory.
        earlier_locations: the locations from an earlier traversal, by path. Unchanged ones are
            reused.
    """

    def __init__(self, store: Path, earlier_locations: Mapping[str, Location]) -> None:
        self._store = str(store)
        self._earlier_locations = earlier_locations
        self._now_ns = time.time_ns()

    def locations(self) -> list[Location]:
        """Return all locations, unordered. If the root is itself an entry, its path is empty."""
        name = os.path.basename(os.path.realpath(self._store))
        try:
            item_locations = self._item_locations("", name, "", os.stat(self._store))
        except OSError:
            item_locations = []
        return item_locations or self._locations_below("", "", DEPTH_MAX)

    def _locations_below(self, parent: str, part_of: str, depth: int) -> list[Location]:
        """Return the locations below a plain directory, without following links."""
        if parent and os.path.islink(f"{self._store}/{parent}"):
            return []
        try:
            with os.scandir(f"{self._store}/{parent}") as entries:
                directories = [
                    entry
                    for entry in entries
                    if not entry.name.startswith(".") and entry.is_dir(follow_symlinks=False)
                ]
        except FileNotFoundError:
            return []  # removed during the traversal
        except OSError as error:
            problem = f"cannot be opened: {error.strerror}"
            return [_unreadable(parent or ".", part_of, problem)]
        locations: list[Location] = []
        # Archives and CI artifacts may contain a copy of the run instead of the ``latest`` link.
        latest_copies = [entry for entry in directories if entry.name == "latest"]
        for entry in directories:
            if entry.name != "latest":
                locations += self._locations_at(entry, parent, part_of, depth)
        if not locations:
            for entry in latest_copies:
                locations += self._locations_at(entry, parent, part_of, depth)
        return locations

    def _locations_at(
        self, entry: os.DirEntry[str], parent: str, part_of: str, depth: int
    ) -> list[Location]:
        """Return the location of a directory and the locations inside it."""
        path = f"{parent}/{entry.name}" if parent else entry.name
        try:
            status = entry.stat(follow_symlinks=False)
            path.encode()
        except OSError:
            return []  # removed during the traversal
        except UnicodeEncodeError:
            printable_path = os.fsencode(path).decode(errors="replace")
            return [
                _unreadable(
                    printable_path, part_of, "its name is not valid UTF-8", status.st_mtime
                )
            ]
        item_locations = self._item_locations(path, entry.name, part_of, status)
        if item_locations:
            return item_locations
        time_s = began_s(entry.name)
        if time_s is not None:
            location = _unreadable(path, part_of, _INCOMPLETE, time_s)
            return [location, *self._locations_below(f"{path}/runs", path, 3)]
        locations = self._locations_below(path, part_of, depth - 1) if depth > 1 else []
        if any(location.problem != _FOREIGN for location in locations):
            return locations
        is_empty = all(name.startswith(".") for name in self._names(path))
        return [] if is_empty else [_unreadable(path, part_of, _FOREIGN, status.st_mtime)]

    def _item_locations(
        self, path: str, name: str, part_of: str, status: os.stat_result
    ) -> list[Location]:
        """Return the location of an entry and those of its runs, or nothing if it is no entry."""
        fingerprint = (status.st_ctime_ns, status.st_ino)
        earlier = self._earlier_locations.get(path)
        if earlier is None or earlier.fingerprint[:2] != fingerprint:
            earlier = None
        kind = self._kind(path) if earlier is None else earlier.kind
        if not kind:
            return []
        location = self._location(path, kind, part_of, fingerprint, earlier, began_s(name))
        if kind in ("run", "sweep"):  # the attempts of a sweep are listed only on its page
            return [location]
        return [location, *self._locations_below(f"{path}/runs" if path else "runs", path, 3)]

    def _kind(self, path: str) -> str:
        names = self._names(path)
        return next((kind for name, kind in KINDS.items() if name in names), "")

    def _names(self, path: str) -> Iterable[str]:
        try:
            return os.listdir(f"{self._store}/{path}")
        except OSError:
            return ()

    def _location(
        self,
        path: str,
        kind: str,
        part_of: str,
        fingerprint: tuple[int, ...],
        earlier: Location | None,
        time_s: float | None,
    ) -> Location:
        """Build the location, or return ``earlier`` if nothing has changed."""
        is_link = False
        for name in _WATCHED_FILES[kind]:
            try:
                status = os.lstat(f"{self._store}/{path}/{name}")
            except OSError:
                continue
            fingerprint = (*fingerprint, status.st_ctime_ns, status.st_ino, status.st_size)
            written_s, is_link = status.st_mtime, stat.S_ISLNK(status.st_mode)
            break
        else:
            written_s = 0.0
        if earlier is not None and earlier.fingerprint == fingerprint:
            return earlier
        is_settled = (
            self._now_ns - max(fingerprint[0], fingerprint[2] if len(fingerprint) > 2 else 0)
            > _SETTLED_NS
        )
        return Location(
            path=path,
            kind=kind,
            part_of=part_of,
            time_s=written_s if time_s is None else time_s,
            fingerprint=fingerprint if is_settled and not is_link else (),
        )


def _unreadable(path: str, part_of: str, problem: str, time_s: float = 0.0) -> Location:
    return Location(path, "unreadable", part_of, time_s, problem=problem)


# --- symbolic links -------------------------------------------------------------------------------


LEADS_OUT = (
    "was not read, because it is a link that does not point to a file inside the results "
    "directory"
)


def resolve_inside(store: Path, path: Path) -> Path | None:
    """Resolve a path, or return None if it is missing or outside ``store`` (a real path)."""
    try:
        # Without ``strict``, a loop or an overlong path leaves the remaining links unresolved.
        real_path = Path(os.path.realpath(path, strict=True))
    # Also a NUL byte or a very long chain of links
    except (OSError, ValueError, RecursionError):
        return None
    return real_path if real_path.is_relative_to(store) else None


def leads_out(store: Path, path: Path) -> bool:
    """Whether a path inside ``store`` is a link whose target is missing or outside it."""
    return os.path.islink(path) and resolve_inside(store, path) is None


def check_run_links(store: Path, directory: Path) -> None:
    """Raise MalformedFile if a run's JSON files or logs link outside the results directory."""
    for parent, pattern in (("", "*.json"), ("", "*.jsonl"), ("", "logs"), ("logs", "*.log")):
        try:
            names = os.listdir(directory / parent)
        except (FileNotFoundError, NotADirectoryError):
            continue
        except OSError as error:
            raise MalformedFile(directory / parent, None, str(error.strerror)) from error
        for name in fnmatch.filter(names, pattern):
            if leads_out(store, directory / parent / name):
                raise MalformedFile(directory / parent / name, None, LEADS_OUT)
