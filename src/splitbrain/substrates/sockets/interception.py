"""Stops processes at chosen system calls until a thread of their keeper has seen the arguments.

A seccomp filter selects the calls, so the others cost nothing. It passes them to ptrace instead of
seccomp's own notifications, because a signal can make a call that waits for a notification fail with
EINTR. Keepers import this file as a top-level module, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import math
import os
import queue
import signal
import socket
import struct
import threading
from collections.abc import Callable, Collection, Sequence
from typing import Protocol

if __package__:
    from splitbrain.substrates.sockets import resumption
else:
    import resumption  # type: ignore[import-not-found,no-redef]

_MACHINES = {
    "x86_64": (0xC000003E, {
        "seccomp": 317, "connect": 42, "bind": 49, "listen": 50, "sendto": 44, "sendmsg": 46,
        "sendmmsg": 307, "io_uring_setup": 425, "io_submit": 209, "write": 1, "pwrite64": 18,
        "writev": 20, "pwritev": 296, "pwritev2": 328, "sendfile": 40, "copy_file_range": 326,
        "splice": 275, "ftruncate": 77, "fallocate": 285, "fsync": 74, "fdatasync": 75, "mmap": 9,
        "fcntl": 72, "openat": 257, "openat2": 437, "truncate": 76, "mkdirat": 258,
        "unlinkat": 263, "renameat": 264, "renameat2": 316, "linkat": 265, "symlinkat": 266,
        "open": 2, "creat": 85, "mkdir": 83, "unlink": 87, "rmdir": 84, "rename": 82, "link": 86,
        "symlink": 88, "chmod": 90, "fchmod": 91, "fchmodat": 268, "fchmodat2": 452, "setxattr": 188,
        "lsetxattr": 189, "fsetxattr": 190, "sync": 162, "syncfs": 306,
    }),
    "aarch64": (0xC00000B7, {
        "seccomp": 277, "connect": 203, "bind": 200, "listen": 201, "sendto": 206, "sendmsg": 211,
        "sendmmsg": 269, "io_uring_setup": 425, "io_submit": 2, "write": 64, "pwrite64": 68,
        "writev": 66, "pwritev": 70, "pwritev2": 287, "sendfile": 71, "copy_file_range": 285,
        "splice": 76, "ftruncate": 46, "fallocate": 47, "fsync": 82, "fdatasync": 83, "mmap": 222,
        "fcntl": 25, "openat": 56, "openat2": 437, "truncate": 45, "mkdirat": 34,
        "unlinkat": 35, "renameat": 38, "renameat2": 276, "linkat": 37, "symlinkat": 36,
        "fchmod": 52, "fchmodat": 53, "fchmodat2": 452, "setxattr": 5, "lsetxattr": 6,
        "fsetxattr": 7, "sync": 81, "syncfs": 267,
    }),
}  # fmt: skip
"""The audit architecture and the numbers of the system calls."""
_OLDEST_LINUX = (5, 5)

_LOAD, _JUMP_IF_EQUAL, _JUMP_IF_ANY_BIT, _RETURN = 0x20, 0x15, 0x45, 0x06
_NUMBER, _ARCHITECTURE, _ARGUMENTS = 0, 4, 16
"""Offsets in ``struct seccomp_data``."""
_MAP_SHARED, _F_SETLK = 1, 6
_CONDITIONS = {
    "sendto": (5, _JUMP_IF_ANY_BIT, 0xFFFFFFFF),  # it has an address
    "open": (1, _JUMP_IF_ANY_BIT, os.O_CREAT | os.O_TRUNC),
    "openat": (2, _JUMP_IF_ANY_BIT, os.O_CREAT | os.O_TRUNC),
    "mmap": (3, _JUMP_IF_ANY_BIT, _MAP_SHARED),
    "fcntl": (1, _JUMP_IF_EQUAL, _F_SETLK),
}
"""The calls that are intercepted only if the argument at a position passes a test."""
_ALLOW, _TRACE, _NOTIFY = 0x7FFF0000, 0x7FF00000, 0x7FC00000

_PR_SET_NO_NEW_PRIVS = 38
_SET_MODE_FILTER = 1
_SPEC_ALLOW, _NEW_LISTENER = 4, 8

_CONTINUE, _SEIZE, _LISTEN, _GET_SYSCALL_INFO = 7, 0x4206, 0x4208, 0x420E
_DETACH, _FINISH_CALL, _GET_EVENT_MESSAGE = 17, 24, 0x4201
_FAULTS = (signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)
_OPTIONS = 0x9F
"""Follow fork, vfork, clone and exec, report the calls that the filter selects, and mark their ends."""
_CALL_BOUNDARY = 0x85
_ENTRY = b"\1"
"""The first byte of ``struct ptrace_syscall_info`` at the beginning of a call."""
_POLL_S = 0.001
_EVENT_FORK, _EVENT_VFORK, _EVENT_EXEC, _EVENT_SECCOMP, _EVENT_STOP = 1, 2, 4, 7, 128
_WAIT_ALL = 0x40000000
_SYSCALL_INFO = struct.Struct("=24x7Q")
"""The number and the arguments in ``struct ptrace_syscall_info``. Later, the result is first."""


class Holder(Protocol):
    """Holds threads before and after its calls, while the other threads keep running."""

    @property
    def calls(self) -> Collection[str]: ...

    def before(self, thread: int, name: str, arguments: Sequence[int]) -> bool:
        """Return whether the thread is held. If so, it is held again ``after`` the call."""

    def after(self, thread: int, result: int) -> None: ...

    def released(self, timeout_s: float) -> Collection[int]:
        """Wait briefly for the end of a hold, and return the threads that may continue."""

    def forget(self, thread: int) -> None:
        """The thread has exited during a call."""


class Interceptor:
    """Intercepts the calls of one child process and its descendants. See ``keeper.main``.

    Without root, the processes can no longer gain privileges from a set-user-ID program.

    Args:
        examine: called with the thread, name and arguments of a call, before the call executes.
        on_failure: called with the reason if the child runs without interception.
        on_late: called with the name of a call whose timeout the interception has extended.

    Raises:
        OSError: the machine is not supported.
    """

    def __init__(
        self,
        calls: Collection[str],
        examine: Callable[[int, str, Sequence[int]], None],
        on_failure: Callable[[str], None],
        on_late: Callable[[str], None],
        holder: Holder | None = None,
    ) -> None:
        require_support(_OLDEST_LINUX)
        self._names = names_by_number({*calls, *(holder.calls if holder else ())})
        self._holder = holder
        self._held: dict[int, int] = {}
        """The request of ptrace that resumes each held thread."""
        self._in_call: set[int] = set()
        self._resumptions = resumption.Resumptions(on_late)
        self._waiter = threading.Thread()
        self._examine = examine
        self._on_failure = on_failure
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._libc.ptrace.argtypes = (ctypes.c_long,) * 4
        self._own_end, self._child_end = socket.socketpair()
        self._exits = queue.SimpleQueue[tuple[int, int] | None]()
        threading.Thread(target=self._trace, daemon=True).start()

    def attach(self, pid: int) -> bool:
        """Trace a process that has one thread. Return whether it may install the filter."""
        self._child_end.sendall(b"%d" % pid)
        return self._child_end.recv(1) == b"y"

    def enter(self) -> None:
        """Begin the interception. The child calls this before it executes its program."""
        self._own_end.close()
        if not self.attach(os.getpid()):  # without a tracer, the filter would fail the calls
            return
        try:
            install(self._names.values())
        except OSError as error:
            self._on_failure(str(error.strerror))

    def wait(self) -> tuple[int, int]:
        """Replace ``os.wait``, which would take the events of the tracing thread."""
        pid_and_status = self._exits.get()
        if pid_and_status is None:
            raise ChildProcessError
        return pid_and_status

    def _trace(self) -> None:
        child = int(self._own_end.recv(32))
        if self._libc.ptrace(_SEIZE, child, 0, _OPTIONS):
            self._on_failure(f"ptrace: {os.strerror(ctypes.get_errno())}")
            self._own_end.sendall(b"n")
        else:
            self._own_end.sendall(b"y")
        with contextlib.suppress(ChildProcessError):
            while True:
                thread, status = self._next_event()
                if os.WIFSTOPPED(status):
                    self._resume(thread, status >> 16, os.WSTOPSIG(status))
                    continue
                self._resumptions.forget(thread)
                if self._holder and thread in self._in_call:
                    self._in_call.remove(thread)
                    self._held.pop(thread, None)
                    self._holder.forget(thread)
                if thread == child:
                    self._exits.put((thread, status))
        self._exits.put(None)

    def _next_event(self) -> tuple[int, int]:
        """Wait until a thread stops or exits. Meanwhile, end the holds and calls that are due."""
        while (wait_s := self._resumptions.expire()) < math.inf or self._held:
            thread, status = os.waitpid(-1, _WAIT_ALL | os.WNOHANG)
            if self._holder and self._held:
                for released in self._holder.released(0 if thread else _POLL_S):
                    request = self._held.pop(released)
                    if request == _CONTINUE:
                        self._in_call.discard(released)
                        request = self._request_to_run(released)
                    self._libc.ptrace(request, released, 0, 0)
            elif not thread:
                self._await_event(wait_s)
            if thread:
                return thread, status
        return os.waitpid(-1, _WAIT_ALL)

    def _await_event(self, timeout_s: float) -> None:
        """``waitid`` has no timeout, so another thread calls it."""
        if not self._waiter.is_alive():
            self._waiter = threading.Thread(target=_peek_at_event, daemon=True)
            self._waiter.start()
        self._waiter.join(min(timeout_s, threading.TIMEOUT_MAX))

    def _request_to_run(self, thread: int) -> int:
        return _FINISH_CALL if self._resumptions.follows(thread) else _CONTINUE

    def _is_at_entry(self, thread: int) -> bool:
        kind = ctypes.create_string_buffer(1)
        self._libc.ptrace(_GET_SYSCALL_INFO, thread, len(kind), ctypes.addressof(kind))
        return kind.raw == _ENTRY

    def _new_child(self, thread: int) -> int:
        child = ctypes.c_long()
        self._libc.ptrace(_GET_EVENT_MESSAGE, thread, 0, ctypes.addressof(child))
        return child.value

    def _read_call(self, thread: int) -> Sequence[int]:
        info = ctypes.create_string_buffer(_SYSCALL_INFO.size)
        if self._libc.ptrace(_GET_SYSCALL_INFO, thread, len(info), ctypes.addressof(info)) > 0:
            return _SYSCALL_INFO.unpack(info.raw)
        return ()

    def _begin_call(self, thread: int) -> None:
        call = self._read_call(thread)
        if not call or call[0] not in self._names:  # the program may have its own filter
            return
        name, arguments = self._names[call[0]], call[1:]
        if not self._holder or name not in self._holder.calls:
            self._examine(thread, name, arguments)
        elif self._holder.before(thread, name, arguments):
            self._in_call.add(thread)
            self._held[thread] = _FINISH_CALL

    def _end_call(self, thread: int) -> None:
        if self._holder and (call := self._read_call(thread)):
            self._holder.after(thread, ctypes.c_long(call[0]).value)
            self._held[thread] = _CONTINUE

    def _resume(self, thread: int, event: int, signum: int) -> None:
        """Handle a stop. Its requests fail only if the thread has been killed meanwhile."""
        resumptions = self._resumptions
        if event == _EVENT_SECCOMP:
            if not resumptions.is_in_step(thread):
                self._begin_call(thread)
        elif signum == _CALL_BOUNDARY:
            if thread in self._in_call:
                self._end_call(thread)
            elif self._is_at_entry(thread):
                resumptions.on_entry(thread)
            else:
                resumptions.on_return(thread)
        elif event in (_EVENT_FORK, _EVENT_VFORK):
            resumptions.on_fork(thread, self._new_child(thread))
        elif event == _EVENT_EXEC:
            resumptions.on_exec(thread)
        elif event:
            resumptions.abandon(thread)
        else:
            resumptions.on_signal(thread, signum)
        if thread not in self._held:
            self._release(thread, event, signum)

    def _release(self, thread: int, event: int, signum: int) -> None:
        ptrace = self._libc.ptrace
        if self._resumptions.is_continuing(thread):  # any signal is an ignored one
            ptrace(_FINISH_CALL, thread, 0, 0)
        elif event == _EVENT_STOP and signum != signal.SIGTRAP:
            ptrace(_LISTEN, thread, 0, 0)  # it stays stopped until SIGCONT
        elif _is_crash_of_init(thread, signum):
            ptrace(_DETACH, thread, 0, signum)
        else:
            delivered = 0 if event or signum == _CALL_BOUNDARY else signum
            ptrace(self._request_to_run(thread), thread, 0, delivered)


def _peek_at_event() -> None:
    with contextlib.suppress(ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT | _WAIT_ALL)


def require_support(oldest_linux: tuple[int, int]) -> None:
    system = os.uname()
    if system.machine not in _MACHINES or struct.calcsize("P") != 8:
        raise OSError(errno.ENOSYS, f"{system.machine} is not supported")
    if _version(system.release) < oldest_linux:
        major, minor = oldest_linux
        raise OSError(errno.ENOSYS, f"Linux is older than {major}.{minor}")


def names_by_number(calls: Collection[str]) -> dict[int, str]:
    _, numbers = _MACHINES[os.uname().machine]
    return {number: name for name, number in numbers.items() if name in calls}


def _version(release: str) -> tuple[int, ...]:
    return tuple(
        int(part) for part in release.replace("-", ".").split(".")[:2] if part.isdigit()
    )


def _is_crash_of_init(thread: int, signum: int) -> bool:
    """A container's process 1 cannot crash while it is traced, and would repeat the fault forever."""
    if signum in _FAULTS:
        with contextlib.suppress(OSError):
            status = resumption.status_of(thread)
            is_handled = int(status["SigCgt"], 16) & 1 << (signum - 1)
            return status["Tgid"] == "1" and not is_handled
    return False


