"""Checking the prerequisites for lossy disks (``substrates.lossy_disk``), and unmounting them.

This file also runs on SSH hosts, so it must work with only the Python 3.9 standard library. It
never accesses a path inside a lossy disk, because that would hang if the file system process is
hung.
"""

from __future__ import annotations

import ctypes
import ctypes.util
import os
import shutil
import stat
import subprocess
from collections.abc import Iterator

from splitbrain.env.removal import OWN_MOUNT_SOURCE

SERVED_MOUNT = "SPLITBRAIN_SERVES"
"""The environment variable that marks a file system process on an SSH host with its mount point."""

NO_PERMISSION = (
    "no permission to mount a FUSE file system. Run as root with CAP_SYS_ADMIN, or make "
    "fusermount3 setuid root"
)

_MNT_DETACH = 2
_CAP_SYS_ADMIN = 1 << 21


def why_impossible() -> str:
    """Return a missing prerequisite for mounting and its remedy, or "" if there is none."""
    if ctypes.util.find_library("fuse3") is None:
        return "the FUSE library libfuse3 is not installed. Install it with: apt install fuse3"
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
    except PermissionError:
        return (
            "no permission to open /dev/fuse. Run as root, or give your user access to it. In a "
            "container, add the device (--device /dev/fuse)"
        )
    except OSError as error:
        return (
            f"cannot open /dev/fuse: {error.strerror}. Load the kernel module (modprobe "
            "fuse), or in a container, add the device (--device /dev/fuse)"
        )
    helper = shutil.which("fusermount3")
    if not _may_mount() and not (helper and os.stat(helper).st_mode & stat.S_ISUID):
        return NO_PERMISSION
    return ""


def _may_mount() -> bool:
    with open("/proc/self/status", encoding="ascii") as lines:
        capabilities = next(line.split()[1] for line in lines if line.startswith("CapEff:"))
    return bool(int(capabilities, 16) & _CAP_SYS_ADMIN)


def lossy_mounts(pid: int | str = "self") -> Iterator[str]:
    """Yield the mount points of the lossy disks that process ``pid`` sees, oldest first."""
    with open(f"/proc/{pid}/mountinfo", encoding="utf-8", errors="surrogateescape") as lines:
        for line in lines:
            fields = line.rstrip("\n").split(" ")
            if fields[fields.index("-") + 2] == OWN_MOUNT_SOURCE:
                yield fields[4].replace("\\040", " ").replace("\\134", "\\")


def is_lossy(path: str, *, pid: int | str = "self") -> bool:
    """Return whether a lossy disk is mounted at ``path``."""
    return path in lossy_mounts(pid)


def unmount(path: str) -> str:
    """Unmount a lossy disk, even if it is busy or dead. Return an error message or ""."""
    if not ctypes.CDLL(None).umount2(os.fsencode(path), _MNT_DETACH):  # requires root
        return ""
    result = subprocess.run(
        ["fusermount3", "-u", "-z", path], capture_output=True, text=True, check=False
    )
    return result.stderr.strip() if result.returncode else ""


def unmount_below(directory: str) -> list[str]:
    """Unmount all lossy disks under a directory, and return the mount points that remain."""
    prefix = os.path.realpath(directory) + "/"
    for path in [path for path in lossy_mounts() if path.startswith(prefix)]:
        unmount(path)
    return [path for path in lossy_mounts() if path.startswith(prefix)]
