"""Finds the files and ports that copies of a test would share.

The *footprint* of an attempt consists of the files that it has changed outside the directories that
the sweep provides, and of the ports at which it listens besides those that the sweep has assigned.
What is in the footprints of two recordings and also in that of a copy is shared. A log that only
grows is taken to be harmless.

The kernel does not record who has changed a file. The search therefore covers the files that the
test and the programs have open, the paths in their arguments and variables, their working
directories, and the top of the directory for temporary files.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import tempfile
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from splitbrain.campaigns.sweep.applications.application import SweptApplication
from splitbrain.campaigns.sweep.applications.probing import with_descendants
from splitbrain.substrates.sockets.listeners import listeners
from splitbrain.substrates.tools import procfs

_ENTRIES_MAX: Final = 10_000
"""How many entries below each directory are examined, the nearest ones first."""
_HARMLESS: Final = re.compile(
    r"__pycache__|node_modules|site-packages|\.git|\.hypothesis|\.\w+_cache|\.coverage.*"
    r"|pytest-of-.*|splitbrain-.*|.*\.pyc"
)
"""The names of caches and private directories."""
_SYSTEM: Final = ("/proc", "/sys")
_PATH: Final = re.compile(r"(?:^|[=:\s,]|(?<=//))(/[^/\s:,;?'\"][^\s:,;?'\"]*)")


class Surroundings(NamedTuple):
    """Where to look for a footprint.

    Attributes:
        since_ns: the wall-clock time at which the attempt began.
        store: the results directory, which is ignored.
        outputs: the device and inode of the files that receive the sweep's own output.
    """

    since_ns: int
    store: Path
    outputs: frozenset[tuple[int, int]]


Footprint = Mapping[str, int | None]
"""Maps the description of each item, as in ``the file /srv/shop.db``, to its size if it is a log."""


def common_items(earlier: Footprint, later: Footprint) -> tuple[frozenset[str], list[str]]:
    """Return what two attempts have both used, and separately the logs to which they have appended.

    >>> common_items({"db": None, "grows": 5, "reset": 5}, {"grows": 9, "reset": 5, "new": None})
    (frozenset({'reset'}), ['grows'])
    """
    common = earlier.keys() & later.keys()
    logs = {item for item in common if (later[item] or 0) > (earlier[item] or 0)}
    return frozenset(common - logs), sorted(logs)


def output_files() -> frozenset[tuple[int, int]]:
    """Identify the standard output and error of this process."""
    files = set()
    for handle in (1, 2):
        with contextlib.suppress(OSError):
            status = os.fstat(handle)
            files.add((status.st_dev, status.st_ino))
    return frozenset(files)


def footprint_of(application: SweptApplication, surroundings: Surroundings) -> Footprint:
    """The attempt's programs must still be running."""
    local = application.local_programs()
    programs = {pid for program in local for pid in program.pids}
    pids = {os.getpid(), *programs}
    opened = {target for pid in pids for target in _open_files(pid)}
    assigned = {port for program in local for port in program.ports}
    ports = {port for _, port, inode in listeners("tcp") if f"socket:[{inode}]" in opened}
    private = [str(surroundings.store), str(surroundings.store.resolve())]
    private += [program.data_dir for program in local]
    roots = {os.getcwd(), *opened, *_named_paths(programs), *_temporary_files()}
    sizes = dict(_changed_files(roots, private, surroundings))
    files = set(sizes)
    if files - opened:
        files -= _open_elsewhere(pids) - opened
    footprint: dict[str, int | None] = {f"the port {port}": None for port in ports - assigned}
    for path in files:
        footprint[f"the file {path}"] = sizes[path] if path.endswith(".log") else None
    return footprint


def _open_files(pid: int) -> Iterator[str]:
    with contextlib.suppress(OSError):
        for handle in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                yield os.readlink(f"/proc/{pid}/fd/{handle}")


def _temporary_files() -> Iterator[str]:
    """Yield the files in the top two levels. Deeper ones mostly belong to other programs."""
    directories = [tempfile.gettempdir()]
    for position, directory in enumerate(directories):
        with contextlib.suppress(OSError), os.scandir(directory) as entries:
            for entry in islice(entries, _ENTRIES_MAX):
                if not entry.is_dir():
                    yield entry.path
                elif position == 0 and not _HARMLESS.fullmatch(entry.name):
                    directories.append(entry.path)


def _open_elsewhere(pids: Collection[int]) -> set[str]:
    """Return the files of unrelated processes, such as one that saves the sweep's output."""
    related = with_descendants(pids)
    others = (process.pid for process in procfs.processes() if process.pid not in related)
    return {target for pid in others for target in _open_files(pid)}


def _named_paths(pids: Iterable[int]) -> Iterator[str]:
    for pid in pids:
        with contextlib.suppress(OSError):
            yield os.readlink(f"/proc/{pid}/cwd")
            texts = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")
            variables = procfs.environment_of(pid).items()
            texts += [text for name, text in variables if os.environ.get(name) != text]
            for text in texts:
                yield from _PATH.findall(text)


def _changed_files(
    roots: Iterable[str], private: Collection[str], surroundings: Surroundings
) -> Iterator[tuple[str, int]]:
    excluded = tuple(f"{path}/" for path in (*private, *_SYSTEM))
    visited = set[str]()
    for root in sorted({os.path.normpath(path) for path in roots if path.startswith("/")}):
        paths = deque([root])
        examined = 0
        while paths and examined < _ENTRIES_MAX:
            path = paths.popleft()
            is_harmless = _HARMLESS.fullmatch(os.path.basename(path))
            if path in visited or is_harmless or f"{path}/".startswith(excluded):
                continue
            visited.add(path)
            examined += 1
            with contextlib.suppress(OSError):
                status = os.stat(path, follow_symlinks=path == root)
                if stat.S_ISDIR(status.st_mode):
                    names = os.listdir(path)[:_ENTRIES_MAX]
                    paths.extend(os.path.join(path, name) for name in names)
                elif _has_changed(status, surroundings):
                    yield path, status.st_size


def _has_changed(status: os.stat_result, surroundings: Surroundings) -> bool:
    is_file = stat.S_ISREG(status.st_mode) or stat.S_ISSOCK(status.st_mode)
    is_output = (status.st_dev, status.st_ino) in surroundings.outputs
    return is_file and not is_output and status.st_ctime_ns >= surroundings.since_ns
