"""Continues the system calls that an ignored signal has interrupted, on x86-64.

The kernel discards an ignored signal, such as that of a child's exit, unless the process is traced.
It then wakes a thread, whose call ends with EINTR or a short count. The tracer makes the thread
repeat the rest of the call, and then restores its registers, with the combined result.

The call keeps its deadline, at which the tracer interrupts it. That requires the time at which it
began, so a thread is *timed*, by a stop at each of its calls, while it has a child whose exit it
ignores. If a signal interrupts a call with a timeout in any other thread, the timeout begins again.
That is reported, and the thread is timed from then on. A program on the skipping clock is never
timed, because that clock ends its calls.

``sidecar`` imports this file as a top-level module, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import functools
import math
import os
import signal
import socket
import stat
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

_NUMBERS = {
    "read": 0, "write": 1, "readv": 19, "writev": 20, "sendfile": 40, "connect": 42, "accept": 43,
    "sendto": 44, "recvfrom": 45, "sendmsg": 46, "recvmsg": 47, "semop": 65, "sigtimedwait": 128,
    "io_getevents": 208, "semtimedop": 220, "epoll_wait": 232, "epoll_pwait": 281, "accept4": 288,
    "recvmmsg": 299, "sendmmsg": 307, "epoll_pwait2": 441,
}  # fmt: skip
"""The calls that the kernel does not always restart. See signal(7)."""
_NAMES = {number: name for name, number in _NUMBERS.items()}
_SENDING = ("write", "writev", "sendfile", "connect", "sendto", "sendmsg", "sendmmsg")
_MILLISECONDS = ("epoll_wait", "epoll_pwait")
"""Their fourth argument is a timeout."""
_TIMESPECS = {"sigtimedwait": 2, "semtimedop": 3, "epoll_pwait2": 3, "io_getevents": 4}
"""The position of the argument that points to a timeout."""
_RETURNING_EVENTS = (*_MILLISECONDS, "epoll_pwait2", "io_getevents")
_IGNORED_BY_DEFAULT = ("SIGCHLD", "SIGURG", "SIGWINCH")

_SPARE_CALLS = 1
"""The signal from a child's exit can still interrupt the next call."""

_GET_REGISTERS, _SET_REGISTERS, _INTERRUPT = 12, 13, 0x4207
_Registers = ctypes.c_long * 27
_RESULT, _NUMBER, _INSTRUCTION, _CODE_SEGMENT = 10, 15, 16, 17
_ARGUMENTS = (14, 13, 12, 7, 9, 8)
"""Indexes in ``struct user_regs_struct``."""
_LONG_MODE = 0x33
_SYSCALL_BYTES = 2
_PIDFD_OPEN, _PIDFD_GETFD = 434, 438
_PAIR = struct.Struct("qq")
"""``struct iovec``, ``struct timespec`` or ``struct timeval``."""
_VECTORS_OFFSET = 16
"""Where ``struct msghdr`` has the address and the number of its vectors."""
_CONTROL_OFFSET = 32
"""Where it has the address and the length of its control data, followed by its flags."""


