"""Stops processes at chosen system calls until another thread has looked at the arguments.

This uses the notifications of seccomp, which seccomp_unotify(2) describes. Unlike tracing, it works
together with debuggers, and costs nothing at other calls. Keepers import this file as a top-level
module, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import struct
from collections.abc import Collection, Iterator

_MACHINES = {
    "x86_64": (0xC000003E, {
        "seccomp": 317, "connect": 42, "bind": 49, "listen": 50, "sendto": 44, "sendmsg": 46,
        "sendmmsg": 307, "io_uring_setup": 425,
    }),
    "aarch64": (0xC00000B7, {
        "seccomp": 277, "connect": 203, "bind": 200, "listen": 201, "sendto": 206, "sendmsg": 211,
        "sendmmsg": 269, "io_uring_setup": 425,
    }),
}  # fmt: skip
"""The audit architecture and the numbers of the system calls."""
_OLDEST_LINUX = (5, 5)

_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_NUMBER, _ARCHITECTURE, _SENDTO_ADDRESS_LENGTH = 0, 4, 56
"""Offsets in ``struct seccomp_data``."""
_ALLOW, _NOTIFY = 0x7FFF0000, 0x7FC00000

_PR_SET_NO_NEW_PRIVS = 38
_SET_MODE_FILTER = 1
_SPEC_ALLOW, _NEW_LISTENER, _WAIT_KILLABLE_RECV = 4, 8, 32
_RECEIVE, _SEND, _SET_FLAGS = 0xC0502100, 0xC0182101, 0x40082104
_CONTINUE = _SYNC_WAKE_UP = 1
_NOTIFICATION = struct.Struct("=QIIiIQ6Q")


class Interceptor:
    """Intercepts calls of the current thread, and of the threads and processes that it creates.

    Another thread, which must already exist, then has to serve ``next_call``. Without root, the
    processes can no longer gain privileges from a set-user-ID program. ``sendto`` is intercepted
    only if it has an address.

    Attributes:
        fd: becomes readable when a call is waiting.

    Raises:
        OSError: the kernel or a sandbox does not allow it.
    """

    def __init__(self, calls: Collection[str]) -> None:
        system = os.uname()
        if system.machine not in _MACHINES or struct.calcsize("P") != 8:
            raise OSError(errno.ENOSYS, f"{system.machine} is not supported")
        if _version(system.release) < _OLDEST_LINUX:
            raise OSError(errno.ENOSYS, "Linux is older than 5.5")
        architecture, numbers = _MACHINES[system.machine]
        self._names = {numbers[name]: name for name in calls}
        self.fd = _install(numbers["seccomp"], _filter(architecture, self._names))
        with contextlib.suppress(OSError):  # an optimization of Linux 6.6
            fcntl.ioctl(self.fd, _SET_FLAGS, _SYNC_WAKE_UP)

    @contextlib.contextmanager
    def next_call(self) -> Iterator[tuple[int, str, list[int]]]:
        """Yield the thread, name and arguments of a call, which executes after the block.

        Raises:
            FileNotFoundError: a signal has interrupted the call.
        """
        notification = bytearray(_NOTIFICATION.size)
        fcntl.ioctl(self.fd, _RECEIVE, notification)
        key, thread, _, number, _, _, *arguments = _NOTIFICATION.unpack(notification)
        try:
            yield thread, self._names[number], arguments
        finally:
            fcntl.ioctl(self.fd, _SEND, struct.pack("=QqiI", key, 0, 0, _CONTINUE))


def _version(release: str) -> tuple[int, ...]:
    return tuple(
        int(part) for part in release.replace("-", ".").split(".")[:2] if part.isdigit()
    )


def _filter(architecture: int, names: dict[int, str]) -> bytes:
    """Return the program in classic BPF."""
    allow = (_RETURN, 0, 0, _ALLOW)
    notify = (_RETURN, 0, 0, _NOTIFY)
    program = [(_LOAD, 0, 0, _ARCHITECTURE), (_JUMP_IF_EQUAL, 1, 0, architecture), allow]
    program.append((_LOAD, 0, 0, _NUMBER))
    for number, name in names.items():
        action = [notify]
        if name == "sendto":
            action = [
                (_LOAD, 0, 0, _SENDTO_ADDRESS_LENGTH),
                (_JUMP_IF_EQUAL, 0, 1, 0),
                allow,
                notify,
            ]
        program += [(_JUMP_IF_EQUAL, 0, len(action), number), *action]
    return b"".join(struct.pack("HBBI", *instruction) for instruction in [*program, allow])


def _install(seccomp: int, program: bytes) -> int:
    libc = ctypes.CDLL(None, use_errno=True)
    instructions = ctypes.create_string_buffer(program)
    description = struct.pack("HP", len(program) // 8, ctypes.addressof(instructions))

    def install(flags: int) -> int:
        fd: int = libc.syscall(
            *map(ctypes.c_long, (seccomp, _SET_MODE_FILTER, flags)), description
        )
        if fd < 0 and ctypes.get_errno() == errno.EACCES:
            libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
            fd = libc.syscall(
                *map(ctypes.c_long, (seccomp, _SET_MODE_FILTER, flags)), description
            )
        return fd

    # Since Linux 5.19, a signal need not interrupt a call that is being examined.
    for flags in (_WAIT_KILLABLE_RECV, 0):
        fd = install(flags | _SPEC_ALLOW | _NEW_LISTENER)
        if fd >= 0:
            return fd
    raise OSError(ctypes.get_errno(), f"seccomp: {os.strerror(ctypes.get_errno())}")
