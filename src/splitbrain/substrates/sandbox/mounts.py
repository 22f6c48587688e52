"""Gives the first process of a sandbox its own view of the files, in which no write is real.

The new root is assembled in the supervisor's directory. Each directory that the user may change is
covered with an overlay, whose changes go to a *layer* in that directory. All else is read-only.
Only root can cover a directory that has mount points below it.

The machine's real root stays mounted, but out of sight. A descriptor leads to it, so that ``expose``
can make a real path visible again. An ordinary user keeps CAP_SYS_ADMIN in a new user namespace.
"""

from __future__ import annotations

import contextlib
import os
import re
import stat
import struct
from collections.abc import Collection, Iterable
from typing import Final

from splitbrain.substrates.sandbox.paths import SHARED_MEMORY
from splitbrain.substrates.sandbox.seccomp import call, numbers

_NEW_MOUNTS, _NEW_IPC = 0x2_0000, 0x800_0000
_BIND, _RECURSIVE, _PRIVATE, _SLAVE, _DETACH = 0x1000, 0x4000, 0x4_0000, 0x8_0000, 2
_MOUNT_SETATTR, _AT_CURRENT, _AT_RECURSIVE, _READ_ONLY = 442, -100, 0x8000, 1
_KERNEL: Final = ("/proc", "/sys", "/dev")
_SEARCH_DEPTH: Final = 3
"""How far down the search for an ordinary user's directories goes, as to ``/var/lib/NAME``."""
_REMOTE: Final = ("autofs", "nfs", "cifs", "smb", "fuse", "9p", "ceph", "afs", "lustre")
"""Listing one of these file systems can take long, so they are searched only for wanted paths."""


def enter(directory: str, wanted: Collection[str]) -> tuple[int, dict[str, str]]:
    """Return ``machine`` and ``layers`` of a ``Description``. This process must have one thread.

    Args:
        wanted: directories that must be covered, however deep they are.

    Raises:
        OSError: namespaces are forbidden, or one of those cannot be covered. The process is then
            unusable.
    """
    if os.geteuid() == 0:
        call("unshare", _NEW_MOUNTS | _NEW_IPC)
        return _change_root(directory, wanted)
    from splitbrain.substrates import user_namespace  # root does not need it

    user_namespace.become_owner(_NEW_MOUNTS | _NEW_IPC)
    view = _change_root(directory, wanted)  # an overlay needs all capabilities
    user_namespace.keep_capabilities()
    return view


def _change_root(directory: str, wanted: Collection[str]) -> tuple[int, dict[str, str]]:
    working_directory = os.getcwd()
    call("mount", None, "/", None, _RECURSIVE | _SLAVE, None)
    root = _Root(directory, wanted)
    root.assemble()
    for path in wanted:
        if not os.access(root.path + path, os.W_OK):
            raise OSError(f"cannot cover {path} with a layer")
    os.chdir(root.path)
    hiding_place = f"{directory}/machine"
    call("syscall", numbers()["pivot_root"], ".", f".{hiding_place}")
    os.chdir("/")
    machine = os.open(hiding_place, os.O_PATH)
    call("mount", "tmpfs", hiding_place, "tmpfs", 0, "mode=500")
    os.chdir(working_directory)
    return machine, root.layers


def expose(machine: int, path: str) -> None:
    """Make a real directory, file or socket visible at its own path, until ``hide``."""
    real = f"/proc/self/fd/{machine}{path}"
    working_directory = os.getcwd()
    if not os.path.lexists(path):  # an overlay may not notice what is created below it
        os.makedirs(path if os.path.isdir(real) else os.path.dirname(path), exist_ok=True)
        if not os.path.isdir(real):
            os.mknod(path)
    call("mount", real, path, None, _BIND | _RECURSIVE, None)
    os.chdir(working_directory)  # it may be below the new mount


def hide(path: str) -> None:
    working_directory = os.getcwd()
    call("umount2", path, _DETACH)
    os.chdir(working_directory)


