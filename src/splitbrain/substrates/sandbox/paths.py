"""Decides about each held call that changes a file, unless root's layers can take every change.

Landlock could enforce the same rule. But it cannot name the refused path, allows ``chmod``, and
cannot make a report writable once pytest has read its options.

A change that would also fail without the sandbox gets its usual error, and is no refusal.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import stat
from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple

from splitbrain.substrates.sandbox.seccomp import WRITING, HeldCall


class _Name(NamedTuple):
    """The positions of a file's directory descriptor and path among the arguments, or -1."""

    directory: int
    path: int
    follows_link: bool = False


_FIRST, _FOLLOWED, _AT, _FOLLOWED_AT = (
    _Name(-1, 0),
    _Name(-1, 0, True),
    _Name(0, 1),
    _Name(0, 1, True),
)
_OPEN: Final = _Name(0, -1)
_OPENING: Final = {
    "open": _FOLLOWED, "creat": _FOLLOWED, "openat": _FOLLOWED_AT, "openat2": _FOLLOWED_AT,
}  # fmt: skip
_CREATING: Final = {
    "mkdir": _FIRST, "mknod": _FIRST, "mkdirat": _AT, "mknodat": _AT, "symlink": _Name(-1, 1),
    "symlinkat": _Name(1, 2), "link": _Name(-1, 1), "linkat": _Name(2, 3),
}  # fmt: skip
_REMOVING: Final = {
    "unlink": _FIRST, "rmdir": _FIRST, "unlinkat": _AT, "rename": _FIRST, "renameat": _AT,
    "renameat2": _AT,
}  # fmt: skip
_REPLACING: Final = {"rename": _Name(-1, 1), "renameat": _Name(2, 3), "renameat2": _Name(2, 3)}
_MODIFYING: Final = {
    **dict.fromkeys(("truncate", "chmod", "chown", "utime", "utimes"), _FOLLOWED),
    **dict.fromkeys(("setxattr", "removexattr"), _FOLLOWED),
    **dict.fromkeys(("lchown", "lsetxattr", "lremovexattr"), _FIRST),
    **dict.fromkeys(
        ("fchmodat", "fchmodat2", "fchownat", "futimesat", "utimensat"), _FOLLOWED_AT
    ),
    **dict.fromkeys(("fchmod", "fchown", "fsetxattr", "fremovexattr"), _OPEN),
}
CALLS: Final = (*_OPENING, *_CREATING, *_REMOVING, *_MODIFYING)
_FLAGS: Final = {"fchmodat2": 3, "fchownat": 4, "utimensat": 3, "linkat": 4}
"""The position of the flags that choose whether a link is followed."""
_NO_FOLLOW, _FOLLOW, _CURRENT_DIRECTORY = 0x100, 0x400, -100 & 0xFFFFFFFF
_PATH_BYTES_MAX, _LINKS_MAX = 4096, 40
_DESCRIPTOR: Final = re.compile(r"/proc/\d+/fd/\d+")
_KERNEL: Final = re.compile(r"/proc/\d+/|/sys/fs/cgroup/")
SHARED_MEMORY: Final = "/dev/shm"  # noqa: S108
CACHES: Final = re.compile(r"/(__pycache__|\.pytest_cache|pytest-cache-files-|hsperfdata_)")
"""Python, pytest and Java work without these, and never read a stale one."""


def resolve(thread: int, path: str, *, base: str = "cwd", follows_link: bool = True) -> str:
    """Return the absolute path without links that a path has for another thread.

    The result is an entry of ``/proc/PID/fd`` if that descriptor is open for writing.

    Args:
        base: the entry in ``/proc/THREAD`` at which a relative path begins.
    """
    current = "/" if path.startswith("/") else os.readlink(f"/proc/{thread}/{base}")
    names, links = path.split("/")[::-1], 0
    while names:
        name = names.pop()
        if current == "/proc" and name in ("self", "thread-self"):
            name = str(thread)
        entry = os.path.normpath(os.path.join(current, name))
        seen = f"/proc/{thread}/root{entry}"
        is_last = not any(names)
        if not os.path.islink(seen) or (is_last and not follows_link):
            current = entry
            continue
        if is_last and _DESCRIPTOR.fullmatch(entry) and os.lstat(seen).st_mode & stat.S_IWUSR:
            return entry
        links += 1
        if links > _LINKS_MAX:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
        target = os.readlink(seen)
        names += target.split("/")[::-1]
        if target.startswith("/"):
            current = "/"
    return current


