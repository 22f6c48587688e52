"""Reports how a node uses files outside its data directory, which no power loss affects.

The other side is ``substrates.sim.python.outside``. Paths in these effects are real.
"""

from __future__ import annotations

import fcntl
import posix
import stat
from typing import Any, Final

from splitbrain.guest import paths
from splitbrain.guest.channel import effects
from splitbrain.guest.scheduler import state

_control: Final = fcntl.fcntl


def _report(*effect: Any) -> None:
    if paths.data.exists and not state.is_frozen:
        effects.append(("outside", *effect))


def on_open(fd: int) -> None:
    status = posix.fstat(fd)
    path = paths.of_descriptor(fd)
    if stat.S_ISREG(status.st_mode) and not path.startswith(("/proc/", "/sys/")):
        _report("open", path, _control(fd, fcntl.F_GETFL), status.st_ino, status.st_size)


def on_sync(fd: int) -> None:
    status = posix.fstat(fd)
    _report("sync", status.st_ino, status.st_size)


def on_rename(old: str, new: str) -> None:
    _report("rename", old, new)
