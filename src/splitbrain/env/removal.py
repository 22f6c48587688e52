"""The only code that removes or empties directories. It never follows a link or enters a mount.

The programs under test control what is in their directories. One may replace its data directory
with a link to the user's files, or mount those files inside it. ``shutil.rmtree`` and ``rm -r``
enter mounts, and follow links in the path that they are given. Comparing devices is not enough
either, because a bind mount can have the same device as its parent.

This module therefore opens one directory at a time, relative to its parent, and compares the
kernel's mount IDs. A link is removed as a link, and a mount point is left as it is::

    remove_directory(run / "data" / "n1", inside=run, keep=True)

It is also copied to other machines, so it must use only the standard library of Python 3.9. There,
the command ``python3 removal.py VERB DIRECTORY`` can ``remove``, ``empty`` or ``list`` a directory.
Removal must not import a module or a codec, because the caller may have switched to a user who cannot
read Python's library.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

OWN_MOUNT_SOURCE = "splitbrain"
"""The source name of a lossy disk, which splitbrain mounts on a node's data directory."""

_THREADS = 16
_THREADED_FILES_MIN = 64
"""Each unlink may wait for the disk, so threads share the files of a large directory."""


class OutsideError(OSError):
    """A link or a mount point leads out of the directory that splitbrain created."""

    def __str__(self) -> str:
        return str(self.strerror)


def remove_directory(
    path: str | Path,
    *,
    inside: str | Path | None = None,
    keep: bool = False,
    ignore_errors: bool = False,
) -> None:
    """Remove a directory, including its read-only parts. A missing one is not an error.

    Args:
        inside: the ancestor of ``path`` that no program under test can have replaced, by default
            its parent. The way from there to ``path`` must have no link and no mount point.
        keep: only empty the directory. It may then be the mount point of a lossy disk.
        ignore_errors: return normally if something remains.

    Raises:
        OSError: something remains. Everything else has been removed.
    """
    errors: list[OSError] = []
    path = Path(os.path.abspath(path))
    try:
        if sys.platform == "win32":
            _remove_on_windows(path, keep=keep)
        elif keep:
            with _opened(path, inside) as directory:
                _empty(directory, path, errors)
        else:
            with _opened(path.parent, inside or path.parent) as parent:
                _remove(parent, path, errors)
    except FileNotFoundError:
        pass
    except OSError as error:
        errors.append(error)
    if errors and not ignore_errors:
        raise errors[0]


def require_inside(path: str | Path, inside: str | Path) -> None:
    """Raise OutsideError if the way from ``inside`` to a directory has a link or a mount point."""
    if sys.platform != "win32":
        with _opened(Path(os.path.abspath(path)), inside):
            pass


def own_files(path: str | Path) -> list[str]:
    """Return the relative paths of the non-empty files that can be changed without other effects.

    These are behind no link or mount point, and have no second name.
    """
    path = Path(os.path.abspath(path))
    with _opened(path, None) as directory:
        return sorted(os.path.relpath(file, path) for file in _own_files(directory, path))


def walk(
    path: str | Path, inside: str | Path
) -> Iterator[tuple[str, os.stat_result | OSError]]:
    """Yield the relative path and the status of everything in a directory, parents first.

    A mount point, or something unreadable, has an error instead. ``inside`` is as for removal.
    """
    path = Path(os.path.abspath(path))
    try:
        with _opened(path, inside) as directory:
            for child, status in _walk(directory, path):
                yield os.path.relpath(child, path), status
    except OSError as error:
        yield ".", error
    except RecursionError:
        yield ".", OSError(errno.ELOOP, "the directories are nested too deeply")


@contextlib.contextmanager
def temporary_directory(prefix: str = "splitbrain-") -> Iterator[str]:
    """Create a private directory, and remove it afterwards."""
    import tempfile

    path = tempfile.mkdtemp(prefix=prefix)
    try:
        yield path
    finally:
        remove_directory(path, ignore_errors=True)


def source() -> str:
    """Return this module's code, for ``python3 -c`` on a node that may not have splitbrain."""
    return Path(__file__).read_text(encoding="utf-8")


def _remove_on_windows(path: Path, *, keep: bool) -> None:
    """Windows cannot open directories. Its mount points are links, which ``rmtree`` recognizes."""
    import shutil

    shutil.rmtree(path)
    if keep:
        path.mkdir()


