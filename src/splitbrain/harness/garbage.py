"""Keeps garbage collections short while clients run, because each one stalls all clients.

A full collection visits every object, and most objects belong to imported modules. Those that exist
before the main phase are therefore frozen until it ends. Newer objects are collected as usual, so
reference cycles do not accumulate.
"""

from __future__ import annotations

import gc
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_FROZEN_BY_PYTHON_MAX: Final = 2000
"""Python 3.12 freezes a few hundred objects itself. Any call of ``gc.freeze`` freezes more."""


class _Freezer:
    """Shares the process's collector among the runs in all threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._run_count = 0
        self._has_frozen = False

    def enter(self) -> None:
        with self._lock:
            # Objects cannot be unfrozen selectively, so a program that freezes its own is left alone.
            if not self._run_count and gc.get_freeze_count() <= _FROZEN_BY_PYTHON_MAX:
                gc.collect()  # a series of runs would otherwise freeze each other's garbage
                gc.freeze()
                self._has_frozen = True
            self._run_count += 1

    def leave(self) -> None:
        with self._lock:
            self._run_count -= 1
            if not self._run_count and self._has_frozen:
                gc.unfreeze()
                self._has_frozen = False


_FREEZER: Final = _Freezer()


@contextmanager
def short_collections() -> Iterator[None]:
    """Exclude all existing objects from garbage collection during a ``with`` block."""
    _FREEZER.enter()
    try:
        yield
    finally:
        _FREEZER.leave()
