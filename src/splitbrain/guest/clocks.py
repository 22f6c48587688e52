"""Replaces the clocks and sleeps of ``time`` and ``datetime``."""

from __future__ import annotations

import errno
import time
from collections.abc import Callable
from typing import Any, Final

from splitbrain.guest import scheduler
from splitbrain.guest.patching import os_error, replace_functions
from splitbrain.guest.scheduler import read_clock_ns, state

_WALL_CLOCKS: Final = (time.CLOCK_REALTIME, time.CLOCK_TAI, 5)  # 5 is CLOCK_REALTIME_COARSE
_CPU_CLOCKS: Final = (time.CLOCK_PROCESS_CPUTIME_ID, time.CLOCK_THREAD_CPUTIME_ID)
_CPU_NS_PER_READ: Final = 100_000
_SLEEP_MAX_S: Final = 2**63 / 1e9


class _Cpu:
    """The process's CPU time. Computation takes no virtual time, so only reading advances it."""

    used_ns = 0


def _cpu_ns() -> int:
    read_clock_ns()
    _Cpu.used_ns += _CPU_NS_PER_READ
    return _Cpu.used_ns


def _monotonic() -> float:
    return read_clock_ns() / 1e9


def _wall_ns() -> int:
    return read_clock_ns() + state.wall_offset_ns


def _wall() -> float:
    return (read_clock_ns() + state.wall_offset_ns) / 1e9


def _clock_ns(clock: int) -> int:
    if clock > time.CLOCK_TAI:
        raise os_error(errno.EINVAL)
    if clock < 0 or clock in _CPU_CLOCKS:  # a negative number is the CPU clock of a thread
        return _cpu_ns()
    return _wall_ns() if clock in _WALL_CLOCKS else read_clock_ns()


def sleep(seconds: float) -> None:
    if not seconds >= 0:
        raise ValueError("sleep length must be non-negative")
    if seconds > _SLEEP_MAX_S:
        raise OverflowError("timestamp out of range for platform time_t")
    deadline_ns = scheduler.deadline_after(seconds)
    while not scheduler.has_passed(deadline_ns):  # a signal ends a wait early
        scheduler.wait((), deadline_ns)


def _defaulting_to_now(convert: Callable[[float], Any]) -> Callable[..., Any]:
    return lambda seconds=None: convert(_wall() if seconds is None else seconds)


def install() -> None:
    strftime, asctime = time.strftime, time.asctime
    replace_functions(
        time,
        **dict.fromkeys(("monotonic", "perf_counter"), _monotonic),
        **dict.fromkeys(("monotonic_ns", "perf_counter_ns"), read_clock_ns),
        **dict.fromkeys(("process_time", "thread_time"), lambda: _cpu_ns() / 1e9),
        **dict.fromkeys(("process_time_ns", "thread_time_ns"), _cpu_ns),
        time=_wall,
        time_ns=_wall_ns,
        sleep=sleep,
        clock_gettime=lambda clock: _clock_ns(clock) / 1e9,
        clock_gettime_ns=_clock_ns,
        pthread_getcpuclockid=lambda _: time.CLOCK_THREAD_CPUTIME_ID,
        gmtime=_defaulting_to_now(time.gmtime),
        localtime=_defaulting_to_now(time.localtime),
        ctime=_defaulting_to_now(time.ctime),
        strftime=lambda form, when=None: strftime(form, when or time.localtime()),
        asctime=lambda when=None: asctime(when or time.localtime()),
    )


def install_datetime() -> None:
    """Replace the methods of ``datetime`` that read the clock in C.

    The class itself is changed, so that its identity, ``repr`` and pickles stay the same.
    """
    import ctypes
    import datetime
    import gc

    def now(cls: Any, tz: Any = None) -> Any:
        return cls.fromtimestamp(_wall(), tz)

    def utcnow(cls: Any) -> Any:
        return now(cls, datetime.UTC).replace(tzinfo=None)

    (attributes,) = gc.get_referents(vars(datetime.datetime))
    attributes.update(
        now=classmethod(now),
        utcnow=classmethod(utcnow),
        today=classmethod(lambda cls: now(cls)),
    )
    (attributes,) = gc.get_referents(vars(datetime.date))
    attributes.update(today=classmethod(lambda cls: cls.fromtimestamp(_wall())))
    for changed in (datetime.date, datetime.datetime):
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(changed))
