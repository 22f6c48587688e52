"""Emulates the timers that send a signal or wake a descriptor.

The kernel never gets them, because a timer would otherwise fire both after a skip and in real time.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import math
import os
import re
import signal
import struct
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from splitbrain.substrates.sandbox import seccomp
from splitbrain.substrates.sandbox.resumption import borrowed, fields_of
from splitbrain.substrates.sandbox.skipping import calls
from splitbrain.substrates.sandbox.skipping.calls import BILLION, Timeout
from splitbrain.substrates.sandbox.skipping.threads import Thread

_SETTING: Final = struct.Struct("4q")
"""``struct itimerspec`` or ``struct itimerval``: the interval, and then the first expiry."""
_SIGNAL_INFO: Final = struct.Struct("iii4xiiQ96x")
_POSIX_TIMER: Final = (
    r"ID: {}\nsignal: (\d+)/(\w+)\nnotify: (\w+)/(\w+)\.(\d+)\nClockID: (-?\d+)"
)
_SET_TICKS: Final = 0x40085400
_SI_TIMER: Final = -2
_SIGQUEUEINFO, _TGSIGQUEUEINFO = 129, 297
_MICROSECOND_NS: Final = 1000

_Key = tuple[int, int, int]
"""The process, the call that sets a timer, and its ID or descriptor."""
Deadline = Callable[[Timeout], int | None]
"""Returns when a timeout expires, or None if its clock is never skipped."""


@dataclass
class _Timer:
    due_ns: int
    interval_ns: int
    fire: Callable[[], object]


def require_support() -> None:
    """Raise OSError if this machine does not allow the emulation."""
    Path("/proc/self/timers").read_bytes()
    descriptor = seccomp.call("timerfd_create", 0, os.O_CLOEXEC)
    try:
        _wake(os.getpid(), descriptor)
    finally:
        os.close(descriptor)


def _wake(pid: int, descriptor: int) -> None:
    """A lasting duplicate would keep the timer in the program's epoll set after it was closed."""
    with borrowed(pid, descriptor) as timer:
        fcntl.ioctl(timer, _SET_TICKS, struct.pack("Q", 1))


