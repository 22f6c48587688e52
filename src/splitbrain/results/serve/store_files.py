"""Gives access to the files of a store by their paths, and to nothing outside of the store.

Symbolic links are followed, such as the store's own ``latest``.  The result has to be a file or
directory in the store; any other path counts as missing.
"""

from __future__ import annotations

import mimetypes
import os
from pathlib import Path
from typing import Final

import msgspec

from splitbrain.results.store_index.walk import resolve_inside
from splitbrain.results.text import count, utc_text

_LISTED_MAX: Final = 2000
_TEXT_SUFFIXES: Final = frozenset(
    {"", ".cfg", ".conf", ".edn", ".json", ".jsonl", ".log", ".md", ".py", ".toml", ".txt", ".xml"}
)  # fmt: skip
_DISPLAYED_TYPES: Final = frozenset(
    {"text/html", "text/css", "image/png", "image/jpeg", "image/svg+xml"}
)


class ListedFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file or directory in a list; ``path`` is relative to the store, with slashes."""

    name: str
    path: str
    is_directory: bool
    size: str
    changed: str


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a directory.

    Attributes:
        files: files and directories, directories first.
        left_out: how many files are not listed.
        problem: why the directory cannot be read; empty if it can.
    """

    files: tuple[ListedFile, ...] = ()
    left_out: int = 0
    problem: str = ""


class StoreFiles:
    """A store's directory; ``root`` is its real path."""

    def __init__(self, store: Path) -> None:
        self.root = Path(os.path.realpath(store))

    def real_path(self, path: str) -> Path | None:
        """The real path of a regular file or a directory; None if there is none in the store."""
        resolved = resolve_inside(self.root, self.root / path.lstrip("/"))
        return resolved if resolved and (resolved.is_file() or resolved.is_dir()) else None

    def store_path(self, real_path: Path) -> str:
        """The inverse of ``real_path``: the path in the store; empty for the store itself."""
        return "" if real_path == self.root else real_path.relative_to(self.root).as_posix()

    def listing(self, directory: Path) -> Listing:
        """A directory's files by name, without hidden files and links that lead out of the store."""
        try:
            names = sorted(name for name in os.listdir(directory) if not name.startswith("."))
        except OSError as error:
            return Listing(problem=f"cannot be opened: {error.strerror}")
        listed_files = map(self._list_file, (directory / name for name in names[:_LISTED_MAX]))
        files = [file for file in listed_files if file is not None]
        files.sort(key=lambda file: not file.is_directory)
        return Listing(files=tuple(files), left_out=max(0, len(names) - _LISTED_MAX))

    def _list_file(self, path: Path) -> ListedFile | None:
        if self.real_path(self.store_path(path.parent) + "/" + path.name) is None:
            return None
        try:
            status = path.stat()
        except OSError:  # deleted meanwhile
            return None
        is_directory = path.is_dir()
        return ListedFile(
            name=path.name,
            path=self.store_path(path.parent / path.name),
            is_directory=is_directory,
            size="" if is_directory else _size_text(status.st_size),
            changed=utc_text(status.st_mtime),
        )


def media_type(name: str) -> str:
    """The media type for a browser, which shows text, pages and images, and saves all other files.

    >>> [media_type(name) for name in ("report.html", "history.jsonl", "disk.img")]
    ['text/html', 'text/plain', 'application/octet-stream']
    """
    if Path(name).suffix.lower() in _TEXT_SUFFIXES:
        return "text/plain"
    guess = mimetypes.guess_type(name)[0] or ""
    return guess if guess in _DISPLAYED_TYPES else "application/octet-stream"


def _size_text(size: int) -> str:
    """A number of bytes in a readable unit.

    >>> _size_text(812), _size_text(2_340_000)
    ('812 B', '2.3 MB')
    """
    for unit in ("B", "kB", "MB"):
        if size < 1000:
            return f"{count(round(size, 1 if size < 10 and unit != 'B' else 0))} {unit}"
        size /= 1000  # type: ignore[assignment]
    return f"{size:,.1f} GB"
