"""Generators: immutable values that say which operation comes next.

``op`` returns an :class:`Emit` (the operation with its time, and the next generator), PENDING
(nothing now; ask again after an event or some time), or None (exhausted).  ``update`` receives every
event and returns the next generator.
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
"""Operations that the harness carries out itself and does not record."""


class Emit(msgspec.Struct, frozen=True):
    """An operation to invoke, at its ``time_ns`` or later, and the generator that follows.

    The operation is an ``invoke`` whose process is free in the context.  The pseudo-operations
    ``sleep`` (value: seconds) and ``log`` (value: text) are carried out, but not recorded.
    """

    op: Op
    next: Generator


class Context(Protocol):
    """What a generator can see: the time, which threads are free, and a random stream."""

    @property
    def time_ns(self) -> int:
        """The current time, since the test began."""

    @property
    def threads(self) -> Sequence[int]:
        """All threads of this context: 0 .. concurrency-1 for clients, NEMESIS for the nemesis."""

    @property
    def free_threads(self) -> Sequence[int]:
        """The threads without an operation in flight, ascending."""

    @property
    def free_processes(self) -> Sequence[int]:
        """The processes of the free threads."""

    @property
    def random(self) -> Stream:
        """The generator's own random stream."""

    def process(self, thread: int) -> int:
        """The process that the thread runs now."""

    def thread(self, process: int) -> int:
        """The thread that runs this process."""

    def some_free_process(self) -> int | None:
        """A free process of this context, drawn at random; None if all are busy."""

    @property
    def mask(self) -> int:
        """``threads`` as a bit set: thread t is bit t + 1, so that the nemesis is bit 0."""

    @property
    def free_mask(self) -> int:
        """``free_threads`` as a bit set."""

    def restrict(self, mask: int) -> Context:
        """The same context with only the threads of ``mask``."""

    def at(self, time_ns: int) -> Context:
        """The same context at another time."""


Offer = Emit | Literal[Pending.PENDING] | None
"""The result of ``Generator.op``."""


class Generator(Protocol):
    """An immutable source of operations."""

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The next operation."""

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """The generator to go on with after ``event``, an invocation or a completion."""
