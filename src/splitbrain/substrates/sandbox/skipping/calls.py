"""The system calls that depend on the clock, and the filters that stop a thread at them."""

from __future__ import annotations

import errno
import os
import socket
import struct
import time
from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from splitbrain.substrates.clocks import deadlines, vdso
from splitbrain.substrates.clocks.deadlines import ARGUMENTS, EQUALS, HAS_BITS, LOAD, MASK

BILLION: Final = 10**9
PAIR: Final = struct.Struct("qq")
"""``struct timespec`` or ``struct timeval``."""
FUTEX, RESTART_SYSCALL, SETSOCKOPT = 202, 219, 54
ALARM, GETITIMER, SETITIMER = 37, 36, 38
TIMER_SETTIME, TIMER_DELETE, TIMERFD_SETTIME = 223, 226, 286
TIMER_CALLS: Final = (ALARM, GETITIMER, SETITIMER, TIMER_SETTIME, TIMER_DELETE, TIMERFD_SETTIME)
TIME, GETTIMEOFDAY, CLOCK_GETTIME = 201, 96, 228
STATX: Final = 332
STATUS_CALLS: Final = {4: 1, 5: 1, 6: 1, 262: 2, STATX: 4}
"""The position of the result among the arguments of ``stat`` and its relatives."""
ABSOLUTE: Final = 1
_SELECT, _PSELECT, _CLOCK_NANOSLEEP, _FUTEX_WAITV = 23, 270, 230, 449
_QUEUE_CALLS: Final = (242, 243)
_FUTEX_COMMAND, _FUTEX_WAIT, _FUTEX_LOCK_PI, _FUTEX_REALTIME = 0x7F, 0, 6, 0x100
_MILLISECONDS, _MICROSECONDS, _NANOSECONDS = 10**6, 10**3, 1
_FOREVER_NS: Final = 365 * 86_400 * BILLION

Role = Literal["test", "proxy", "program", "server", "ticker"]
"""How a process takes part.

The waits of the ``test`` last as long as they would without skipping, so that its time limits are
real ones. A ``ticker`` is a server whose short waits only poll its own state, and may be late.
"""
SERVERS: Final = ("server", "ticker")


class _Waiting(NamedTuple):
    """A call with a timeout.

    Attributes:
        timeout: the position of that argument. Unless it is in milliseconds, it points to a pair.
        unit_ns: the unit of that number, or of the pair's second one.
        result: what the call returns at its deadline.
        remainder: the position of a pointer to the time that is left after an interruption.
    """

    timeout: int
    unit_ns: int
    result: int = 0
    remainder: int | None = None


WAITS: Final[Mapping[int, _Waiting]] = {
    7: _Waiting(2, _MILLISECONDS),  # poll
    232: _Waiting(3, _MILLISECONDS),  # epoll_wait
    281: _Waiting(3, _MILLISECONDS),  # epoll_pwait
    441: _Waiting(3, _NANOSECONDS),  # epoll_pwait2
    271: _Waiting(2, _NANOSECONDS, remainder=2),  # ppoll
    _SELECT: _Waiting(4, _MICROSECONDS, remainder=4),
    _PSELECT: _Waiting(4, _NANOSECONDS, remainder=4),
    35: _Waiting(0, _NANOSECONDS, remainder=1),  # nanosleep
    _CLOCK_NANOSLEEP: _Waiting(2, _NANOSECONDS, remainder=3),
    208: _Waiting(4, _NANOSECONDS),  # io_getevents
    128: _Waiting(2, _NANOSECONDS, -errno.EAGAIN),  # sigtimedwait
    220: _Waiting(3, _NANOSECONDS, -errno.EAGAIN),  # semtimedop
    **dict.fromkeys(_QUEUE_CALLS, _Waiting(4, _NANOSECONDS, -errno.ETIMEDOUT)),
    FUTEX: _Waiting(3, _NANOSECONDS, -errno.ETIMEDOUT),
    _FUTEX_WAITV: _Waiting(3, _NANOSECONDS, -errno.ETIMEDOUT),
}
SOCKET_WAITS: Final = {
    **dict.fromkeys((0, 19, 43, 45, 47, 288, 299), socket.SO_RCVTIMEO),
    **dict.fromkeys((1, 20, 44, 46, 307), socket.SO_SNDTIMEO),
}
"""The calls whose timeout is an option of their socket."""


class Timeout(NamedTuple):
    """A duration, or else a time on a ``clock``."""

    value_ns: int
    clock: int | None = None


def read_timeout(memory: int, number: int, arguments: Sequence[int]) -> Timeout | None:
    """Return None if a call among ``WAITS`` does not wait, or waits without a limit."""
    waiting = WAITS[number]
    argument = arguments[waiting.timeout]
    if waiting.unit_ns == _MILLISECONDS:
        milliseconds = argument & 0xFFFFFFFF
        return Timeout(milliseconds * _MILLISECONDS) if 0 < milliseconds < 1 << 31 else None
    if not argument:
        return None
    seconds, fraction = PAIR.unpack(os.pread(memory, PAIR.size, argument))
    value_ns = seconds * BILLION + fraction * waiting.unit_ns
    clock = _clock_of(number, arguments)
    if clock is None and not 0 < value_ns < _FOREVER_NS:
        return None
    return Timeout(value_ns, clock)


