"""Finds the runs, drills, experiments and hunts in a store without reading them.

The files in a directory tell its kind: a run has a ``spec.json``, a drill a ``drill.json``.  Runs of a
drill, an experiment or a hunt are in its ``runs``.  Other directories only hold further directories, so
that a directory with the stores of many CI jobs is a store, too.

Each location has a *fingerprint* that changes with its content.  It consists of inode and ctime of
the directory, whose ctime changes when a file in it is replaced, and of the file with the verdict,
which may have been overwritten in place.  Copying or unpacking files never sets a ctime back.  If a
location has changed within the last seconds, it may change again within the same tick of a coarse
clock.  Then it has no fingerprint, and is read again next time.  The same holds if the file is a link,
whose target can change unnoticed.

A results directory may be an archive from an untrusted source, and its pages may be shown to others.
Symbolic links that lead out of it are therefore never followed.  Links within it, such as ``latest``,
work.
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
}
"""The file that shows the kind of a directory."""
_WATCHED_FILES: Final = {
    **{kind: (name,) for name, kind in KINDS.items()},
    "run": ("result.json", "history.jsonl"),
}
"""The file that is part of the fingerprint: the first of these that exists."""
DEPTH_MAX: Final = 6
"""How many levels of directories are searched."""
_SETTLED_NS: Final = 2_000_000_000
"""The coarsest clock of a file system."""
_FOREIGN: Final = "splitbrain did not make it: there is no run, drill, experiment or hunt in it"
_INCOMPLETE: Final = "it has no spec.json or drill.json: it was cut short, or copied in part"


class Location(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The directory of an entry.

    Attributes:
        path: relative to the store, with slashes.
        kind: as in a ``StoreEntry``.
        part_of: the path of the directory whose ``runs`` hold it.
        time_s: when it began, by its name; else when its file was last written.
        fingerprint: see the module; empty if what is there must be read again.
        problem: why nothing can be read there.
    """

    path: str
    kind: str
    part_of: str = ""
    time_s: float = 0.0
    fingerprint: tuple[int, ...] = ()
    problem: str = ""


class Walk:
    """One walk through a store.

    Args:
        store: its directory.
        earlier_locations: those of an earlier walk, by path; unchanged ones are returned again.
    """

    def __init__(self, store: Path, earlier_locations: Mapping[str, Location]) -> None:
        self._store = str(store)
        self._earlier_locations = earlier_locations
        self._now_ns = time.time_ns()

    def locations(self) -> list[Location]:
        """All locations, unordered; if the store itself is a run or a drill, its path is empty."""
        name = os.path.basename(os.path.realpath(self._store))
        try:
            item_locations = self._item_locations("", name, "", os.stat(self._store))
        except OSError:
            item_locations = []
        return item_locations or self._locations_below("", "", DEPTH_MAX)

    def _locations_below(self, parent: str, part_of: str, depth: int) -> list[Location]:
        """The locations in a directory that only holds others; links are not followed."""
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
            return []  # removed meanwhile
        except OSError as error:
            problem = f"cannot be opened: {error.strerror}"
            return [_unreadable(parent or ".", part_of, problem)]
        locations: list[Location] = []
        # Archives and artifacts may hold a copy of the run instead of the link ``latest``.
        latest_copies = [entry for entry in directories if entry.name == "latest"]
        for entry in directories:
            if entry.name != "latest":
                locations += self._locations_at(entry, parent, part_of, depth)
        for entry in latest_copies if not locations else ():
            locations += self._locations_at(entry, parent, part_of, depth)
        return locations

    def _locations_at(
        self, entry: os.DirEntry[str], parent: str, part_of: str, depth: int
    ) -> list[Location]:
        """The location of a directory, and those in it."""
        path = f"{parent}/{entry.name}" if parent else entry.name
        try:
            status = entry.stat(follow_symlinks=False)
            path.encode()
        except OSError:
            return []  # removed meanwhile
        except UnicodeEncodeError:
            printable_path = os.fsencode(path).decode(errors="replace")
            return [
                _unreadable(printable_path, part_of, "its name is not UTF-8", status.st_mtime)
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
        """The location of a run, or of a drill, experiment or hunt with its runs; else none."""
        fingerprint = (status.st_ctime_ns, status.st_ino)
        earlier = self._earlier_locations.get(path)
        if earlier is None or earlier.fingerprint[:2] != fingerprint:
            earlier = None
        kind = self._kind(path) if earlier is None else earlier.kind
        if not kind:
            return []
        location = self._location(path, kind, part_of, fingerprint, earlier, began_s(name))
        if kind == "run":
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
        """The location; ``earlier`` itself if nothing has changed."""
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


LEADS_OUT = "is a link that does not lead to a file in the results directory, so it is not read"


def resolve_inside(store: Path, path: Path) -> Path | None:
    """The real path; None if it does not exist or is outside of ``store``, which is a real path."""
    try:
        # Without ``strict``, a loop or an overlong path leaves the remaining links unresolved.
        real_path = Path(os.path.realpath(path, strict=True))
    except (OSError, ValueError, RecursionError):  # also a NUL, or a very long chain of links
        return None
    return real_path if real_path.is_relative_to(store) else None


def leads_out(store: Path, path: Path) -> bool:
    """Whether a path, whose parent is in the store, is a link to something that is not."""
    return os.path.islink(path) and resolve_inside(store, path) is None


def check_run_links(store: Path, directory: Path) -> None:
    """Raise MalformedFile if one of the JSON files or logs of a run leads out of the store."""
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
