"""Delivers the SIGTERM of a clean shutdown, and the signals that a program sends to itself.

As in CPython, the program's handler runs in the main thread, and interrupts its blocking call.
"""

from __future__ import annotations

import _signal
import contextlib
import os
import sys
from functools import partial
from typing import Any, Final

from splitbrain.guest import channel, escapes, scheduler
from splitbrain.guest.patching import replace_functions


class _Wakeup:
    """The descriptor that receives the number of each signal, or -1. asyncio sets it."""

    fd = -1


_wakeup: Final = _Wakeup()
_real_raise_signal: Final = _signal.raise_signal
_real_set_handler: Final[Any] = _signal.signal
_FATAL: Final = (_signal.SIGHUP, _signal.SIGINT, _signal.SIGKILL, _signal.SIGTERM)


def _require_main_thread(function: str) -> None:
    if scheduler.current_ident() != scheduler.MAIN_IDENT and scheduler.state.can_switch:
        raise ValueError(f"{function} only works in main thread of the main interpreter")


def _set_handler(number: int, handler: object, /) -> object:
    _require_main_thread("signal")
    return _real_set_handler(number, handler)


def _set_wakeup_fd(fd: int, /, *, warn_on_full_buffer: bool = True) -> int:
    _require_main_thread("set_wakeup_fd")
    previous, _wakeup.fd = _wakeup.fd, fd
    return previous


def _handle(number: int) -> None:
    handler = _signal.getsignal(number)
    if callable(handler):
        if _wakeup.fd != -1:
            with contextlib.suppress(OSError):
                os.write(_wakeup.fd, bytes([number]))
        handler(number, sys._getframe(1))
    elif handler != _signal.SIG_IGN:
        escapes.exit_process(128 + number, f"terminated by signal {number}")


def _interrupt(number: int) -> None:
    scheduler.interrupt(partial(_handle, number))


def _raise_signal(number: int) -> None:
    handler = _signal.getsignal(number)
    if callable(handler):
        is_main = scheduler.current_ident() == scheduler.MAIN_IDENT
        (_handle if is_main or not scheduler.state.can_switch else _interrupt)(int(number))
    elif number in _FATAL and handler != _signal.SIG_IGN:
        escapes.exit_process(128 + number, f"terminated by its own signal {number}")
    else:
        _real_raise_signal(number)


def _signal_thread(ident: int, number: int, /) -> None:
    if number:  # Python runs the handler in the main thread, whichever thread gets the signal
        _raise_signal(number)


def install() -> None:
    replace_functions(_signal, pthread_kill=_signal_thread)
    replace_functions(_signal, set_wakeup_fd=_set_wakeup_fd, raise_signal=_raise_signal)
    replace_functions(_signal, signal=_set_handler, pause=scheduler.wait)
    channel.handlers["signal"] = _interrupt
