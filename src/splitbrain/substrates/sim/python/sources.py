"""Names the source files of a simulated program as its author knows them.

A node runs copies of ``Program.files`` at a fixed path, so that the location of the project cannot
affect a run. Log files and the debugger show the *original* of each copy, which an editor can open.
Histories contain *portable* names, such as ``store/log.py``, which are the same on every machine.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections import deque
from collections.abc import Iterator, Mapping
from functools import lru_cache
from itertools import chain, islice
from pathlib import Path
from typing import Final

from splitbrain.substrates.sim.python.command import CONFIG_DIR
from splitbrain.substrates.sim.python.machine import short_path

_COPY: Final = re.compile(rf'(?<="){CONFIG_DIR}/[^"]+|{CONFIG_DIR}/[\w./-]+')
_SOURCE: Final = re.compile(
    r"""(?<=File ")/[^"]+|^/[^:]+?\.py(?=:\d)|(?<![\w./])/[^\s:"'()]+\.py\b"""
)
"""An absolute path in a traceback, at the start of a warning, or elsewhere if it has no spaces."""
_SEARCHED_MAX: Final = 500
"""The maximum number of directories in which an original is searched for."""
_FOREIGN_MARKERS: Final = frozenset({"pyvenv.cfg", "history.jsonl", "conda-meta"})
"""These mark environments and stored runs, which may contain further copies."""
_SKIPPED: Final = (".", "__pycache__", "node_modules", "site-packages")


def plugin_directories(system: type) -> tuple[Path, ...]:
    """Return the directories of the user's modules that define a system."""
    names = (base.__module__ for base in system.__mro__)
    files = (
        getattr(sys.modules.get(name), "__file__", None)
        for name in names
        if name.partition(".")[0] not in ("splitbrain", *sys.stdlib_module_names)
    )
    return tuple(dict.fromkeys(Path(file).resolve().parent for file in files if file))


class Sources:
    """The source files of one node.

    Attributes:
        files: the ``Program.files`` of the running program.
        directories: where the search for originals begins.
    """

    def __init__(self) -> None:
        self.files: Mapping[str, bytes] = {}
        self.directories: tuple[Path, ...] = ()

    def _original(self, copy: str) -> str:
        """Return the path of a copy's original, or "" if there is none."""
        name = copy.removeprefix(f"{CONFIG_DIR}/")
        content = self.files.get(name, b"")
        if not content or not (name.endswith(".py") or content.startswith(b"#!")):
            return ""
        return _find(name, content, (*self.directories, Path.cwd()))

    def originals(self) -> dict[str, str]:
        """Map the path of each copy that has an original to that original."""
        copies = (f"{CONFIG_DIR}/{name}" for name in self.files)
        return {copy: original for copy in copies if (original := self._original(copy))}

    def with_originals(self, text: str) -> str:
        if CONFIG_DIR in text:
            text = _COPY.sub(lambda match: self._original(match[0]) or portable(match[0]), text)
        return short_path(text)


def portable(text: str) -> str:
    """Replace the path of each source file with its path from the top-level package."""
    if "/" not in text:
        return text
    text = short_path(text.replace(f"{CONFIG_DIR}/", ""))
    return _SOURCE.sub(lambda match: _path_in_package(match[0]), text)


@lru_cache(maxsize=1024)
def _path_in_package(path: str) -> str:
    if not os.path.isfile(path):
        return path
    top = os.path.dirname(path)
    while top != "/" and os.path.exists(f"{top}/__init__.py"):
        top = os.path.dirname(top)
    return os.path.relpath(path, top)


@lru_cache(maxsize=1024)
def _find(name: str, content: bytes, directories: tuple[Path, ...]) -> str:
    """Return the nearest file with this content, preferably one with the same name, or ""."""
    candidates = chain(
        (directory / name for directory in _nearby(directories)),
        (Path(directory, name).absolute() for directory in sys.path),
        (directory / os.path.basename(name) for directory in _nearby(directories)),
        (path for directory in _nearby(directories) for path in sorted(directory.glob("*.py"))),
    )
    for path in candidates:
        with contextlib.suppress(OSError):
            if path.stat().st_size == len(content) and path.read_bytes() == content:
                return str(path)
    return ""


def _nearby(directories: tuple[Path, ...]) -> Iterator[Path]:
    return islice(_walk((*directories, directories[0].parent)), _SEARCHED_MAX)


def _walk(tops: tuple[Path, ...]) -> Iterator[Path]:
    """Yield the directories of each tree in turn, breadth first."""
    visited = set()
    for top in tops:
        waiting = deque([top])
        while waiting:
            directory = waiting.popleft()
            if directory in visited:
                continue
            visited.add(directory)
            yield directory
            with contextlib.suppress(OSError), os.scandir(directory) as scan:
                entries = {entry.name: entry.is_dir(follow_symlinks=False) for entry in scan}
                if directory == top or _FOREIGN_MARKERS.isdisjoint(entries):
                    for name, is_directory in sorted(entries.items()):
                        if is_directory and not name.startswith(_SKIPPED):
                            waiting.append(directory / name)
