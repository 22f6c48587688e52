"""Runs the garbage collector only at points where the scheduler may switch threads.

CPython collects garbage at any allocation, and a finalizer may block. Inside a simulated system
call, that would lose wakeups or interrupt a message to the simulator. The real collector is
therefore disabled, except in ``collect_if_due``.
"""

from __future__ import annotations

import gc
from typing import Final

from splitbrain.guest.patching import replace_functions

_enable: Final = gc.enable
_disable: Final = gc.disable


class _Setting:
    """Whether the program has automatic collection enabled."""

    is_enabled = True


_setting: Final = _Setting()


def collect_if_due() -> None:
    """Let CPython collect garbage, if its thresholds have been reached."""
    if _setting.is_enabled:
        _enable()
        try:
            _ = set()  # sets have no free list, so this allocation checks the thresholds
        finally:
            _disable()


def install() -> None:
    _disable()
    replace_functions(
        gc,
        enable=lambda: setattr(_setting, "is_enabled", True),
        disable=lambda: setattr(_setting, "is_enabled", False),
        isenabled=lambda: _setting.is_enabled,
    )
