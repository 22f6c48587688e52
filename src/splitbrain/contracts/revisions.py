"""Lets a client report the revision at which its current operation took effect."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import Final, TypeVar

import msgspec

from splitbrain.history.op import Op

T = TypeVar("T")

REVISION: Final = "revision"
"""The field in the ``ext`` of a completion."""

_REPORTED: Final[ContextVar[list[int] | None]] = ContextVar("revisions", default=None)


def report_revision(revision: int) -> None:
    """Record the revision at which the current operation took effect.

    Call this in a method of a ``kv`` or ``watch`` client, once the system has responded. A write
    reports the revision that it created. A read reports the revision at which its key was last
    written, or nothing if the key is absent. The checkers then also verify the revisions. Do
    not report revisions if the driver may resend a write, which would then have two revisions.
    """
    if (reported := _REPORTED.get()) is not None:
        reported.append(revision)


def reporting(function: Callable[[], T]) -> Callable[[], T]:
    """Wrap a function so that it reports to the current operation when another thread calls it."""
    reported = _REPORTED.get()

    def call() -> T:
        _REPORTED.set(reported)
        return function()

    return call


@contextlib.contextmanager
def collecting() -> Iterator[list[int]]:
    """Yield a list that receives the revisions reported inside the block."""
    reported: list[int] = []
    token = _REPORTED.set(reported)
    try:
        yield reported
    finally:
        _REPORTED.reset(token)


async def with_revision(pending: Awaitable[Op], fields: Mapping[str, str] | None = None) -> Op:
    """Await a completion. If it reported revisions, add the last one and ``fields`` to ``ext``."""
    reported: list[int] = []
    token = _REPORTED.set(reported)
    try:
        completion = await pending
    finally:
        _REPORTED.reset(token)
    if not reported:
        return completion
    ext = {**(completion.ext or {}), REVISION: reported[-1], **(fields or {})}
    return msgspec.structs.replace(completion, ext=ext)