class _Root:
    def __init__(self, directory: str, wanted: Collection[str]) -> None:
        self._directory = directory
        self._wanted = wanted
        self._mounts = _mount_points()
        self.path = f"{directory}/root"
        self.layers: dict[str, str] = {}

    def assemble(self) -> None:
        directory = self._directory
        for name in ("root", "machine", "layers"):
            os.mkdir(f"{directory}/{name}")
        self._place("/")
        for path in _KERNEL:
            self._bind(path, is_read_only=path == "/dev")
        self._bind("/proc/sys", is_read_only=True)
        if os.path.isdir(SHARED_MEMORY):
            call("mount", "tmpfs", self.path + SHARED_MEMORY, "tmpfs", 0, None)
            self.layers[SHARED_MEMORY] = SHARED_MEMORY
        call("mount", directory, self.path + directory, None, _BIND, None)
        call("mount", None, self.path + directory, None, _PRIVATE, None)

    def _place(self, mount: str) -> None:
        """Show a mount of the machine, with all below it."""
        if not self._cover(mount):
            self._bind(mount, is_read_only=True)
            self._search(mount)

    def _bind(self, path: str, *, is_read_only: bool) -> None:
        call("mount", path, self.path + path, None, _BIND | _RECURSIVE, None)
        if is_read_only:
            attributes = struct.pack("4Q", _READ_ONLY, 0, 0, 0)
            arguments = (self.path + path, _AT_RECURSIVE, attributes, len(attributes))
            call("syscall", _MOUNT_SETATTR, _AT_CURRENT, *arguments)

    def _search(self, directory: str) -> None:
        """Cover what can be covered in a directory that is read-only."""
        prefix = directory.rstrip("/") + "/"
        names = {
            path.removeprefix(prefix).partition("/")[0]
            for path in self._wanted
            if path.startswith(prefix) and path != prefix
        }
        is_near = prefix.count("/") <= _SEARCH_DEPTH or os.access(directory, os.W_OK)
        if is_near and not self._is_remote(directory):
            with contextlib.suppress(OSError), os.scandir(directory) as entries:
                names |= {
                    entry.name for entry in entries if entry.is_dir(follow_symlinks=False)
                }
        for path in sorted(prefix + name for name in names):
            if path not in (*_KERNEL, self._directory) and not self._cover(path):
                self._search(path)

    def _is_remote(self, path: str) -> bool:
        mount = path
        while mount not in self._mounts and mount != "/":
            mount = os.path.dirname(mount)
        return self._mounts.get(mount, "").startswith(_REMOTE) and mount != "/"

    def _cover(self, path: str) -> bool:
        is_wanted = any(f"{each}/".startswith(f"{path}/") for each in self._wanted)
        if self._is_remote(path) and not is_wanted:
            return False
        if not (os.access(path, os.W_OK) and os.path.isdir(path)):
            return False
        layer = f"{self._directory}/layers/{len(os.listdir(f'{self._directory}/layers'))}"
        try:
            _mount_overlay(path, layer, self.path + path)
        except OSError:
            return False
        self.layers[path] = f"{layer}/upper"
        for mount in _outermost(self._mounts, below=path):
            if mount not in _KERNEL:
                with contextlib.suppress(OSError):  # what it would have covered is a layer
                    self._place(mount)
        return True


def _mount_overlay(lower: str, layer: str, target: str) -> None:
    for name in ("upper", "work"):
        os.makedirs(f"{layer}/{name}")
    status = os.stat(lower)
    os.chmod(f"{layer}/upper", stat.S_IMODE(status.st_mode) | stat.S_IRWXU)
    with contextlib.suppress(OSError):
        os.chown(f"{layer}/upper", status.st_uid, status.st_gid)
    os.symlink(
        lower, f"{layer}/lower"
    )  # a path in the options could not have a comma or a colon
    options = f"lowerdir={layer}/lower,upperdir={layer}/upper,workdir={layer}/work,volatile"
    try:
        # Only the machine's root may use this feature, with which old directories can be renamed.
        call("mount", "overlay", target, "overlay", 0, f"{options},redirect_dir=on")
    except PermissionError:
        call("mount", "overlay", target, "overlay", 0, f"{options},userxattr")


def _mount_points() -> dict[str, str]:
    """Return the type of the file system at each mount point."""
    mounts = {}
    with open("/proc/self/mountinfo", "rb") as lines:
        for line in lines:
            fields = line.split()
            path = re.sub(rb"\\(\d{3})", lambda digits: bytes([int(digits[1], 8)]), fields[4])
            mounts[os.fsdecode(path)] = os.fsdecode(fields[fields.index(b"-") + 1])
    return mounts


def _outermost(paths: Iterable[str], below: str) -> list[str]:
    """Return the paths below a directory that are not below one of the others.

    >>> _outermost(["/", "/a", "/a/b", "/c/d"], below="/")
    ['/a', '/c/d']
    """
    outermost: list[str] = []
    for path in sorted(paths):
        is_below = path != below and path.startswith(below.rstrip("/") + "/")
        if is_below and not any(path.startswith(f"{other}/") for other in outermost):
            outermost.append(path)
    return outermost