def _clock_of(number: int, arguments: Sequence[int]) -> int | None:
    if number == FUTEX:
        command = arguments[1] & _FUTEX_COMMAND
        if command == _FUTEX_WAIT:
            return None
        is_wall = arguments[1] & _FUTEX_REALTIME or command == _FUTEX_LOCK_PI
        return time.CLOCK_REALTIME if is_wall else time.CLOCK_MONOTONIC
    if number == _CLOCK_NANOSLEEP and arguments[1] & ABSOLUTE:
        return arguments[0] & 0xFFFFFFFF
    if number == _FUTEX_WAITV:
        return arguments[4] & 0xFFFFFFFF
    return time.CLOCK_REALTIME if number in _QUEUE_CALLS else None


def write_remainder(memory: int, number: int, arguments: Sequence[int], left_ns: int) -> None:
    """Replace the remaining time that the kernel has reported for an interrupted call."""
    waiting = WAITS.get(number)
    if waiting is None or waiting.remainder is None or _clock_of(number, arguments) is not None:
        return
    if pointer := arguments[waiting.remainder]:
        seconds, nanoseconds = divmod(left_ns, BILLION)
        os.pwrite(memory, PAIR.pack(seconds, nanoseconds // waiting.unit_ns), pointer)


def write_timeout(memory: int, number: int, arguments: Sequence[int]) -> int:
    """Give an interrupted call the outputs of a timeout, and return its result."""
    if number not in WAITS:
        return -errno.EAGAIN
    if number in (_SELECT, _PSELECT):
        no_descriptors = bytes(((arguments[0] & 0xFFFFFFFF) + 63) // 64 * 8)
        for pointer in filter(None, arguments[1:4]):
            os.pwrite(memory, no_descriptors, pointer)
    waiting = WAITS[number]
    if waiting.remainder == waiting.timeout:
        write_remainder(memory, number, arguments, 0)
    return waiting.result


def seccomp_filter(role: Role) -> bytes:
    """Return the BPF program that stops a thread at the calls which the clock must see.

    The kernel can time the test's durations by itself.
    """
    traced = [TIMER_SETTIME, TIMER_DELETE, TIMERFD_SETTIME]
    futexes = list(deadlines.ABSOLUTE_FUTEXES)
    waits = [_CLOCK_NANOSLEEP, _FUTEX_WAITV, *_QUEUE_CALLS]
    if role != "test":
        traced += [ALARM, GETITIMER, SETITIMER]
        futexes.append(_FUTEX_WAIT)
        waits = [number for number in WAITS if number != FUTEX]
    if role == "program":
        traced += STATUS_CALLS
    if vdso.avoids_system_calls():  # otherwise the patched functions would be counted twice
        traced += [TIME, GETTIMEOFDAY, CLOCK_GETTIME]
    sections = {
        "calls": [
            (EQUALS, FUTEX, "futex", ""),
            (EQUALS, SETSOCKOPT, "allow" if role == "test" else "option", ""),
            *((EQUALS, number, "trace", "") for number in traced),
            *((EQUALS, number, _label_of(WAITS[number]), "") for number in waits),
            (EQUALS, 0, "allow", "allow"),
        ],
        "option": [
            (LOAD, ARGUMENTS + 16, "", ""),
            (EQUALS, socket.SO_RCVTIMEO, "trace", ""),
            (EQUALS, socket.SO_SNDTIMEO, "trace", "allow"),
        ],
        "futex": [
            (LOAD, ARGUMENTS + 8, "", ""),
            (MASK, _FUTEX_COMMAND, "", ""),
            *((EQUALS, command, _label_of(WAITS[FUTEX]), "") for command in futexes),
            (EQUALS, 0, "allow", "allow"),
        ],
    }
    for waiting in WAITS.values():
        offset = ARGUMENTS + 8 * waiting.timeout
        if waiting.unit_ns == _MILLISECONDS:
            is_finite = [(EQUALS, 0, "allow", ""), (HAS_BITS, 1 << 31, "allow", "trace")]
        else:
            upper_half = (LOAD, offset + 4, "", "")
            is_finite = [(EQUALS, 0, "", "trace"), upper_half, (EQUALS, 0, "allow", "trace")]
        sections[_label_of(waiting)] = [(LOAD, offset, "", ""), *is_finite]
    return deadlines.assemble(sections)


def _label_of(waiting: _Waiting) -> str:
    kind = "milliseconds" if waiting.unit_ns == _MILLISECONDS else "pointer"
    return f"{kind} in {waiting.timeout}"
