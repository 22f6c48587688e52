"""Filters that pass chosen system calls to a supervisor or a tracer. See seccomp_unotify(2).

A *held* call waits for the supervisor's response, and a *traced* one stops its thread for ptrace.
A call that two filters select is only held. Filters are inherited, and cannot be removed.

``sidecar`` imports this file as a top-level module, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import functools
import os
import queue
import select
import socket
import struct
import threading
from collections.abc import Collection, Sequence

_MACHINES = {
    "x86_64": (0xC000003E, {
        "seccomp": 317, "pivot_root": 155, "connect": 42, "bind": 49, "sendto": 44, "sendmsg": 46,
        "sendmmsg": 307, "listen": 50, "io_uring_setup": 425, "io_submit": 209, "write": 1,
        "pwrite64": 18, "writev": 20, "pwritev": 296, "pwritev2": 328, "sendfile": 40,
        "copy_file_range": 326, "splice": 275, "ftruncate": 77, "fallocate": 285, "fsync": 74,
        "fdatasync": 75, "mmap": 9, "fcntl": 72, "openat": 257, "openat2": 437, "truncate": 76,
        "mkdirat": 258, "unlinkat": 263, "renameat": 264, "renameat2": 316, "linkat": 265,
        "symlinkat": 266, "open": 2, "creat": 85, "mkdir": 83, "unlink": 87, "rmdir": 84,
        "rename": 82, "link": 86, "symlink": 88, "chmod": 90, "fchmod": 91, "fchmodat": 268,
        "fchmodat2": 452, "setxattr": 188, "lsetxattr": 189, "fsetxattr": 190, "sync": 162,
        "syncfs": 306, "mknod": 133, "mknodat": 259, "chown": 92, "fchown": 93, "lchown": 94,
        "fchownat": 260, "utime": 132, "utimes": 235, "futimesat": 261, "utimensat": 280,
        "removexattr": 197, "lremovexattr": 198, "fremovexattr": 199,
    }),
    "aarch64": (0xC00000B7, {
        "seccomp": 277, "pivot_root": 41, "connect": 203, "bind": 200, "sendto": 206,
        "sendmsg": 211, "sendmmsg": 269, "listen": 201, "io_uring_setup": 425, "io_submit": 2,
        "write": 64, "pwrite64": 68, "writev": 66, "pwritev": 70, "pwritev2": 287, "sendfile": 71,
        "copy_file_range": 285, "splice": 76, "ftruncate": 46, "fallocate": 47, "fsync": 82,
        "fdatasync": 83, "mmap": 222, "fcntl": 25, "openat": 56, "openat2": 437, "truncate": 45,
        "mkdirat": 34, "unlinkat": 35, "renameat": 38, "renameat2": 276, "linkat": 37,
        "symlinkat": 36, "fchmod": 52, "fchmodat": 53, "fchmodat2": 452, "setxattr": 5,
        "lsetxattr": 6, "fsetxattr": 7, "sync": 81, "syncfs": 267, "mknodat": 33, "fchownat": 54,
        "fchown": 55, "utimensat": 88, "removexattr": 14, "lremovexattr": 15, "fremovexattr": 16,
    }),
}  # fmt: skip
"""The audit architecture and the numbers of the system calls."""
_FIRST_UNKNOWN = 463
"""The calls since Linux 6.13. Programs do without them, as on older kernels."""

_LOAD, _JUMP_IF_EQUAL, _JUMP_IF_AT_LEAST, _JUMP_IF_ANY_BIT, _RETURN = (
    0x20,
    0x15,
    0x35,
    0x45,
    0x06,
)
_NUMBER, _ARCHITECTURE, _ARGUMENTS = 0, 4, 16
"""Offsets in ``struct seccomp_data``."""
_MAP_SHARED, _F_SETLK = 1, 6
WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_CONDITIONS = {
    "sendto": (5, _JUMP_IF_ANY_BIT, 0xFFFFFFFF),  # it has an address
    "open": (1, _JUMP_IF_ANY_BIT, WRITING),
    "openat": (2, _JUMP_IF_ANY_BIT, WRITING),
    "mmap": (3, _JUMP_IF_ANY_BIT, _MAP_SHARED),
    "fcntl": (1, _JUMP_IF_EQUAL, _F_SETLK),
}
"""The calls that are selected only if the argument at a position passes a test."""
_ALLOW, _TRACE, _HOLD, _MISSING = 0x7FFF0000, 0x7FF00000, 0x7FC00000, 0x00050000 | errno.ENOSYS

_PR_SET_NO_NEW_PRIVS, _SET_MODE_FILTER = 38, 1
_SPEC_ALLOW, _NEW_LISTENER, _WAIT_KILLABLE = 4, 8, 32
_RECEIVE, _RESPOND, _ADD_DESCRIPTOR, _SET_FLAGS = 0xC0502100, 0xC0182101, 0x40182103, 0x40082104
_CONTINUE = _AT_NUMBER = _ON_SAME_CPU = 1
_NOTIFICATION = struct.Struct("QI4xi12x6Q")
_RESPONSE = struct.Struct("QqiI")
_DESCRIPTOR = struct.Struct("Q4I")

_Instruction = tuple[int, int, int, int]


@functools.cache
def libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def call(function: str, *arguments: int | str | bytes | None) -> int:
    """Call a function of the C library, and raise OSError if it fails."""
    converted: list[object] = []
    for argument in arguments:
        if isinstance(argument, int):
            converted.append(ctypes.c_long(argument))
        else:
            converted.append(argument and os.fsencode(argument))
    result: int = getattr(libc(), function)(*converted)
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def numbers() -> dict[str, int]:
    """Return the numbers of the system calls, or raise OSError on an unsupported machine."""
    machine = os.uname().machine
    if machine not in _MACHINES or struct.calcsize("P") != 8:
        raise OSError(errno.ENOSYS, f"{machine} is not supported")
    return _MACHINES[machine][1]


@functools.cache
def names() -> dict[int, str]:
    return {number: name for name, number in numbers().items()}


def tracing_filter(calls: Collection[str]) -> bytes:
    """Return a filter, in classic BPF, that passes these calls to the tracer."""
    return _assemble(_selecting(calls, _TRACE), if_foreign=_ALLOW)


def _holding_filter(calls: Collection[str]) -> bytes:
    """io_uring, newer calls and those of other architectures could do the same, so they fail."""
    unknown = [(_JUMP_IF_AT_LEAST, 0, 1, _FIRST_UNKNOWN), (_RETURN, 0, 0, _MISSING)]
    rules = [*unknown, *_selecting(["io_uring_setup"], _MISSING), *_selecting(calls, _HOLD)]
    return _assemble(rules, if_foreign=_MISSING)


def _selecting(calls: Collection[str], result: int) -> list[_Instruction]:
    rules = []
    for name, number in numbers().items():
        if name not in calls:
            continue
        action = [(_RETURN, 0, 0, result)]
        if name in _CONDITIONS:
            position, test, value = _CONDITIONS[name]
            load = (_LOAD, 0, 0, _ARGUMENTS + 8 * position)
            action = [load, (test, 1, 0, value), (_RETURN, 0, 0, _ALLOW), *action]
        rules += [(_JUMP_IF_EQUAL, 0, len(action), number), *action]
    return rules


def _assemble(rules: Sequence[_Instruction], *, if_foreign: int) -> bytes:
    architecture, _ = _MACHINES[os.uname().machine]
    program = [
        (_LOAD, 0, 0, _ARCHITECTURE),
        (_JUMP_IF_EQUAL, 1, 0, architecture),
        (_RETURN, 0, 0, if_foreign),
        (_LOAD, 0, 0, _NUMBER),
        *rules,
        (_RETURN, 0, 0, _ALLOW),
    ]
    return b"".join(struct.pack("HBBI", *instruction) for instruction in program)


def give_up_privileges() -> None:
    """Without CAP_SYS_ADMIN, a process can be confined only if set-user-ID programs are disabled."""
    call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)


def hold(calls: Collection[str]) -> int:
    """Hold these calls of this thread and its future children. Return the listener for them."""
    program = _holding_filter(calls)
    instructions = ctypes.create_string_buffer(program)
    description = struct.pack("HP", len(program) // 8, ctypes.addressof(instructions))

    def install(flags: int) -> int:
        arguments = (numbers()["seccomp"], _SET_MODE_FILTER, flags, description)
        try:
            return call("syscall", *arguments)
        except PermissionError:
            give_up_privileges()
            return call("syscall", *arguments)

    try:
        # Since Linux 5.19, a signal cannot interrupt a call that the supervisor has received.
        listener = install(_SPEC_ALLOW | _NEW_LISTENER | _WAIT_KILLABLE)
    except OSError:
        listener = install(_SPEC_ALLOW | _NEW_LISTENER)
    with contextlib.suppress(OSError):  # since Linux 6.6, and only for speed
        call("ioctl", listener, _SET_FLAGS, _ON_SAME_CPU)
    return listener


def hold_for(supervisor: socket.socket, calls: Collection[str], message: bytes) -> None:
    """Like ``hold``, but send the listener to another process, with a message."""
    listeners = queue.SimpleQueue[int]()

    def send() -> None:
        socket.send_fds(supervisor, [message], [listeners.get()])

    sender = threading.Thread(target=send, daemon=True)  # this thread's sendmsg would be held
    sender.start()
    listeners.put(hold(calls))
    sender.join()


def read_memory(thread: int, pointer: int, size: int) -> bytes:
    memory = os.open(f"/proc/{thread}/mem", os.O_RDONLY)
    try:
        data = os.pread(memory, size, pointer)
    finally:
        os.close(memory)
    if size and not data:
        raise ProcessLookupError
    return data


class HeldCall:
    """A system call that waits for ``respond``.

    Raises:
        FileNotFoundError: no call is waiting, for example because a signal has ended it.
    """

    def __init__(self, listener: int) -> None:
        waiting = select.poll()
        waiting.register(listener, select.POLLIN)
        if not any(events & select.POLLIN for _, events in waiting.poll(0)):
            raise FileNotFoundError  # the last process has exited, and the request would block
        notification = ctypes.create_string_buffer(_NOTIFICATION.size)
        call("ioctl", listener, _RECEIVE, ctypes.addressof(notification))
        self._listener = listener
        self._id, thread, number, *arguments = _NOTIFICATION.unpack(notification.raw)
        self.thread: int = thread
        self.name = names()[number]
        self.arguments: list[int] = arguments

    def respond(self, error: int | None) -> None:
        """End the call with an error number or 0. With None, the kernel executes it."""
        flags = _CONTINUE if error is None else 0
        response = _RESPONSE.pack(self._id, 0, -(error or 0), flags)
        with contextlib.suppress(FileNotFoundError):
            call("ioctl", self._listener, _RESPOND, response)

    def read(self, pointer: int, size: int) -> bytes:
        return read_memory(self.thread, pointer, size)

    def write(self, pointer: int, data: bytes) -> None:
        with open(f"/proc/{self.thread}/mem", "r+b", buffering=0) as memory:
            os.pwrite(memory.fileno(), data, pointer)

    def replace_descriptor(self, number: int, own: int, flags: int) -> None:
        """Make a descriptor of the caller a duplicate of one of this process."""
        request = _DESCRIPTOR.pack(self._id, _AT_NUMBER, own, number, flags)
        call("ioctl", self._listener, _ADD_DESCRIPTOR, request)
