"""Stops code that would bypass the simulation.

A seccomp filter makes the kernel send SIGSYS when C code opens a socket, waits for real time,
starts a thread or runs another program. The handler records the Python traceback and the cause. This
guards against accidents. It is not a security boundary.
"""

from __future__ import annotations

import _posixsubprocess
import _signal
import ctypes
import errno
import faulthandler
import os
import posix
import struct
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final, NoReturn

from splitbrain.guest import channel, native, scheduler
from splitbrain.guest.native import libc
from splitbrain.guest.patching import replace, replace_functions

WATCHDOG_SIGNAL: Final = _signal.SIGXCPU

# The numbers are those of x86-64.
_FORBIDDEN: Final = {
    "opens a socket": {"socket": 41, "socketpair": 53},
    "sleeps": {"nanosleep": 35, "clock_nanosleep": 230},
    "waits for file descriptors": {"poll": 7, "select": 23, "pselect6": 270, "ppoll": 271},
    "creates an event loop": {
        "epoll_create": 213, "eventfd2": 290, "epoll_create1": 291, "io_uring_setup": 425,
    },
    "sets a timer": {"alarm": 37, "setitimer": 38, "timer_create": 222, "timerfd_create": 283},
    "waits for a signal": {"pause": 34, "rt_sigtimedwait": 128, "rt_sigsuspend": 130},
    "sends a signal": {"kill": 62},
    "starts a subprocess": {"vfork": 58, "execve": 59, "execveat": 322},
}  # fmt: skip
_SYNCS: Final = {"msync": 26, "fsync": 74, "fdatasync": 75, "sync": 162, "syncfs": 306}
_MMAP, _SOCKET, _CLONE, _FUTEX, _CLONE3 = 9, 41, 56, 202, 435
_FUTEX_WAITS: Final = (0x0, 0x80, 0x9, 0x89, 0x109, 0x189)
"""FUTEX_WAIT and FUTEX_WAIT_BITSET, with their possible flags."""
_AF_UNIX, _CLONE_VM, _CLONE_THREAD, _MAP_STACK = 1, 0x100, 0x10000, 0x20000

_LOAD, _JUMP_IF_EQUAL, _JUMP_IF_SET, _RETURN = 0x20, 0x15, 0x45, 0x06
_NUMBER_OFFSET, _ARGUMENTS_OFFSET = 0, 16
_TRAP, _ERRNO, _ALLOW = 0x30000, 0x50000, 0x7FFF0000
_PR_SET_SECCOMP, _PR_SET_NO_NEW_PRIVS, _SECCOMP_MODE_FILTER = 22, 38, 2
_SA_SIGINFO, _SA_NODEFER, _SA_RESETHAND = 4, 0x40000000, 0x80000000
_SYSCALL_IN_SIGINFO: Final = "24xi"
_ARGUMENTS_IN_UCONTEXT: Final = "104xQ24xQ"
"""The registers rdi and rdx, which hold the first and the third argument."""


def _instruction(code: int, operand: int, skip_if_false: int = 0) -> bytes:
    return struct.pack("HBBI", code, 0, skip_if_false, operand)


def _rule(call: int, action: int) -> bytes:
    return _instruction(_JUMP_IF_EQUAL, call, 1) + _instruction(_RETURN, action)


def _rule_by_argument(
    call: int, argument: int, test: int, operands: Sequence[int], then: int, otherwise: int
) -> bytes:
    return b"".join(
        (
            _instruction(_JUMP_IF_EQUAL, call, 2 + 2 * len(operands)),
            _instruction(_LOAD, _ARGUMENTS_OFFSET + 8 * argument),
            *(
                _instruction(test, operand, 1) + _instruction(_RETURN, then)
                for operand in operands
            ),
            _instruction(_RETURN, otherwise),
        )
    )