@functools.cache
def libc() -> ctypes.CDLL:
    """This module is also imported on systems without ptrace."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.ptrace.argtypes = (ctypes.c_long,) * 4
    return libc


class _Step(NamedTuple):
    """A call that a thread makes for the tracer. ``size`` is the count that completes it."""

    name: str
    arguments: Sequence[int]
    size: int = -1


class _Call:
    """An interrupted call.

    Attributes:
        registers: those with which it returns.
        steps: what remains to be done.
        timeout_result: what it returns at its deadline, if it has transferred nothing.
        is_in_step: whether the thread has entered the first of the steps.
        is_expired: whether the tracer has interrupted that step.
    """

    def __init__(
        self,
        registers: Sequence[int],
        steps: list[_Step],
        deadline_s: float,
        timeout_result: int,
    ) -> None:
        self.registers = list(registers)
        self.steps = steps
        self.deadline_s = deadline_s
        self.timeout_result = timeout_result
        self.is_in_step = False
        self.is_expired = False


class _Timing:
    """A timed thread.

    Attributes:
        began_s: when its latest call began, unless that was before it was timed.
        spare_calls: for how many more calls it is timed once it has no child.
    """

    def __init__(self) -> None:
        self.began_s: float | None = None
        self.spare_calls: float = _SPARE_CALLS


class Resumptions:
    """The interrupted calls of all threads. The ``on_`` methods require that the thread is stopped.

    Args:
        on_late: called with the name of a call whose timeout has begun again.
        keeps_deadlines: if false, no thread is timed, and only the timeouts of sockets are reported.
    """

    def __init__(self, on_late: Callable[[str], None], *, keeps_deadlines: bool) -> None:
        self._on_late = on_late
        self._keeps_deadlines = keeps_deadlines
        self._calls: dict[int, _Call] = {}
        self._timings: dict[int, _Timing] = {}
        self._parents: dict[int, int] = {}
        """The thread that has created each running process."""
        self._is_supported = os.uname().machine == "x86_64"

    def follows(self, thread: int) -> bool:
        """Whether the thread must stop at the beginning and the end of its next call."""
        return thread in self._calls or thread in self._timings

    def is_continuing(self, thread: int) -> bool:
        return thread in self._calls

    def is_in_step(self, thread: int) -> bool:
        """Whether the thread is in a call that the program has not made itself."""
        return thread in self._calls and self._calls[thread].is_in_step

    def on_fork(self, thread: int, child: int) -> None:
        with contextlib.suppress(OSError):
            if status_of(child)["TracerPid"] != "0":  # its exit may have been reported first
                self._parents[child] = thread
        self._time_parent(thread)

    def on_exec(self, thread: int) -> None:
        """The new program has no signal handlers, and may have taken the ID of another thread."""
        self._calls.pop(thread, None)
        self._timings.pop(thread, None)
        if thread in self._parents.values():
            self._time_parent(thread)

    def _time_parent(self, thread: int) -> None:
        with contextlib.suppress(OSError):
            may_time = self._is_supported and self._keeps_deadlines
            if may_time and is_ignored(thread, signal.SIGCHLD):
                timing = self._timings.setdefault(thread, _Timing())
                timing.spare_calls = max(timing.spare_calls, _SPARE_CALLS)

    def on_signal(self, thread: int, signum: int) -> None:
        """Continue the thread's call if it ignores the signal that it is about to receive."""
        if not self._is_supported:
            return
        registers = _Registers()
        libc().ptrace(_GET_REGISTERS, thread, 0, ctypes.addressof(registers))
        if registers[_CODE_SEGMENT] == _LONG_MODE and registers[_NUMBER] in _NAMES:
            with contextlib.suppress(
                OSError, struct.error
            ):  # the program gets the result as it is
                if is_ignored(thread, signum):
                    self._continue(thread, list(registers))

    def on_entry(self, thread: int) -> None:
        if thread in self._calls:
            self._calls[thread].is_in_step = True
        elif timing := self._timings.get(thread):
            timing.began_s = time.monotonic()
            if thread not in self._parents.values():
                timing.spare_calls -= 1
                if timing.spare_calls < 0:
                    del self._timings[thread]

    def on_return(self, thread: int) -> None:
        if self.is_in_step(thread):
            call = self._calls[thread]
            _end_step(thread, call)
            if not call.steps:
                del self._calls[thread]

    def abandon(self, thread: int) -> None:
        """Let the stopped thread's call return what it has achieved so far."""
        if call := self._calls.pop(thread, None):
            _set_registers(thread, call.registers)

    def forget(self, thread: int) -> None:
        """The thread has exited."""
        self._calls.pop(thread, None)
        self._timings.pop(thread, None)
        self._parents.pop(thread, None)

    def expire(self) -> float:
        """Interrupt the calls whose deadline has passed. Return the seconds until the next one."""
        now_s, wait_s = time.monotonic(), math.inf
        for thread, call in self._calls.items():
            if call.is_in_step and not call.is_expired:
                if call.deadline_s <= now_s:
                    call.is_expired = True
                    libc().ptrace(_INTERRUPT, thread, 0, 0)
                else:
                    wait_s = min(wait_s, call.deadline_s - now_s)
        return wait_s

    def _continue(self, thread: int, registers: list[int]) -> None:
        name, result = _NAMES[registers[_NUMBER]], registers[_RESULT]
        arguments = [registers[index] for index in _ARGUMENTS]
        if result == -errno.EINTR:
            steps = [_Step(name, arguments)]
        else:
            steps = _remainder(thread, name, arguments, result) if result > 0 else []
        if not steps:
            return
        deadline_s = self._deadline_s(thread, name, arguments, has_progress=result > 0)
        call = _Call(registers, steps, deadline_s, _timeout_result(thread, name, arguments))
        if time.monotonic() < deadline_s:
            self._calls[thread] = call
            _begin_step(thread, call)
        elif result < 0:
            registers[_RESULT] = call.timeout_result
            _set_registers(thread, registers)

    def _deadline_s(
        self, thread: int, name: str, arguments: Sequence[int], *, has_progress: bool
    ) -> float:
        try:
            timeout_s = _timeout_s(thread, name, arguments)
        except OSError:  # the socket cannot be borrowed
            if not has_progress:  # without a timeout, the kernel would have restarted the call
                self._on_late(name)
            return math.inf
        if timeout_s == math.inf:
            return math.inf
        if has_progress and _has_timeout_per_buffer(thread, name, arguments):
            self._on_late(name)
            return math.inf
        if not self._keeps_deadlines:
            if name not in (*_MILLISECONDS, *_TIMESPECS):
                self._on_late(name)
            return math.inf
        timing = self._timings.setdefault(thread, _Timing())
        if timing.began_s is None:
            self._on_late(name)
            timing.began_s, timing.spare_calls = time.monotonic(), math.inf
        return timing.began_s + timeout_s