def _empty(directory: int, path: Path, errors: list[OSError]) -> None:
    if not os.access(".", os.R_OK | os.W_OK | os.X_OK, dir_fd=directory):
        _make_writable(directory, path)
    subdirectories, files = _entries(directory)
    if len(files) < _THREADED_FILES_MIN:
        _unlink(directory, path, files, errors)
    else:
        threads = [
            threading.Thread(target=_unlink, args=(directory, path, files[i::_THREADS], errors))
            for i in range(_THREADS)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    for name in subdirectories:
        _remove(directory, path / name, errors)


def _remove(parent: int, path: Path, errors: list[OSError]) -> None:
    try:
        if stat.S_ISDIR(os.lstat(path.name, dir_fd=parent).st_mode):
            with _child(parent, path) as directory:
                _empty(directory, path, errors)
            os.rmdir(path.name, dir_fd=parent)
        else:
            _unlink(parent, path.parent, [path.name], errors)
    except (OSError, RecursionError) as error:
        _record(error, path, errors)


def _unlink(directory: int, path: Path, names: Sequence[str], errors: list[OSError]) -> None:
    for name in names:
        try:
            os.unlink(name, dir_fd=directory)
        except OSError as error:
            _record(error, path / name, errors)


def _record(error: OSError | RecursionError, path: Path, errors: list[OSError]) -> None:
    """Keep an error with its full path. A file that has already vanished is no error."""
    if isinstance(error, RecursionError):
        errors.append(OSError(errno.ELOOP, "the directories are nested too deeply", str(path)))
    elif isinstance(error, OutsideError):
        errors.append(error)
    elif error.errno == errno.EBUSY:
        errors.append(_mount_point(path))
    elif error.errno != errno.ENOENT:
        errors.append(OSError(error.errno, error.strerror, str(path)))


def _make_writable(directory: int, path: Path) -> None:
    if _has_proc():
        os.chmod(f"/proc/self/fd/{directory}", stat.S_IRWXU)  # fchmod rejects O_PATH
    else:
        os.chmod(path, stat.S_IRWXU)


def _entries(directory: int) -> tuple[list[str], list[str]]:
    """Return the names of the subdirectories, and those of everything else."""
    subdirectories, others = [], []
    readable = os.open(".", os.O_RDONLY, dir_fd=directory)
    try:
        with os.scandir(readable) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    subdirectories.append(entry.name)
                else:
                    others.append(entry.name)
    finally:
        os.close(readable)
    return subdirectories, others


def _own_files(directory: int, path: Path) -> Iterator[Path]:
    subdirectories, others = _entries(directory)
    for name in others:
        with contextlib.suppress(OSError):
            status = os.lstat(name, dir_fd=directory)
            if stat.S_ISREG(status.st_mode) and status.st_size and status.st_nlink == 1:
                with _child(directory, path / name):  # a single file can be a mount point
                    yield path / name
    for name in subdirectories:
        with contextlib.suppress(OSError), _child(directory, path / name) as child:
            yield from _own_files(child, path / name)


def _walk(directory: int, path: Path) -> Iterator[tuple[Path, os.stat_result | OSError]]:
    subdirectories, others = _entries(directory)
    for name in sorted(others + subdirectories):
        try:
            status = os.lstat(name, dir_fd=directory)
            if not (stat.S_ISDIR(status.st_mode) or stat.S_ISREG(status.st_mode)):
                yield path / name, status
                continue
            with _child(directory, path / name) as child:
                yield path / name, status
                if stat.S_ISDIR(status.st_mode):
                    yield from _walk(child, path / name)
        except OSError as error:
            yield path / name, error


@contextlib.contextmanager
def _opened(path: Path, inside: str | Path | None) -> Iterator[int]:
    """Open a directory through its ancestor. It may itself be the mount point of a lossy disk."""
    current = Path(os.path.abspath(inside or path.parent))
    if not path.is_relative_to(current):
        raise OutsideError(errno.EXDEV, f"{path} is not inside {current}")
    with contextlib.ExitStack() as stack:
        directory = os.open(current, _access_flag() | os.O_DIRECTORY)
        stack.callback(os.close, directory)
        for name in path.relative_to(current).parts:
            current /= name
            child = _child(directory, current, may_be_own_mount=current == path)
            directory = stack.enter_context(child)
        yield directory


@contextlib.contextmanager
def _child(parent: int, path: Path, *, may_be_own_mount: bool = False) -> Iterator[int]:
    """Open an entry of an open directory, or raise OutsideError."""
    if stat.S_ISLNK(os.lstat(path.name, dir_fd=parent).st_mode):
        target = os.readlink(path.name, dir_fd=parent)
        raise OutsideError(errno.ELOOP, f"{path} is a link to {target}")
    child = os.open(path.name, _access_flag() | os.O_NOFOLLOW, dir_fd=parent)
    try:
        mount = _mount_of(child)
        if mount != _mount_of(parent) and not (may_be_own_mount and _is_own_mount(mount)):
            raise _mount_point(path)
        yield child
    finally:
        os.close(child)


def _mount_point(path: Path) -> OutsideError:
    return OutsideError(errno.EBUSY, f"{path} is a mount point")


def _access_flag() -> int:
    """With ``O_PATH``, a directory can be opened even if it cannot be read."""
    return getattr(os, "O_PATH", os.O_RDONLY)


def _has_proc() -> bool:
    return sys.platform == "linux" and os.path.isdir("/proc/self/fdinfo")


def _mount_of(descriptor: int) -> str:
    """Return the ID of the mount. Without /proc, as on macOS, return the device instead."""
    if _has_proc():
        with open(f"/proc/self/fdinfo/{descriptor}", "rb") as lines:
            for line in map(os.fsdecode, lines):
                if line.startswith("mnt_id:"):
                    return line.split()[1]
    return f"device {os.fstat(descriptor).st_dev}"


def _is_own_mount(mount: str) -> bool:
    if not _has_proc():
        return False
    with open("/proc/self/mountinfo", "rb") as lines:
        for line in map(os.fsdecode, lines):
            fields = line.split(" ")
            if fields[0] == mount:
                return fields[fields.index("-") + 2] == OWN_MOUNT_SOURCE
    return False


def main() -> None:
    """Run ``VERB DIRECTORY [INSIDE]`` from the command line."""
    verb, path, *ancestors = sys.argv[1:]
    inside = ancestors[0] if ancestors else None
    try:
        if verb == "list":
            sys.stdout.buffer.writelines(os.fsencode(f"{name}\n") for name in own_files(path))
        else:
            remove_directory(path, inside=inside, keep={"remove": False, "empty": True}[verb])
    except OSError as error:
        raise SystemExit(str(error)) from None


if __name__ == "__main__":
    main()
