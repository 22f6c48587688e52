"""Switches a child of root to the user ``nobody``, as PostgreSQL requires.

That user may not be allowed to enter a parent of the data directory. An inherited file descriptor
does not help, because Patroni resolves symbolic links. The child then gets its own mount namespace,
in which that parent contains nothing but the path to the data directory.
"""

from __future__ import annotations

import ctypes
import os
import stat
from pathlib import Path

from splitbrain.systems.postgres.launch import give_to_nobody

_CLONE_NEWNS = 0x20000
_MS_BIND = 0x1000
_MS_REC = 0x4000
_MS_SLAVE = 0x80000


def drop_root(data_dir: str) -> None:
    if os.geteuid() != 0:
        return
    user = give_to_nobody(os.open(data_dir, os.O_RDONLY))
    private = [
        path for path in Path(data_dir).parents if not path.stat().st_mode & stat.S_IXOTH
    ]
    if private:
        try:
            _expose(data_dir, str(private[-1]))
        except OSError as error:
            raise SystemExit(
                f"Patroni runs as the user nobody, which cannot enter {private[-1]}, and a mount "
                f"namespace is not available ({error.strerror}). Put the nodes' data in a "
                "directory that all users can enter, with SPLITBRAIN_PRIVATE_DIRECTORY or, on SSH "
                "hosts, the option remote-dir."
            ) from None
    os.setgroups([])
    os.setgid(user.pw_gid)
    os.setuid(user.pw_uid)


def _expose(data_dir: str, private_parent: str) -> None:
    _call("unshare", _CLONE_NEWNS)
    _mount("none", "/", flags=_MS_REC | _MS_SLAVE)  # keeps the next mounts in this namespace
    data_fd = os.open(data_dir, os.O_RDONLY)
    _mount("tmpfs", private_parent, kind=b"tmpfs")
    os.umask(0o022)
    os.makedirs(data_dir)
    _mount(f"/proc/self/fd/{data_fd}", data_dir, flags=_MS_BIND)


def _mount(source: str, target: str, *, kind: bytes | None = None, flags: int = 0) -> None:
    _call("mount", os.fsencode(source), os.fsencode(target), kind, ctypes.c_ulong(flags), None)


def _call(function: str, *arguments: object) -> None:
    if ctypes.CDLL(None, use_errno=True)[function](*arguments):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
