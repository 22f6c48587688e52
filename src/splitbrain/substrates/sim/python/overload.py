"""Lets a hunt abandon a run whose program needs more CPU time than a real node would have.

Computation takes no virtual time, so nothing slows down a program in a retry storm. Its run can
then take minutes. The limit depends on the speed of the machine, so it never produces a verdict.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Final

from splitbrain.errors import Unsupported

is_limited: Final = ContextVar("is_limited", default=False)


class Overloaded(Unsupported):
    """The CPU time of a process exceeds its virtual age by more than ``sim-watchdog-s``."""


@contextlib.contextmanager
def stopping_overloads() -> Iterator[None]:
    """Make the runs inside the block raise ``Overloaded``."""
    token = is_limited.set(True)
    try:
        yield
    finally:
        is_limited.reset(token)
