"""Translates between the paths that a program sees and the real ones.

The node's directory has a random name. To the program it is ``channel.ROOT``, which appears to be an
ordinary directory, so that resolving a path gives the same result in every run.
"""

from __future__ import annotations

import errno
import os
import posix
from typing import Any, Final

from splitbrain.guest import channel
from splitbrain.guest.patching import os_error, replace_functions

_HIDDEN_LINKS: Final = ("/proc/self", channel.ROOT)


class _DataDirectory:
    """The real path of the data directory. Only the process of a node has one."""

    path = "\0"
    exists = False


data: Final = _DataDirectory()


def tracked(path: Any, dir_fd: int | None = None, *, follow: bool = False) -> str | None:
    """Return a path relative to the data directory, with a leading slash, or None if it is outside."""
    return in_data(locate(path, dir_fd, follow=follow))


def in_data(real: str) -> str | None:
    """Return the result of ``tracked`` for a real path."""
    if real == data.path:
        return "/"
    return real[len(data.path) :] if real.startswith(f"{data.path}/") else None


def locate(path: Any, dir_fd: int | None = None, *, follow: bool = False) -> str:
    """Return the real path, or "" if its directory does not exist."""
    name = os.fsdecode(path)
    if dir_fd is not None:
        name = os.path.join(f"/proc/self/fd/{dir_fd}", name)
    directory, last = os.path.split(name.rstrip("/"))
    try:
        directory_fd = posix.open(directory or ".", os.O_PATH)
    except OSError:
        return ""
    real = os.path.normpath(f"{of_descriptor(directory_fd)}/{last}")
    posix.close(directory_fd)
    return locate(os.path.realpath(real)) if follow and os.path.islink(real) else real


def of_descriptor(fd: int) -> str:
    """Return the real path of an open file."""
    return posix.readlink(f"/proc/self/fd/{fd}")


def real_proc_path(path: Any) -> Any:
    """Translate a path in ``/proc`` that has the simulated process ID, as psutil uses."""
    name = os.fspath(path) if isinstance(path, os.PathLike) else path
    if isinstance(name, str) and name.startswith("/proc/"):
        process, slash, rest = name.removeprefix("/proc/").partition("/")
        if process == str(os.getpid()):
            return f"/proc/self{slash}{rest}"
    return path


def _visible(real: Any) -> Any:
    """Return the path by which the program knows a real path."""
    if isinstance(real, bytes):
        return os.fsencode(_visible(os.fsdecode(real)))
    root = of_descriptor(channel.ROOT_FD)
    is_inside = root != os.devnull and f"{real}/".startswith(f"{root}/")
    return channel.ROOT + real[len(root) :] if is_inside else real


def _is_hidden_link(path: Any) -> bool:
    return not isinstance(path, int) and os.fsdecode(path) in _HIDDEN_LINKS


def _stat(path: Any, *, dir_fd: int | None = None, follow_symlinks: bool = True) -> Any:
    follows = follow_symlinks or _is_hidden_link(path)
    return posix.stat(real_proc_path(path), dir_fd=dir_fd, follow_symlinks=follows)


def _extended_stat(path: Any, mask: int, *, follow_symlinks: bool = True, **named: Any) -> Any:
    follows = follow_symlinks or _is_hidden_link(path)
    return vars(posix)["statx"](real_proc_path(path), mask, follow_symlinks=follows, **named)


def _read_link(path: Any, *, dir_fd: int | None = None) -> Any:
    if _is_hidden_link(path):
        raise os_error(errno.EINVAL)
    target = posix.readlink(real_proc_path(path), dir_fd=dir_fd)
    return _visible(target)


def install() -> None:
    replace_functions(
        os,
        stat=_stat,
        lstat=lambda path, *, dir_fd=None: _stat(path, dir_fd=dir_fd, follow_symlinks=False),
        readlink=_read_link,
        getcwd=lambda: _visible(posix.getcwd()),
        getcwdb=lambda: _visible(posix.getcwdb()),
    )
    if hasattr(os, "statx"):  # since Python 3.15
        replace_functions(os, statx=_extended_stat)
