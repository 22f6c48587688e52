"""Linux system calls that some builds of Python omit.

Python provides ``os.pidfd_open`` and ``os.memfd_create`` only if it was compiled against recent
headers, and conda's builds are not. The calls therefore go through ctypes on every build.

This file also runs on SSH hosts, so it must work with only the Python 3.9 standard library.
"""

from __future__ import annotations

import ctypes
import functools
import os

_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434
"""Calls that were added in Linux 5.1 or later have one number on all common architectures."""
_MEMFD_CREATE_ON_X86_64 = 319
_MFD_CLOEXEC = 1


def pidfd_open(pid: int) -> int:
    """Return a descriptor that refers to the process, even after its PID has been reused.

    The descriptor becomes readable when the process exits. Child processes do not inherit it.

    Raises:
        ProcessLookupError: the process does not exist.
        OSError: the kernel is older than Linux 5.3, or a sandbox forbids the call.
    """
    return _call(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, signum: int) -> None:
    """Send a signal to the process that the descriptor refers to.

    Raises:
        ProcessLookupError: the process has exited and has been reaped.
        PermissionError: the process belongs to another user.
    """
    _call(_PIDFD_SEND_SIGNAL, pidfd, signum, 0, 0)


def memfd_create(name: str) -> int:
    """Return the descriptor of a new file in memory. This works only on x86-64."""
    text = ctypes.create_string_buffer(name.encode())
    return _call(_MEMFD_CREATE_ON_X86_64, ctypes.addressof(text), _MFD_CLOEXEC)


def _call(number: int, *arguments: int) -> int:
    result: int = _libc().syscall(ctypes.c_long(number), *map(ctypes.c_long, arguments))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


@functools.cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