class Timers:
    """The armed timers. All times are those of the skipping clock."""

    def __init__(self, now_ns: Callable[[], int], deadline: Deadline) -> None:
        self._now_ns = now_ns
        self._deadline = deadline
        self._armed: dict[_Key, _Timer] = {}

    @property
    def next_ns(self) -> float:
        return min((timer.due_ns for timer in self._armed.values()), default=math.inf)

    def fire(self, now_ns: int) -> None:
        """Fire those that are due."""
        for key, timer in list(self._armed.items()):
            if timer.due_ns > now_ns:
                continue
            timer.due_ns = max(now_ns + 1, timer.due_ns + timer.interval_ns)
            if not timer.interval_ns:
                del self._armed[key]
            try:
                timer.fire()
            except OSError:  # it has been closed, or its process has exited
                self._armed.pop(key, None)

    def forget(self, pid: int, *, keeps_alarm: bool = False) -> None:
        for key in [key for key in self._armed if key[0] == pid]:
            if not (keeps_alarm and key[1] == calls.ALARM):
                del self._armed[key]

    def emulate(self, thread: Thread, number: int, arguments: Sequence[int]) -> int | None:
        """Return the result of a call, or None if the kernel must execute it."""
        pid, memory = thread.process.pid, thread.process.memory
        first = arguments[0] & 0xFFFFFFFF
        alarm, ring = (pid, calls.ALARM, 0), functools.partial(os.kill, pid, signal.SIGALRM)
        if number == calls.ALARM:
            left_ns, _ = self._setting(alarm)
            self._arm(alarm, Timeout(first * BILLION), 0, ring)
            return -(-left_ns // BILLION)
        if number in (calls.GETITIMER, calls.SETITIMER):
            if first != signal.ITIMER_REAL:
                return None
            if number == calls.GETITIMER:
                self._report(alarm, memory, arguments[1], _MICROSECOND_NS)
                return 0
            value_ns, interval_ns = _read_setting(memory, arguments[1], _MICROSECOND_NS)
            self._report(alarm, memory, arguments[2], _MICROSECOND_NS)
            self._arm(alarm, Timeout(value_ns), interval_ns, ring)
            return 0
        if number == calls.TIMER_DELETE:
            self._armed.pop((pid, calls.TIMER_SETTIME, first), None)
            return None
        key = pid, number, first
        value_ns, interval_ns = _read_setting(memory, arguments[2], 1)
        is_absolute = bool(arguments[1] & calls.ABSOLUTE)
        if number == calls.TIMER_SETTIME:
            clock, fire = _posix_timer(pid, first)
            if self._deadline(Timeout(1, clock)) is None:
                return None
        elif not (value_ns or arguments[3]):  # the kernel can stop it
            self._armed.pop(key, None)
            return None
        else:
            _discard_expiries(pid, first)
            clock = _clock_of_descriptor(pid, first) if is_absolute else time.CLOCK_MONOTONIC
            fire = functools.partial(_wake, pid, first)
        self._report(key, memory, arguments[3], 1)
        self._arm(key, Timeout(value_ns, clock if is_absolute else None), interval_ns, fire)
        return 0

    def _setting(self, key: _Key) -> tuple[int, int]:
        timer = self._armed.get(key)
        if timer is None:
            return 0, 0
        return max(_MICROSECOND_NS, timer.due_ns - self._now_ns()), timer.interval_ns

    def _report(self, key: _Key, memory: int, pointer: int, unit_ns: int) -> None:
        if pointer:
            left_ns, interval_ns = self._setting(key)
            per_second = BILLION // unit_ns
            interval = divmod(interval_ns // unit_ns, per_second)
            left = divmod(left_ns // unit_ns, per_second)
            os.pwrite(memory, _SETTING.pack(*interval, *left), pointer)

    def _arm(
        self, key: _Key, timeout: Timeout, interval_ns: int, fire: Callable[[], object]
    ) -> None:
        self._armed.pop(key, None)
        if timeout.value_ns and (due_ns := self._deadline(timeout)) is not None:
            self._armed[key] = _Timer(due_ns, interval_ns, fire)


def _read_setting(memory: int, pointer: int, unit_ns: int) -> tuple[int, int]:
    """Return the first expiry and the interval."""
    if not pointer:
        return 0, 0
    interval_s, interval, value_s, value = _SETTING.unpack(
        os.pread(memory, _SETTING.size, pointer)
    )
    return value_s * BILLION + value * unit_ns, interval_s * BILLION + interval * unit_ns


def _discard_expiries(pid: int, descriptor: int) -> None:
    """The kernel does that at each new setting."""
    with borrowed(pid, descriptor) as timer:
        seccomp.call("timerfd_settime", timer, 0, bytes(_SETTING.size), None)


def _clock_of_descriptor(pid: int, descriptor: int) -> int:
    return int(fields_of(f"/proc/{pid}/fdinfo/{descriptor}")["clockid"])


def _posix_timer(pid: int, timer_id: int) -> tuple[int, Callable[[], object]]:
    timers = Path(f"/proc/{pid}/timers").read_text(encoding="ascii")
    match = re.search(_POSIX_TIMER.format(timer_id), timers)
    if match is None:
        raise FileNotFoundError
    number, value, method, receiver_kind, receiver, clock = match.groups()
    info = _SIGNAL_INFO.pack(int(number), 0, _SI_TIMER, timer_id, 0, int(value, 16))
    target = (_TGSIGQUEUEINFO, pid, int(receiver))
    call = target if receiver_kind == "tid" else (_SIGQUEUEINFO, pid)

    def fire() -> None:
        if method != "none":
            with contextlib.suppress(BlockingIOError):  # its queue of signals is full
                seccomp.call("syscall", *call, int(number), info)

    return int(clock), fire