def is_within(path: str, patterns: Iterable[str]) -> bool:
    """Whether a path or one of its ancestors matches a pattern, in which ``*`` is a wildcard.

    >>> is_within("/a/.coverage.1", ["/a/.coverage.*"]), is_within("/a/bc", ["/a/b"])
    (True, False)
    """
    for pattern in patterns:
        expression = "[^/]*".join(map(re.escape, pattern.rstrip("/").split("*")))
        if re.match(f"{expression}/", f"{path}/"):
            return True
    return False


class Paths:
    """The decisions for one sandbox.

    Args:
        layers: the directories in which writes are harmless.
        on_refusal: called with the thread, the path, and words that describe the change.

    Attributes:
        writable: the patterns for ``is_within``.
        shared_memory: the files that the sandbox has created in ``/dev/shm``.
    """

    def __init__(
        self,
        writable: list[str],
        layers: Collection[str],
        on_refusal: Callable[[int, str, str], None],
    ) -> None:
        self.writable = writable
        self._layers = layers
        self.shared_memory: set[str] = set()
        self._on_refusal = on_refusal

    def decide(self, call: HeldCall) -> int | None:
        """Return the argument for ``call.respond``. Raise OSError if the call cannot be read."""
        name, thread = call.name, call.thread
        if name in _OPENING:
            return self._decide_opening(call)
        if name in _MODIFYING:
            return self._change(thread, _path_of(call, _MODIFYING[name]))
        if name in _REMOVING:
            path = _path_of(call, _REMOVING[name])
            if name in _REPLACING:
                return self._rename(thread, path, _path_of(call, _REPLACING[name]))
            return self._change(thread, path, is_entry=True)
        if name in ("link", "linkat"):
            source = _path_of(call, _FIRST if name == "link" else _AT)
            if not self._is_writable(source):  # a second name would make it writable
                return errno.EXDEV
        return self.create(thread, _path_of(call, _CREATING[name]))

    def create(self, thread: int, path: str) -> int | None:
        if os.path.lexists(f"/proc/{thread}/root{path}"):
            return None if self._is_writable(path) else errno.EEXIST
        if any(pattern.startswith(f"{path}/") for pattern in self.writable):
            return None
        return self._change(thread, path, is_entry=True, may_create=True)

    def _decide_opening(self, call: HeldCall) -> int | None:
        name = _OPENING[call.name]
        flags = call.arguments[name.path + 1]
        if call.name == "creat":
            flags = os.O_CREAT
        elif call.name == "openat2":
            flags = int.from_bytes(call.read(flags, 8), "little")
        if not flags & WRITING:
            return None
        if flags & os.O_CREAT and flags & os.O_EXCL:
            return self.create(call.thread, _path_of(call, name._replace(follows_link=False)))
        path = _path_of(call, name)
        with contextlib.suppress(OSError):
            mode = os.stat(f"/proc/{call.thread}/root{path}").st_mode
            if stat.S_ISCHR(mode) or stat.S_ISDIR(mode):  # a device, or a file without a name
                return None
        return self._change(call.thread, path, may_create=bool(flags & os.O_CREAT))

    def _rename(self, thread: int, source: str, target: str) -> int | None:
        error = self._change(thread, source, is_entry=True)
        return error or self._change(thread, target, is_entry=True, may_create=True)

    def _is_writable(self, path: str) -> bool:
        if path in self.shared_memory or _KERNEL.match(path):
            return True
        if not path.startswith("/"):  # such as a pipe
            return True
        return is_within(path, self.writable) or is_within(path, self._layers)

    def _change(
        self, thread: int, path: str, *, is_entry: bool = False, may_create: bool = False
    ) -> int | None:
        """``is_entry`` is whether the call changes the file's directory instead of the file."""
        if self._is_writable(path):
            return None
        seen = f"/proc/{thread}/root{path}"
        exists = os.path.lexists(seen)
        if not exists and not (may_create and os.path.isdir(os.path.dirname(seen))):
            return errno.ENOENT
        if not exists and os.path.dirname(path) == SHARED_MEMORY:
            self.shared_memory.add(path)
            return None
        changed = os.path.dirname(seen) if is_entry or not exists else seen
        is_possible = os.access(changed, os.W_OK) or os.lstat(changed).st_uid == os.geteuid()
        if is_possible and not CACHES.search(path):
            self._on_refusal(thread, path, "")
        return errno.EACCES


