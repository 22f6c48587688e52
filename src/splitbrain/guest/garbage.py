"""Keeps the garbage collector out of the simulation's own code.

CPython collects garbage at any allocation, and a finalizer may block. Inside a simulated system
call, that would lose wakeups or interrupt a message to the simulator. The program's thresholds
therefore apply only in ``collect_if_due``. Elsewhere a higher one bounds the garbage of a long
computation, and a collection that starts inside the simulation's code is postponed.
"""

from __future__ import annotations

import gc
import os
import sys
from types import FrameType
from typing import Final

from splitbrain.guest.patching import replace_functions

IS_INCREMENTAL: Final = (3, 14) <= sys.version_info < (3, 14, 5)
"""Whether CPython has the incremental collector. See ``scheduler.make_collections_atomic``."""

_ALLOCATIONS_MAX: Final = 4000
_GUEST: Final = f"{os.path.dirname(__file__)}/"

_enable: Final = gc.enable
_disable: Final = gc.disable
_get_threshold: Final = gc.get_threshold
_set_threshold: Final = gc.set_threshold


class _Setting:
    """The state of automatic collection.

    Attributes:
        is_enabled, threshold: what the program has set.
        bound: the threshold outside ``collect_if_due``, or 0 for no collections.
        is_hiding: whether all objects are hidden from the running collection.
        is_overdue: whether a collection has been postponed.
    """

    is_enabled = True
    threshold = _get_threshold()[0]
    bound = 0
    is_hiding = is_overdue = False


_setting: Final = _Setting()


def collect_if_due() -> None:
    """Let CPython collect garbage, if the program's thresholds have been reached."""
    if _setting.is_enabled:
        _set_threshold(_setting.threshold)
        try:
            _ = set()  # sets have no free list, so this allocation checks the thresholds
        finally:
            _set_threshold(_setting.threshold and _setting.bound)
        if _setting.is_overdue:
            _setting.is_overdue = False
            gc.collect()


def _is_safe(frame: FrameType | None) -> bool:
    """Whether a stack is in ``collect_if_due``, or its only simulation frames started the thread."""
    if frame is not None and frame.f_code is getattr(sys.getprofile(), "__code__", None):
        frame = frame.f_back  # a busy thread spends much of its time in the profile function
    is_own = []
    while frame is not None:
        if frame.f_code is collect_if_due.__code__:
            return True
        is_own.append(frame.f_code.co_filename.startswith(_GUEST))
        frame = frame.f_back
    return is_own[:1] == [False] and is_own == sorted(is_own)


def _on_collection(phase: str, _: object) -> None:
    """Postpone a collection by hiding all objects from it, because it cannot be canceled."""
    if phase == "start":
        if not _is_safe(sys._getframe().f_back):
            _setting.is_hiding = _setting.is_overdue = True
            gc.freeze()
    elif _setting.is_hiding:
        _setting.is_hiding = False
        gc.unfreeze()


def _set_enabled(is_enabled: bool) -> None:
    _setting.is_enabled = is_enabled
    (_enable if is_enabled else _disable)()


def _set_thresholds(first: int, *older: int) -> None:
    _setting.threshold = first
    if _setting.bound:
        _setting.bound = max(first, _ALLOCATIONS_MAX)
    _set_threshold(first and _setting.bound, *older)


def install() -> None:
    _set_threshold(0)
    replace_functions(
        gc,
        enable=lambda: _set_enabled(True),
        disable=lambda: _set_enabled(False),
        set_threshold=_set_thresholds,
        get_threshold=lambda: (_setting.threshold, *_get_threshold()[1:]),
    )


def start_bounding() -> None:
    """Also collect garbage between the calls of ``collect_if_due``."""
    gc.callbacks.append(_on_collection)
    _setting.bound = _ALLOCATIONS_MAX
    _set_thresholds(_setting.threshold)