def _add_filter(*rules: bytes) -> None:
    code = b"".join(
        (_instruction(_LOAD, _NUMBER_OFFSET), *rules, _instruction(_RETURN, _ALLOW))
    )
    buffer = ctypes.create_string_buffer(code)
    program = struct.pack("HP", len(code) // 8, ctypes.addressof(buffer))
    if libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(
        _PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, program, 0, 0
    ):
        raise OSError(ctypes.get_errno(), "cannot install a seccomp filter")


def _cause(call: int, first_argument: int, third_argument: int) -> str:
    """Describe a system call that the filter has stopped."""
    if call in (_MMAP, _CLONE):
        # pthread_create maps its stack with PROT_NONE, whereas posix_spawn makes it writable.
        is_thread = not third_argument if call == _MMAP else first_argument & _CLONE_THREAD
        return "starts a thread" if is_thread else "starts a subprocess"
    causes = {**_FORBIDDEN, "syncs a file": _SYNCS, "waits for a lock": {"futex": _FUTEX}}
    return next(
        f"{cause} ({name})"
        for cause, calls in causes.items()
        for name, number in calls.items()
        if number == call
    )


def _on_forbidden_call(number: int, info: int, context: int) -> None:
    try:
        faulthandler.dump_traceback(_process.traceback_fd, all_threads=False)
        (call,) = native.read(_SYSCALL_IN_SIGINFO, info)
        cause = _cause(call, *native.read(_ARGUMENTS_IN_UCONTEXT, context))
        posix.write(_process.traceback_fd, f"Cause: {cause}\n".encode())
    finally:
        libc["raise"](number)


def forbid_system_calls() -> None:
    """Filter the system calls of this process and its children."""
    pointer = ctypes.c_void_p
    handler = native.callback(_on_forbidden_call, None, ctypes.c_int, pointer, pointer)
    flags = _SA_SIGINFO | _SA_NODEFER | _SA_RESETHAND
    libc.sigaction(_signal.SIGSYS, struct.pack("P128xIP", handler, flags, 0), None)
    _add_filter(
        # Looking up a user tries the socket of nscd first, and continues without it.
        _rule_by_argument(
            _SOCKET, 0, _JUMP_IF_EQUAL, [_AF_UNIX], _ERRNO | errno.EAFNOSUPPORT, _TRAP
        ),
        # pthread_create blocks SIGSYS before it calls clone, but not yet while it maps the stack.
        _rule_by_argument(_MMAP, 3, _JUMP_IF_SET, [_MAP_STACK], _TRAP, _ALLOW),
        _rule_by_argument(_CLONE, 0, _JUMP_IF_SET, [_CLONE_VM], _TRAP, _ALLOW),
        # There is only one real thread, so nothing could end a wait for a lock in C.
        _rule_by_argument(_FUTEX, 1, _JUMP_IF_EQUAL, _FUTEX_WAITS, _TRAP, _ALLOW),
        _rule(_CLONE3, _ERRNO | errno.ENOSYS),  # the C library then uses clone
        *(_rule(call, _TRAP) for calls in _FORBIDDEN.values() for call in calls.values()),
        *(_rule(call, _ERRNO) for call in _SYNCS.values()),  # they succeed at once
    )


def forbid_syncs() -> None:
    """Stop at a sync in C code. The simulator would miss it, and lose data that is durable."""
    _add_filter(*(_rule(call, _TRAP) for call in _SYNCS.values()))


def record_tracebacks(fd: int) -> None:
    """Write the Python traceback to ``fd`` before a signal terminates the process."""
    faulthandler.enable(fd, all_threads=False)
    faulthandler.register(WATCHDOG_SIGNAL, fd, all_threads=False, chain=True)
    _process.traceback_fd = fd


def _escaping(action: str) -> Callable[..., NoReturn]:
    return lambda *_, **__: scheduler.escape(action)


def _start_subprocess(*_: object, **__: object) -> NoReturn:
    if sys.version_info >= (3, 14) and "multiprocessing.popen_forkserver" in sys.modules:
        scheduler.escape(
            "started the fork server of multiprocessing",
            'Select the start method "fork", which was the default before Python 3.14',
        )
    scheduler.escape("started a subprocess")


class _Process:
    """The simulated process ID, and the exit status of each child that has not been waited for."""

    pid = 1
    traceback_fd = channel.TRACEBACK_FD

    def __init__(self) -> None:
        self.children: dict[int, int] = {}


_process: Final = _Process()


def _own_pid() -> int:
    scheduler.state.early_calls += not scheduler.state.now_ns
    return _process.pid


def _fork() -> int:
    """Run a child process to its end at once. Programs write snapshots in this way."""
    scheduler.call("flush")
    simulated_pid = _process.pid + scheduler.next_number()
    pid = posix.fork()
    if not pid:
        scheduler.state.can_switch = False
        scheduler.state.sequence += 1 << 32  # its handles must not collide with the parent's
        _process.pid = simulated_pid
        return 0
    status = _process.children[simulated_pid] = posix.waitpid(pid, 0)[1]
    if os.WIFSIGNALED(status) and os.WTERMSIG(status) == _signal.SIGSYS:
        posix._exit(1)  # the simulator then reports the child's traceback
    return simulated_pid


def _wait_for_child(pid: int, options: int) -> tuple[int, int]:
    found = pid if pid > 0 else next(iter(_process.children), 0)
    if found not in _process.children:
        raise ChildProcessError(errno.ECHILD, os.strerror(errno.ECHILD))
    return found, _process.children.pop(found)


def exit_process(status: int, reason: str = "") -> NoReturn:
    """End the process without running any more of its code."""
    if scheduler.state.can_switch:
        scheduler.call("exit", status, reason)
    scheduler.call("flush")
    posix._exit(status)


def _kill(pid: int, number: int) -> None:
    if pid == _process.pid:
        if number:
            _signal.raise_signal(number)
    elif pid not in _process.children:
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))


def install() -> None:
    """Replace the functions that concern other processes and signals."""
    replace_functions(_posixsubprocess, fork_exec=_start_subprocess)
    replace_functions(
        os,
        **dict.fromkeys(
            ("system", "posix_spawn", "posix_spawnp", "execv", "execve"), _start_subprocess
        ),
        fork=_fork,
        waitpid=_wait_for_child,
        wait=lambda: _wait_for_child(-1, 0),
        _exit=exit_process,
        kill=_kill,
        getpid=_own_pid,
        getppid=lambda: 1,
        cpu_count=lambda: 4,
        sched_getaffinity=lambda _: {0, 1, 2, 3},
    )
    timer = _escaping("set a signal timer")
    replace_functions(_signal, alarm=timer, setitimer=timer)
    raising = _escaping("raised an exception in another thread")
    replace(ctypes.pythonapi, PyThreadState_SetAsyncExc=raising)


def reject_blocking_tls(context_class: Any) -> None:
    """Stop at TLS over a blocking socket, because OpenSSL would use the descriptor itself."""
    replace(context_class, wrap_socket=_escaping("used TLS on a socket outside asyncio"))


def reject_subinterpreters() -> None:
    """Stop at the creation of an interpreter, which would import the real ``time`` and ``os``."""
    if find_spec("_interpreters") is not None:  # since Python 3.13
        creating = _escaping("created a subinterpreter")
        replace_functions(import_module("_interpreters"), create=creating)


def start(pid: int) -> None:
    _process.pid = pid
    record_tracebacks(channel.TRACEBACK_FD)
