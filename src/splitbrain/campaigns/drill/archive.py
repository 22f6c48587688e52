"""``--archive FILE``: the evidence of unexpected runs in one file.

It holds the drill's own pages and, for each unexpected run, its report, history, spec, faults, events,
journal, result and logs.  Paths are those of the store, so the links of the index page still work.
"""

from __future__ import annotations

import contextlib
import os
import tarfile
import zipfile
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

from splitbrain.errors import HostError, RequestError

_TAR, _ZIP = (".tar.gz", ".tgz"), (".zip",)


def check_archive(path: Path) -> None:
    """Refuse, before anything starts, a file that could not be written at the end.

    Raises:
        RequestError: the suffix is unknown, or the directory does not exist.
    """
    if not path.name.endswith(_TAR + _ZIP):
        raise RequestError(f"--archive {path}: the name must end in .tar.gz, .tgz or .zip")
    if not path.parent.is_dir():
        raise RequestError(f"--archive {path}: {path.parent} is no directory; make it first")


def write_archive(path: Path, directory: Path, runs: Iterable[Path]) -> int:
    """Write the archive of a drill and some of its runs; returns the number of files in it.

    Raises:
        HostError: it cannot be written; an older archive is left as it was.
    """
    temporary_path = path.with_name(f".{path.name}.{os.getpid()}")
    root = Path(f"{directory.parent.name}-{directory.name}")
    try:
        files = [
            file
            for folder in (directory, *runs)
            for parent in (folder, folder / "logs")
            if parent.is_dir()
            for file in sorted(parent.iterdir())
            # Links and files that are still being written are skipped.
            if file.is_file() and not file.is_symlink() and not file.name.startswith(".")
        ]
        with _open_archive(temporary_path, tar=path.name.endswith(_TAR)) as add:
            for file in files:
                # Pruning by another drill may just have removed it.
                with contextlib.suppress(FileNotFoundError):
                    add(file, str(root / file.relative_to(directory)))
        temporary_path.replace(path)
    except OSError as error:
        with contextlib.suppress(OSError):
            temporary_path.unlink()
        raise HostError(f"cannot write the archive {path}: {error.strerror}") from error
    return len(files)


@contextlib.contextmanager
def _open_archive(path: Path, *, tar: bool) -> Iterator[Callable[[Path, str], None]]:
    """A new archive; yields a function that adds a file to it under a name."""
    if tar:
        with tarfile.open(path, "w:gz") as archive:
            yield partial(archive.add, recursive=False)
    else:
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as file:
            yield file.write
