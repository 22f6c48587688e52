"""Replaces the clocks and sleeps of ``time`` and ``datetime``."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from splitbrain.guest import scheduler
from splitbrain.guest.patching import replace, replace_functions
from splitbrain.guest.scheduler import read_clock_ns, state

_WALL_CLOCKS: Final = (time.CLOCK_REALTIME, time.CLOCK_TAI, 5)  # 5 is CLOCK_REALTIME_COARSE


def _monotonic() -> float:
    return read_clock_ns() / 1e9


def _wall_ns() -> int:
    return read_clock_ns() + state.wall_offset_ns


def _wall() -> float:
    return (read_clock_ns() + state.wall_offset_ns) / 1e9


def _clock_ns(clock: int) -> int:
    return _wall_ns() if clock in _WALL_CLOCKS else read_clock_ns()


def sleep(seconds: float) -> None:
    if not seconds >= 0:
        raise ValueError("sleep length must be non-negative")
    deadline_ns = scheduler.deadline_after(seconds)
    while not scheduler.has_passed(deadline_ns):  # a signal ends a wait early
        scheduler.wait((), deadline_ns)


def _defaulting_to_now(convert: Callable[[float], Any]) -> Callable[..., Any]:
    return lambda seconds=None: convert(_wall() if seconds is None else seconds)


def install() -> None:
    strftime, asctime = time.strftime, time.asctime
    for name in ("monotonic", "perf_counter", "process_time", "thread_time"):
        replace(time, **{name: _unbound(name, _monotonic)})
        replace(time, **{f"{name}_ns": _unbound(f"{name}_ns", read_clock_ns)})
    replace(time, time=_unbound("time", _wall), time_ns=_unbound("time_ns", _wall_ns))
    replace_functions(
        time,
        sleep=sleep,
        clock_gettime=lambda clock: _clock_ns(clock) / 1e9,
        clock_gettime_ns=_clock_ns,
        gmtime=_defaulting_to_now(time.gmtime),
        localtime=_defaulting_to_now(time.localtime),
        ctime=_defaulting_to_now(time.ctime),
        strftime=lambda form, when=None: strftime(form, when or time.localtime()),
        asctime=lambda when=None: asctime(when or time.localtime()),
    )


def _unbound(name: str, function: Callable[[], Any]) -> Any:
    """Wrap a clock so that it does not bind as a method. This is faster than ``Builtin``."""
    wrapper = staticmethod(function)
    wrapper.__name__ = wrapper.__qualname__ = name
    return wrapper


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