class OverlaidPaths(Paths):
    """The decisions where an ordinary user's layers protect the files.

    The kernel executes every call. But such a layer cannot take a file of another user or group, or
    the new name of an old directory, and some directories have no layer. The application does not
    expect those errors, so they count as refusals. Each names the directory that would have to be
    writable.
    """

    def _is_writable(self, path: str) -> bool:
        return True

    def _change(
        self, thread: int, path: str, *, is_entry: bool = False, may_create: bool = False
    ) -> int | None:
        if is_entry or not os.path.lexists(f"/proc/{thread}/root{path}"):
            changed = os.path.dirname(path)
        else:
            changed = path
        should_succeed = self._is_the_users(changed) and not CACHES.search(path)
        if should_succeed and not _copy_to_layer(f"/proc/{thread}/root{changed}"):
            directory, name = os.path.split(path)
            self._on_refusal(thread, directory, f"by changing {name}")
        return None

    def _rename(self, thread: int, source: str, target: str) -> int | None:
        seen = f"/proc/{thread}/root{source}"
        if self._is_the_users(source) and os.path.isdir(source) and _copy_to_layer(seen):
            status = os.lstat(seen)
            is_merged = stat.S_ISDIR(status.st_mode) and status.st_nlink == 1
            if is_merged:  # with the real directory, unlike one that has replaced it
                directory, name = os.path.split(source)
                self._on_refusal(
                    thread, directory, f"by renaming the existing directory {name}"
                )
        return super()._rename(thread, source, target)

    def _is_the_users(self, path: str) -> bool:
        """Whether this is a real file that the user could change without the sandbox."""
        if path.startswith(("/proc/", "/sys/", "/dev/")) or is_within(path, self.writable):
            return False
        return os.access(path, os.W_OK) and (os.path.isfile(path) or os.path.isdir(path))


def _copy_to_layer(path: str) -> bool:
    """Make the kernel do what precedes any change, and return whether a layer allows that."""
    try:
        os.chown(path, -1, -1, follow_symlinks=False)
    except OSError as error:
        return error.errno not in (errno.EROFS, errno.EOVERFLOW)
    return True


def _path_of(call: HeldCall, name: _Name) -> str:
    arguments = call.arguments
    descriptor = arguments[name.directory] & 0xFFFFFFFF
    is_relative_to_cwd = name.directory < 0 or descriptor == _CURRENT_DIRECTORY
    base = "cwd" if is_relative_to_cwd else f"fd/{descriptor}"
    path = b""
    if name.path >= 0 and arguments[name.path]:
        path, _, _ = call.read(arguments[name.path], _PATH_BYTES_MAX).partition(b"\0")
    if not path and not is_relative_to_cwd:
        return resolve(call.thread, f"/proc/self/{base}")
    follows_link = name.follows_link
    if call.name in _FLAGS and name.directory == 0:
        flags = arguments[_FLAGS[call.name]]
        follows_link = (
            bool(flags & _FOLLOW) if call.name == "linkat" else not flags & _NO_FOLLOW
        )
    return resolve(call.thread, os.fsdecode(path), base=base, follows_link=follows_link)