def _begin_step(thread: int, call: _Call) -> None:
    """Move the thread back to the instruction that made the call."""
    step = call.steps[0]
    registers = list(call.registers)
    registers[_INSTRUCTION] -= _SYSCALL_BYTES
    registers[_RESULT] = _NUMBERS[step.name]
    registers[_NUMBER] = -1  # the kernel must not restart anything
    for index, value in zip(_ARGUMENTS, step.arguments, strict=False):
        registers[index] = value
    _set_registers(thread, registers)


def _end_step(thread: int, call: _Call) -> None:
    """As in the kernel, an error is returned only if no byte has been transferred."""
    registers = _Registers()
    libc().ptrace(_GET_REGISTERS, thread, 0, ctypes.addressof(registers))
    result = registers[_RESULT]
    if call.is_expired and result == -errno.EINTR:
        result = call.timeout_result
    call.is_in_step = False
    if call.registers[_RESULT] > 0:
        call.registers[_RESULT] += max(result, 0)
    else:
        call.registers[_RESULT] = result
    step = call.steps.pop(0)
    if call.steps and result == step.size and not call.is_expired:
        _begin_step(thread, call)
    else:
        call.steps.clear()
        _set_registers(thread, call.registers)


def _set_registers(thread: int, values: Sequence[int]) -> None:
    registers = _Registers(*values)
    libc().ptrace(_SET_REGISTERS, thread, 0, ctypes.addressof(registers))


def _remainder(thread: int, name: str, arguments: Sequence[int], done: int) -> list[_Step]:
    """Return the steps that complete a short transfer, if it should have been complete."""
    fd = ctypes.c_int(arguments[0]).value
    if name in ("write", "sendto", "recvfrom"):
        buffers = [(arguments[1], arguments[2])]
    elif name == "writev":
        buffers = _pairs(thread, arguments[1], arguments[2] & 0xFFFFFFFF)
    elif name in ("sendmsg", "recvmsg"):
        buffers = _pairs(thread, *_pairs(thread, arguments[1] + _VECTORS_OFFSET, 1)[0])
    elif name == "sendfile":
        buffers = [(0, arguments[3])]
    else:
        return []
    flags = 0
    if name in ("sendto", "recvfrom", "sendmsg", "recvmsg"):
        flags = arguments[2 if name.endswith("msg") else 3] & 0xFFFFFFFF
    rest = list(_skip(buffers, done))
    if not rest or not _transfers_everything(thread, fd, name, flags):
        return []
    if name == "recvmsg" and _is_unix(thread, fd) and _involves_control(thread, arguments[1]):
        return []
    if name == "sendfile":
        return [_Step(name, [*arguments[:3], size], size) for _, size in rest]
    plain = {"writev": "write", "sendmsg": "sendto", "recvmsg": "recvfrom"}.get(name, name)
    return [_Step(plain, [fd, address, size, flags, 0, 0], size) for address, size in rest]


def _skip(buffers: Sequence[tuple[int, int]], count: int) -> Iterator[tuple[int, int]]:
    for address, size in buffers:
        if size > count:
            yield address + count, size - count
        count = max(0, count - size)


