"""The generator protocol. A generator is an immutable value that produces operations.

``op`` returns an :class:`Emit` (the next operation and the successor generator), PENDING (no
operation is ready yet), or None (the generator is exhausted). After PENDING, ``op`` is called again
following the next event or a short delay. ``update`` receives every event and returns the successor
generator.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Any, Final, Literal, Protocol

import msgspec

from splitbrain.env.random import Stream
from splitbrain.history.op import Op


class Pending(Enum):
    """The type of PENDING."""

    PENDING = "pending"

    def __repr__(self) -> str:
        return "PENDING"


PENDING: Final = Pending.PENDING

PSEUDO: Final = frozenset({"sleep", "log"})
"""Pseudo-operations, which the harness executes itself and does not record."""


class Emit(msgspec.Struct, frozen=True):
    """An operation to invoke at or after its ``time_ns``, and the successor generator.

    The operation must be an ``invoke`` whose process is free in the context. The pseudo-operations
    ``sleep`` (whose value is in seconds) and ``log`` (whose value is a message) are executed but
    not recorded.
    """

    op: Op
    next: Generator


class Context(Protocol):
    """The state that a generator can read: the time, the free threads and a random stream."""

    @property
    def time_ns(self) -> int:
        """The time since the test began."""

    @property
    def threads(self) -> Sequence[int]:
        """All threads in this context: 0 to concurrency-1 for clients, and NEMESIS."""

    @property
    def free_threads(self) -> Sequence[int]:
        """The threads that have no operation in flight, in ascending order."""

    @property
    def free_processes(self) -> Sequence[int]:
        """The processes of the free threads."""

    @property
    def random(self) -> Stream:
        """The generator's own random stream."""

    def process(self, thread: int) -> int:
        """Return the process that a thread is currently running."""

    def thread(self, process: int) -> int:
        """Return the thread that runs a process."""

    def some_free_process(self) -> int | None:
        """Return a random free process in this context, or None if all are busy."""

    @property
    def mask(self) -> int:
        """``threads`` as a bit set. Thread t is bit t + 1, and the nemesis is bit 0."""

    @property
    def free_mask(self) -> int:
        """``free_threads`` as a bit set."""

    def restrict(self, mask: int) -> Context:
        """Return a copy of this context with only the threads in ``mask``."""

    def at(self, time_ns: int) -> Context:
        """Return a copy of this context with a different time."""


Offer = Emit | Literal[Pending.PENDING] | None
"""The result of ``Generator.op``."""


class Generator(Protocol):
    """An immutable source of operations."""

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the next operation, PENDING if none is ready yet, or None if exhausted."""

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Return the generator to use after ``event``, which is an invocation or a completion.

        On real nodes, the history may record an invocation with a slightly later index and time.
        """