def filter_for(calls: Collection[str], *, notifies: bool = False) -> bytes:
    """Return the seccomp filter, in classic BPF."""
    architecture, _ = _MACHINES[os.uname().machine]
    allow = (_RETURN, 0, 0, _ALLOW)
    trace = (_RETURN, 0, 0, _NOTIFY if notifies else _TRACE)
    program = [(_LOAD, 0, 0, _ARCHITECTURE), (_JUMP_IF_EQUAL, 1, 0, architecture), allow]
    program.append((_LOAD, 0, 0, _NUMBER))
    for number, name in names_by_number(calls).items():
        action = [trace]
        if name in _CONDITIONS:
            position, test, value = _CONDITIONS[name]
            action = [
                (_LOAD, 0, 0, _ARGUMENTS + 8 * position),
                (test, 1, 0, value),
                allow,
                trace,
            ]
        program += [(_JUMP_IF_EQUAL, 0, len(action), number), *action]
    return b"".join(struct.pack("HBBI", *instruction) for instruction in [*program, allow])


def install(calls: Collection[str], *, notifies: bool = False) -> int:
    """Pass these calls of this process and its descendants to its tracer.

    With ``notifies``, pass them to a new descriptor instead, and return that.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    _, numbers = _MACHINES[os.uname().machine]
    seccomp, program = numbers["seccomp"], filter_for(calls, notifies=notifies)
    instructions = ctypes.create_string_buffer(program)
    description = struct.pack("HP", len(program) // 8, ctypes.addressof(instructions))
    flags = _SPEC_ALLOW | (_NEW_LISTENER if notifies else 0)
    call = (*map(ctypes.c_long, (seccomp, _SET_MODE_FILTER, flags)), description)
    status: int = libc.syscall(*call)
    if status < 0 and ctypes.get_errno() == errno.EACCES:
        libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        status = libc.syscall(*call)
    if status < 0:
        raise OSError(ctypes.get_errno(), f"seccomp: {os.strerror(ctypes.get_errno())}")
    return status