def _transfers_everything(thread: int, fd: int, name: str, flags: int) -> bool:
    if flags & (socket.MSG_DONTWAIT | socket.MSG_PEEK | socket.MSG_OOB):
        return False
    if int(fields_of(f"/proc/{thread}/fdinfo/{fd}")["flags"], 8) & os.O_NONBLOCK:
        return False
    link = f"/proc/{thread}/fd/{fd}"
    if name in _SENDING:
        return not stat.S_ISREG(os.stat(link).st_mode)
    protocol = _protocol(thread, fd)
    return (b"TCP" in protocol or b"STREAM" in protocol) and bool(flags & socket.MSG_WAITALL)


def _protocol(thread: int, fd: int) -> bytes:
    return os.getxattr(f"/proc/{thread}/fd/{fd & 0xFFFFFFFF}", "system.sockprotoname")


def _is_unix(thread: int, fd: int) -> bool:
    return b"UNIX" in _protocol(thread, fd)


def _involves_control(thread: int, message: int) -> bool:
    """Whether a step could lose descriptors, or their arrival has ended the call."""
    (buffer, _), (flags, _) = _pairs(thread, message + _CONTROL_OFFSET, 2)
    return bool(buffer or flags & socket.MSG_CTRUNC)


def _has_timeout_per_buffer(thread: int, name: str, arguments: Sequence[int]) -> bool:
    return name == "sendfile" or (name in _SENDING and _is_unix(thread, arguments[0]))


def _timeout_result(thread: int, name: str, arguments: Sequence[int]) -> int:
    if name == "connect" and not _is_unix(thread, arguments[0]):
        return -errno.EINPROGRESS
    return 0 if name in _RETURNING_EVENTS else -errno.EAGAIN


def _timeout_s(thread: int, name: str, arguments: Sequence[int]) -> float:
    if name in _MILLISECONDS:
        milliseconds = ctypes.c_int(arguments[3]).value
        return math.inf if milliseconds < 0 else milliseconds / 1000
    if name in _TIMESPECS:
        if not (pointer := arguments[_TIMESPECS[name]]):
            return math.inf
        ((seconds, nanoseconds),) = _pairs(thread, pointer, 1)
        return seconds + nanoseconds / 1e9
    target = arguments[0] & 0xFFFFFFFF
    if name == "semop" or not stat.S_ISSOCK(os.stat(f"/proc/{thread}/fd/{target}").st_mode):
        return math.inf
    option = socket.SO_SNDTIMEO if name in _SENDING else socket.SO_RCVTIMEO
    value = ctypes.create_string_buffer(_PAIR.size)
    size = ctypes.c_int(_PAIR.size)
    with borrowed(int(status_of(thread)["Tgid"]), target) as fd:
        libc().getsockopt(fd, socket.SOL_SOCKET, option, value, ctypes.byref(size))
    seconds, microseconds = _PAIR.unpack(value.raw)
    return float(seconds + microseconds / 1e6) or math.inf


def _pairs(thread: int, pointer: int, count: int) -> list[tuple[int, int]]:
    with open(f"/proc/{thread}/mem", "rb", buffering=0) as memory:
        data = os.pread(memory.fileno(), count * _PAIR.size, pointer)
    return [_PAIR.unpack_from(data, index * _PAIR.size) for index in range(count)]


def is_ignored(thread: int, signum: int) -> bool:
    status = status_of(thread)
    bit = 1 << (signum - 1)
    if int(status["SigCgt"], 16) & bit:
        return False
    is_harmless = any(signum == signal.Signals[name] for name in _IGNORED_BY_DEFAULT)
    return is_harmless or bool(int(status["SigIgn"], 16) & bit)


def status_of(thread: int) -> dict[str, str]:
    return fields_of(f"/proc/{thread}/status")


def fields_of(path: str) -> dict[str, str]:
    with open(path, encoding="utf-8", errors="replace") as file:
        fields = (line.partition(":") for line in file)
        return {name: value.strip() for name, _, value in fields}


@contextlib.contextmanager
def borrowed(pid: int, fd: int) -> Iterator[int]:
    """Duplicate a descriptor of a traced process into this one."""
    process = _obtain(_PIDFD_OPEN, pid, 0)
    try:
        duplicate = _obtain(_PIDFD_GETFD, process, fd, 0)
    finally:
        os.close(process)
    try:
        yield duplicate
    finally:
        os.close(duplicate)


def _obtain(*call: int) -> int:
    descriptor: int = libc().syscall(*map(ctypes.c_long, call))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor
